//! The folders in which `run` keeps what must outlast a restart. They may not exist yet.

use std::path::PathBuf;

use etcetera::BaseStrategy as _;

/// Returns `idempotency` below `XDG_STATE_HOME`, or else below `~/.local/state`.
pub fn state_folder() -> Option<PathBuf> {
    let in_home = || etcetera::choose_base_strategy().ok()?.state_dir();
    Some(
        named_by("XDG_STATE_HOME")
            .or_else(in_home)?
            .join("idempotency"),
    )
}

/// Returns `idempotency` below `XDG_CACHE_HOME`, or else below `~/.cache`.
pub fn cache_folder() -> Option<PathBuf> {
    let in_home = || Some(etcetera::choose_base_strategy().ok()?.cache_dir());
    Some(
        named_by("XDG_CACHE_HOME")
            .or_else(in_home)?
            .join("idempotency"),
    )
}

/// `etcetera` reads these variables only for a user who has a home.
fn named_by(variable: &str) -> Option<PathBuf> {
    Some(PathBuf::from(std::env::var_os(variable)?)).filter(|path| path.is_absolute())
}

//! The folder in which `run` keeps what must outlast a restart.

use std::path::PathBuf;

use etcetera::BaseStrategy as _;

/// Returns `idempotency` below `XDG_STATE_HOME`, or else below `~/.local/state`. The folder may not
/// exist yet. `None` if the user has no home.
pub fn state_folder() -> Option<PathBuf> {
    let state = etcetera::choose_base_strategy().ok()?.state_dir()?;
    Some(state.join("idempotency"))
}

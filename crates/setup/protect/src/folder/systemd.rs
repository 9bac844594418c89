//! Finds the copies of private files that systemd gives to a unit with `LoadCredential`.

use std::path::{Path, PathBuf};

/// The unit's credential that is named like `file`, if it has one.
pub fn credential(file: &Path) -> Option<PathBuf> {
    let folder = PathBuf::from(std::env::var_os("CREDENTIALS_DIRECTORY")?);
    let copy = folder.join(file.file_name()?);

    copy.is_file().then_some(copy)
}

//! The password in a password file.

use std::path::Path;

use crate::file::{FileError, read_text};

/// A token of a cloud has a few KiB, and Linux passes no variable of 128 KiB to Envoy.
const MAX_KIB: usize = 64;

/// Reads a password from a file, without the line break and the byte order mark that `echo` and
/// editors add.
pub fn read_password(file: &Path) -> Result<String, FileError> {
    let text = String::from_utf8(read_text(file, MAX_KIB)?)
        .map_err(|_| FileError::new(file, "the password is not UTF-8"))?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

//! The password in a password file.

use std::path::Path;

use crate::file::{read, wrong};

/// Leaves out the line break and the byte order mark that `echo` and editors add. An error is a message that names the file.
pub fn read_password(file: &Path) -> Result<String, String> {
    let text = String::from_utf8(read(file)?).map_err(|_| wrong(file, "the password is not UTF-8"))?;
    Ok(text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).to_owned())
}

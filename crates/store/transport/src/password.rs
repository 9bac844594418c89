//! The password in a password file, and what may be wrong with it.

use std::path::Path;

use crate::file::{FileError, read_text};

/// A token of a cloud has a few KiB, and Linux passes no variable of 128 KiB to Envoy.
const MAX_KIB: usize = 64;

/// Reads a password from a file, without the line break and the byte order mark that `echo` and
/// editors add.
pub fn read_password(file: &Path) -> Result<String, FileError> {
    let text = read_text(file, MAX_KIB)?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

/// Names a likely mistake in a password, and the `file` that it is from. It quotes no part of it.
///
/// A password may have any of these forms, so they explain a refusal, and are no reason for one.
pub fn password_flaw(password: &str, file: Option<&Path>) -> Option<String> {
    let is_between = |quote: char| {
        let inner = password.strip_prefix(quote);
        inner.is_some_and(|inner| inner.ends_with(quote))
    };

    let flaw = if password.is_empty() {
        "is empty"
    } else if password.contains(['\r', '\n']) {
        "has a line break"
    } else if password.ends_with(char::is_whitespace) {
        "ends in a space"
    } else if password.starts_with(char::is_whitespace) {
        "begins with a space"
    } else if is_between('"') || is_between('\'') {
        "is in quotes"
    } else {
        return None;
    };

    Some(match file {
        Some(file) => format!("the password in {} {flaw}", file.display()),
        None => format!("the password {flaw}"),
    })
}

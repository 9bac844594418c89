//! The password in a password file.

/// Leaves out the line break and the byte order mark that `echo` and editors add.
pub fn password_in_file(text: &str) -> &str {
    text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n'])
}

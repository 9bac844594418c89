//! Password files, as `echo` and editors write them.

#![allow(clippy::unwrap_used, missing_docs)]

use idempotency_transport::read_password;

/// Reads the password from a file with this content.
fn password_in(content: &[u8]) -> Result<String, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, content).unwrap();

    Ok(read_password(file.path())?)
}

#[test]
fn a_password_loses_its_line_break_and_byte_order_mark_but_not_its_spaces() {
    for content in [" pass ", " pass \n", "\u{feff} pass \r\n"] {
        assert_eq!(password_in(content.as_bytes()).unwrap(), " pass ");
    }
}

#[test]
fn an_error_names_the_cause_and_not_the_password() {
    let too_long = "secret".repeat(11_000);

    for (content, cause) in [
        // The first two bytes are the byte order mark of UTF-16.
        (&b"\xff\xfesecret"[..], "save it as UTF-8"),
        (b"secret\xff", "the password is not UTF-8"),
        (too_long.as_bytes(), "larger than the limit of 64 KiB"),
    ] {
        let error = password_in(content).unwrap_err();

        assert!(
            error.ends_with(cause) && !error.contains("secret"),
            "{error}"
        );
    }
}

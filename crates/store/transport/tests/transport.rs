//! Password files, as `echo` and editors write them.

#![allow(clippy::unwrap_used, missing_docs)]

use idempotency_transport::read_password;
use idempotency_transport::tls::check_for_envoy;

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
fn a_password_may_be_in_utf16() {
    for content in [b"\xff\xfep\0\xe4\0\n\0", b"\xfe\xff\0p\0\xe4\0\n"] {
        assert_eq!(password_in(content).unwrap(), "pä");
    }
}

#[test]
fn a_pem_file_for_envoy_may_not_begin_with_a_byte_order_mark() {
    for content in [
        &b"\xef\xbb\xbf-----BEGIN"[..],
        b"\xff\xfe#\0",
        b"\xfe\xff\0#",
    ] {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, content).unwrap();

        let error = check_for_envoy(file.path()).unwrap_err().to_string();
        assert!(error.contains("byte order mark"), "{error}");
    }
}

#[test]
fn an_error_names_the_cause_and_not_the_password() {
    let too_long = "secret".repeat(11_000);

    for (content, cause) in [
        // This is UTF-16 without a byte order mark.
        (&b"s\0e\0c\0r\0e\0t\0"[..], "save the file as UTF-8"),
        (b"secret\xff", "save the file as UTF-8"),
        (too_long.as_bytes(), "larger than the limit of 64 KiB"),
    ] {
        let error = password_in(content).unwrap_err();

        assert!(
            error.ends_with(cause) && !error.contains("secret"),
            "{error}"
        );
    }
}

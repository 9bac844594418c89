//! Turns the bytes of a file into text.

use std::borrow::Cow;

use encoding_rs::UTF_8;

/// Why bytes are not text. It never quotes them.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: the text is not valid: save the file as UTF-8")]
pub struct NotText {
    line: usize,
}

/// Decodes UTF-8, or the encoding that a byte order mark names. The text doesn't have the mark.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);

    // UTF-16 without a mark is valid UTF-8 with zeros, and a YAML parser takes a zero for the end.
    let around_invalid = if is_malformed {
        text.split_once(['\0', char::REPLACEMENT_CHARACTER])
    } else {
        text.split_once('\0')
    };
    match around_invalid {
        Some((before, _)) => Err(NotText {
            line: before.matches('\n').count() + 1,
        }),
        None => Ok(text),
    }
}

/// Like [`decode`], but replaces what is invalid. For a search in a file that may be broken.
pub fn decode_lossy(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(bytes).0
}

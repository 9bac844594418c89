//! Passes over JSON by its brackets, commas and quotes, without checking the values.

use std::borrow::Cow;
use std::ops::Range;

use super::json_text::{plain_end, push_text};

/// Finds the byte ranges of these top-level members' values, in the order of `names`. Returns
/// `None` if the text is not one object, or has one of them twice.
pub(crate) fn find_members<const N: usize>(
    text: &[u8],
    names: [&str; N],
) -> Option<[Option<Range<usize>>; N]> {
    let mut found = [const { None }; N];
    let mut rest = text.trim_ascii_start().strip_prefix(b"{")?;

    loop {
        let name = canonical_name(next_token(&mut rest)?)?;
        rest = rest
            .trim_ascii_start()
            .strip_prefix(b":")?
            .trim_ascii_start();

        let start = text.len() - rest.len();
        if matches!(next_token(&mut rest)?, b"{" | b"[") {
            skip_container(&mut rest)?;
        }
        let end = text.len() - rest.len();

        if let Some(index) = names.iter().position(|sought| *sought.as_bytes() == *name) {
            let earlier = found.get_mut(index)?.replace(start..end);
            if earlier.is_some() {
                return None;
            }
        }

        match next_token(&mut rest)? {
            b"," => {}
            b"}" if rest.trim_ascii().is_empty() => return Some(found),
            _ => return None,
        }
    }
}

/// Splits off the next punctuation mark, string with its quotes, or word. Returns `None` at the end
/// of the text, and for a token that may be cut off there.
pub(crate) fn next_token<'a>(text: &mut &'a [u8]) -> Option<&'a [u8]> {
    let is_punctuation = |byte: &u8| matches!(byte, b'{' | b'}' | b'[' | b']' | b',' | b':');

    *text = text.trim_ascii_start();
    let length = match text.first()? {
        b'"' => string_length(text)?,
        first if is_punctuation(first) => 1,
        _ => text
            .iter()
            .position(|byte| is_punctuation(byte) || *byte == b'"' || byte.is_ascii_whitespace())?,
    };
    text.split_off(..length)
}

/// Measures the string that `text` starts with, in bytes and with its quotes. `None` if it is never
/// closed.
fn string_length(text: &[u8]) -> Option<usize> {
    let mut at = 1;
    loop {
        at = plain_end(text, at);
        match text.get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
}

/// Skips the rest of an object or array whose opening bracket is already taken. `None` if it never
/// ends.
pub(crate) fn skip_container(text: &mut &[u8]) -> Option<()> {
    let mut depth = 1_usize;
    while depth > 0 {
        match next_token(text)? {
            b"{" | b"[" => depth += 1,
            b"}" | b"]" => depth -= 1,
            _ => {}
        }
    }
    Some(())
}

/// Strips the quotes from a member's name, and rewrites its escapes to the form that pointers use.
/// Returns `None` if it is not a valid string.
pub(crate) fn canonical_name(token: &[u8]) -> Option<Cow<'_, [u8]>> {
    let written = token.strip_prefix(b"\"")?.strip_suffix(b"\"")?;
    if !written.contains(&b'\\') {
        return Some(written.into());
    }

    let mut name = Vec::new();
    push_text(&serde_json::from_slice::<String>(token).ok()?, &mut name);
    Some(name.into())
}

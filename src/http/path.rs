//! The ways in which services read a path: many decode escapes, resolve dot segments or drop
//! parameters.
//!
//! A reading is the path as a service may understand it. A plain path has only one reading.

use std::borrow::Cow;

use crate::encoding::hex_text::{decode_byte, push_hex};

/// Returns each way in which a service might interpret a path, once: the path as sent, and its
/// normal forms, with and without escaped slashes decoded. A plain path has only the first.
pub(crate) fn readings(path_and_query: &[u8]) -> impl Iterator<Item = Cow<'_, [u8]>> {
    let path = path_of(path_and_query);
    let mut readings = vec![Cow::Borrowed(path)];
    if plain_path(path).is_some() {
        return readings.into_iter();
    }

    let mut texts = vec![unescape(path, false), unescape(path, true)];
    texts.dedup();
    for text in texts {
        for dots in [Dots::Keep, Dots::Resolve, Dots::ResolveWithEmpty] {
            let reading = Cow::Owned(normalize_path(&text, dots));
            if !readings.contains(&reading) {
                readings.push(reading);
            }
        }
    }
    readings.into_iter()
}

/// Returns the interpretations in which each segment stays at its place: no dot segment is
/// resolved, and no slash unescaped.
pub(crate) fn readings_in_place(path_and_query: &[u8]) -> [Cow<'_, [u8]>; 2] {
    let path = path_of(path_and_query);
    [
        Cow::Borrowed(path),
        Cow::Owned(normalize_path(&unescape(path, true), Dots::Keep)),
    ]
}

/// Returns the path without the query.
pub(crate) fn path_of(path_and_query: &[u8]) -> &[u8] {
    path_and_query
        .split(|byte| *byte == b'?')
        .next()
        .unwrap_or_default()
}

/// Returns the path without the query, if it has nothing that services interpret differently, such
/// as an escape, a parameter or a dot segment.
pub(crate) fn plain_path(path_and_query: &[u8]) -> Option<&[u8]> {
    let mut previous = 0;
    for (at, byte) in path_and_query.iter().enumerate() {
        match (previous, *byte) {
            (_, b'?') => return path_and_query.get(..at),
            (_, b'%' | b';' | b'\\' | 0x80..) | (b'/', b'/' | b'.') => return None,
            (_, byte) => previous = byte,
        }
    }
    Some(path_and_query)
}

/// What a service does with dot segments.
#[derive(Clone, Copy, PartialEq)]
enum Dots {
    Keep,
    Resolve,
    /// `..` also removes an empty segment (RFC 3986 section 5.2.4).
    ResolveWithEmpty,
}

/// Normalizes an unescaped path as a service might: removes parameters (`;a=b`) and empty segments,
/// and resolves dot segments.
fn normalize_path(text: &[u8], dots: Dots) -> Vec<u8> {
    let keeps_dots = dots == Dots::Keep;
    let counts_empty = dots == Dots::ResolveWithEmpty;
    let has_parameters = text.contains(&b';');

    let mut plain = Vec::with_capacity(text.len() + 1);
    for segment in text.split(|byte| matches!(byte, b'/' | b'\\')) {
        let without_parameters = if has_parameters {
            segment.split(|byte| *byte == b';').next()
        } else {
            Some(segment)
        };
        match without_parameters.unwrap_or_default() {
            b"" if !counts_empty => {}
            b"." if !keeps_dots => {}
            b".." if !keeps_dots => {
                let last_slash = plain.iter().rposition(|byte| *byte == b'/');
                plain.truncate(last_slash.unwrap_or(0));
            }
            segment => {
                plain.push(b'/');
                plain.extend_from_slice(segment);
            }
        }
    }

    if text.ends_with(b"/") {
        plain.push(b'/');
    }
    if counts_empty {
        plain.dedup_by(|next, previous| [*next, *previous] == *b"//");
    }
    plain
}

/// Decodes all escapes but those of slashes, also those of spaces and of characters outside ASCII.
/// Returns `None` if the path has none.
pub(crate) fn decode(path: &[u8]) -> Option<String> {
    if !path.contains(&b'%') {
        return None;
    }

    let mut text = Vec::with_capacity(path.len());
    for byte in path {
        text.push(*byte);

        if let Some([b'%', high, low]) = text.last_chunk()
            && let Some(decoded) = decode_byte([*high, *low])
            && !b"/\\".contains(&decoded)
        {
            text.truncate(text.len() - 3);
            text.push(decoded);
        }
    }

    (text.len() < path.len()).then(|| lossy_text(&text).into_owned())
}

/// Replaces the bytes that aren't UTF-8. It checks first, which is much faster if there are none.
pub(crate) fn lossy_text(bytes: &[u8]) -> Cow<'_, str> {
    str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed)
}

/// Decodes escaped visible characters, except `?`, `#` and, with `keeps_slashes`, slashes. Escapes
/// non-ASCII bytes.
pub(crate) fn unescape(path: &[u8], keeps_slashes: bool) -> Vec<u8> {
    let mut text = Vec::with_capacity(path.len());
    for byte in path {
        if byte.is_ascii() {
            text.push(*byte);
        } else {
            text.push(b'%');
            push_hex(&[*byte], &mut text);
        }

        // A decoded byte may complete another escape, as in `%25%34%31`.
        while let Some([b'%', high, low]) = text.last_chunk() {
            let Some(byte) = decode_byte([*high, *low]) else {
                break;
            };
            if !byte.is_ascii_graphic()
                || b"?#".contains(&byte)
                || (keeps_slashes && b"/\\".contains(&byte))
            {
                break;
            }

            text.truncate(text.len() - 3);
            text.push(byte);
        }
    }
    text
}

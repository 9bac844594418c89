//! The ways in which services read a path: many decode escapes, resolve dot segments or drop
//! parameters.
//!
//! A reading is the path as a service may understand it. A plain path has only one reading.

use std::borrow::Cow;

use crate::encoding::hex_text::{decode_byte, push_hex};

/// Returns each way in which a service might interpret a path: one for each combination of the
/// flags below, and then the path as sent. A plain path has only the last.
pub(crate) fn readings(path_and_query: &[u8]) -> impl Iterator<Item = Cow<'_, [u8]>> {
    let (path, first_flags) = match plain_path(path_and_query) {
        Some(path) => (path, AS_SENT),
        None => (path_of(path_and_query), 0),
    };

    (first_flags..AS_SENT + 1).map(move |flags| {
        if flags == AS_SENT {
            Cow::Borrowed(path)
        } else {
            Cow::Owned(normalize_path(path, flags))
        }
    })
}

/// Returns the interpretations in which each segment stays at its place: no dot segment is
/// resolved, and no slash unescaped.
pub(crate) fn readings_in_place(path_and_query: &[u8]) -> [Cow<'_, [u8]>; 2] {
    let path = path_of(path_and_query);
    [
        Cow::Borrowed(path),
        Cow::Owned(normalize_path(path, IN_PLACE)),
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

// The flags of a reading.
const KEEP_ESCAPED_SLASHES: u8 = 1;
const KEEP_DOT_SEGMENTS: u8 = 2;
/// Lets `..` remove an empty segment (RFC 3986 section 5.2.4).
const COUNT_EMPTY_SEGMENTS: u8 = 4;

/// Stands for the path as sent, and is no combination of flags. The values below it are all
/// combinations that differ: `COUNT_EMPTY_SEGMENTS` has no effect with `KEEP_DOT_SEGMENTS`.
const AS_SENT: u8 = 6;
const IN_PLACE: u8 = KEEP_ESCAPED_SLASHES | KEEP_DOT_SEGMENTS;

/// Normalizes a path as a service might: decodes escapes, removes parameters (`;a=b`) and empty
/// segments, and resolves dot segments. `flags` varies these steps.
fn normalize_path(path: &[u8], flags: u8) -> Vec<u8> {
    let keeps_slashes = flags & KEEP_ESCAPED_SLASHES != 0;
    let keeps_dots = flags & KEEP_DOT_SEGMENTS != 0;
    let counts_empty = flags & COUNT_EMPTY_SEGMENTS != 0;

    let text = unescape(path, keeps_slashes);
    let mut plain = Vec::with_capacity(text.len() + 1);
    for segment in text.split(|byte| matches!(byte, b'/' | b'\\')) {
        let without_parameters = segment.split(|byte| *byte == b';').next();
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
    plain.dedup_by(|next, previous| [*next, *previous] == *b"//");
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

    (text.len() < path.len()).then(|| String::from_utf8_lossy(&text).into_owned())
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

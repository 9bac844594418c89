//! The ways in which services read a path: many decode escapes, resolve dot segments or drop parameters.

use std::borrow::Cow;

use crate::encoding::hex_text::{decode_byte, push_hex};

/// Returns the interpretations a service might give a path.
pub(crate) fn readings(path_and_query: &[u8]) -> impl Iterator<Item = Cow<'_, [u8]>> {
    let (path, first) = plain_path(path_and_query)
        .map_or_else(|| (path_of(path_and_query), 0), |path| (path, AS_SENT));
    (first..AS_SENT + 1).map(move |way| {
        if way == AS_SENT {
            Cow::Borrowed(path)
        } else {
            Cow::Owned(read_path(path, way))
        }
    })
}

/// Returns the interpretations in which each segment stays at its place: no dot segment is resolved, and no slash unescaped.
pub(crate) fn readings_in_place(path_and_query: &[u8]) -> [Cow<'_, [u8]>; 2] {
    let path = path_of(path_and_query);
    [Cow::Borrowed(path), Cow::Owned(read_path(path, IN_PLACE))]
}

pub(crate) fn path_of(path_and_query: &[u8]) -> &[u8] {
    path_and_query
        .split(|byte| *byte == b'?')
        .next()
        .unwrap_or_default()
}

/// Returns the path without the query, if it has only one reading.
pub(crate) fn plain_path(path_and_query: &[u8]) -> Option<&[u8]> {
    let mut before = 0;
    for (at, byte) in path_and_query.iter().enumerate() {
        match (before, *byte) {
            (_, b'?') => return path_and_query.get(..at),
            (_, b'%' | b';' | b'\\' | 0x80..) | (b'/', b'/' | b'.') => return None,
            (_, byte) => before = byte,
        }
    }
    Some(path_and_query)
}

/// Leaves the path as sent. Lower values are bit flags: 1 keeps escaped slashes, 2 keeps dot segments, and 4 lets `..` remove an
/// empty segment (RFC 3986 section 5.2.4).
const AS_SENT: u8 = 6;
const IN_PLACE: u8 = 1 | 2;

/// Normalizes escapes, and removes parameters (`;a=b`) and empty segments.
fn read_path(path: &[u8], way: u8) -> Vec<u8> {
    let [keeps_slashes, keeps_dots, counts_empty] = [1, 2, 4].map(|bit| way & bit != 0);
    let text = unescape(path, keeps_slashes);
    let mut plain = Vec::with_capacity(text.len() + 1);
    for segment in text.split(|byte| matches!(byte, b'/' | b'\\')) {
        match segment
            .split(|byte| *byte == b';')
            .next()
            .unwrap_or_default()
        {
            b"" if !counts_empty => {}
            b"." if !keeps_dots => {}
            b".." if !keeps_dots => {
                plain.truncate(plain.iter().rposition(|byte| *byte == b'/').unwrap_or(0));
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
    plain.dedup_by(|one, other| [*one, *other] == *b"//");
    plain
}

/// Decodes escaped visible characters, except `?`, `#` and, with `keeps_slashes`, slashes. Escapes non-ASCII bytes.
pub(crate) fn unescape(path: &[u8], keeps_slashes: bool) -> Vec<u8> {
    let mut text = Vec::with_capacity(path.len());
    for byte in path {
        if byte.is_ascii() {
            text.push(*byte);
        } else {
            text.push(b'%');
            push_hex(&[*byte], &mut text);
        }
        // The escape may be escaped itself.
        while let Some([b'%', high, low]) = text.last_chunk() {
            let Some(byte) = decode_byte([*high, *low]) else {
                break;
            };
            if !byte.is_ascii_graphic()
                || b"?#".contains(&byte)
                || keeps_slashes && b"/\\".contains(&byte)
            {
                break;
            }
            text.truncate(text.len() - 3);
            text.push(byte);
        }
    }
    text
}

//! Writes JSON strings in one canonical form, which escapes only the special bytes: quotes,
//! backslashes and control characters. A word is eight bytes in a `u64`.

use super::hex_text::push_hex;

/// The length in bytes of the fixed-length copy in [`push_part`].
pub(crate) const SHORT_PART: usize = 32;

/// A one in each byte of a word.
const ONES: u64 = u64::MAX / 0xff;

/// Sets the high bit of each byte that equals `byte`.
#[inline(always)]
pub(crate) const fn bytes_equal(word: u64, byte: u8) -> u64 {
    const LOW: u64 = ONES * 0x7f;
    let difference = word ^ (ONES * byte as u64);
    !(((difference & LOW) + LOW) | difference | LOW)
}

/// Finds the first quote, backslash or control character among the eight bytes of a little-endian
/// word. The lowest set bit of the result is that byte's high bit, and 0 means none. Higher bits
/// mean nothing.
#[inline(always)]
pub(crate) fn first_special(word: u64) -> u64 {
    let below = |word: u64, limit: u64| word.wrapping_sub(ONES * limit) & !word;
    let equal = |byte: u8| below(word ^ (ONES * u64::from(byte)), 1);
    (below(word, 0x20) | equal(b'"') | equal(b'\\')) & (ONES << 7)
}

/// Appends `text[start..end]`. V8 calls out of the module for variable-length copies, so short
/// parts use a fixed-length copy and truncate.
#[inline(always)]
pub(crate) fn push_part(text: &[u8], start: usize, end: usize, out: &mut Vec<u8>) {
    match text
        .get(start..)
        .and_then(<[u8]>::first_chunk::<SHORT_PART>)
    {
        Some(chunk) if end.wrapping_sub(start) <= chunk.len() => {
            let length = out.len() + (end - start);
            out.extend_from_slice(chunk);
            out.truncate(length);
        }
        Some(_) | None => out.extend_from_slice(text.get(start..end).unwrap_or_default()),
    }
}

/// Returns the offset of the first quote, backslash or control character from `at` on, or the end
/// of the text. It scans eight bytes at a time.
#[inline(always)]
pub(crate) fn plain_end(text: &[u8], mut at: usize) -> usize {
    while let Some(word) = text.get(at..).and_then(<[u8]>::first_chunk) {
        let found = first_special(u64::from_le_bytes(*word));
        if found != 0 {
            return at + found.trailing_zeros() as usize / 8;
        }
        at += 8;
    }

    // Less than a word is left.
    while text
        .get(at)
        .is_some_and(|byte| !matches!(byte, b'"' | b'\\' | 0..=0x1f))
    {
        at += 1;
    }
    at
}

/// Appends a string with JSON's escapes, and without quotes.
pub(crate) fn push_text(text: &str, out: &mut Vec<u8>) {
    let mut rest = text.as_bytes();
    while let Some((plain, [special, after @ ..])) = rest.split_at_checked(plain_end(rest, 0)) {
        out.extend_from_slice(plain);
        push_byte(*special, out);
        rest = after;
    }
    out.extend_from_slice(rest);
}

/// Writes a string with its quotes.
pub(crate) fn push_string(text: &str, out: &mut Vec<u8>) {
    out.push(b'"');
    push_text(text, out);
    out.push(b'"');
}

/// Writes a byte of a string: with an escape only where JSON asks for one.
#[inline(always)]
pub(crate) fn push_byte(byte: u8, out: &mut Vec<u8>) {
    if byte < 0x20 {
        out.extend_from_slice(b"\\u00");
        push_hex(&[byte], out);
        return;
    }

    if matches!(byte, b'"' | b'\\') {
        out.push(b'\\');
    }
    out.push(byte);
}

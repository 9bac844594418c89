//! Finds single values in a body that has no canonical form, and passes over whatever else it
//! holds.

mod fields;
mod hits;
mod members;

use std::borrow::Cow;

use self::hits::Hits;
use super::declared::{BodyFormat, Declared, Encoding};
use crate::encoding::json_pointer::Pointer;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Whether a body that is declared as a form begins like JSON or with a byte order mark. Nearly any
/// text parses as a form, so the parser may accept it and still miss its values.
pub(crate) fn may_be_misread(declared: &Declared, body: &[u8]) -> bool {
    declared.format == BodyFormat::Form
        && (body.starts_with(BYTE_ORDER_MARK) || members::begins_like_json(&as_utf8(body)))
}

/// Searches a body for the values at `sought`. `None` if it is neither JSON nor a form.
pub(crate) fn search(declared: &Declared, body: &[u8], sought: &[Pointer]) -> Option<Hits> {
    let text = as_utf8(body);
    let json = if !declared.is_sequence && members::begins_like_json(&text) {
        members::search(&text, sought)
    } else {
        None
    };

    let has_json_hit = json
        .as_ref()
        .is_some_and(|hits| hits.values.iter().any(Option::is_some));
    let mut hits = match &declared.format {
        _ if has_json_hit => json?,
        BodyFormat::Form => fields::in_form(&text, sought),
        BodyFormat::Multipart(boundary) => fields::in_multipart(body, boundary, sought)?,
        BodyFormat::Json | BodyFormat::Encoded | BodyFormat::Other => json?,
    };

    hits.is_exhaustive &= declared.encoding != Encoding::Opaque;
    Some(hits)
}

/// Removes a byte order mark, and converts UTF-16 and UTF-32, which many JSON parsers detect by the
/// first character. The service may read a key there, and a request whose key is missed can run
/// twice.
fn as_utf8(body: &[u8]) -> Cow<'_, [u8]> {
    let converted = decode_wide(body, u32::from_le_bytes, utf32)
        .or_else(|| decode_wide(body, u32::from_be_bytes, utf32))
        .or_else(|| decode_wide(body, u16::from_le_bytes, utf16))
        .or_else(|| decode_wide(body, u16::from_be_bytes, utf16));

    match converted {
        Some(text) => Cow::Owned(text.into_bytes()),
        None => Cow::Borrowed(body.strip_prefix(BYTE_ORDER_MARK).unwrap_or(body)),
    }
}

/// Decodes the body as code units of `N` bytes, if the first one is a byte order mark or can begin
/// JSON. `unit` reads a code unit in one byte order, and `decode` turns the units into text.
fn decode_wide<const N: usize, Unit: Into<u32>>(
    body: &[u8],
    unit: fn([u8; N]) -> Unit,
    decode: fn(&mut dyn Iterator<Item = Unit>) -> String,
) -> Option<String> {
    let (units, _) = body.as_chunks();
    let first = char::from_u32(unit(*units.first()?).into())?;
    let marks = match first {
        '\u{feff}' => 1,
        '{' | '[' | ' ' | '\t' | '\r' | '\n' => 0,
        _ => return None,
    };

    Some(decode(&mut units.iter().skip(marks).copied().map(unit)))
}

fn utf16(units: &mut dyn Iterator<Item = u16>) -> String {
    char::decode_utf16(units)
        .map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER))
        .collect()
}

fn utf32(units: &mut dyn Iterator<Item = u32>) -> String {
    units
        .map(|unit| char::from_u32(unit).unwrap_or(char::REPLACEMENT_CHARACTER))
        .collect()
}

//! Converts `application/x-www-form-urlencoded` (WHATWG URL, section 5.1) to JSON.

use super::json::prefix;
use crate::encoding::hex_text::decode_byte;
use crate::encoding::json_text::{bytes_equal, first_special, push_byte, push_part};

/// How many fields a form may have.
const MAX_FIELDS: usize = 100_000;
/// Decoded fields may always take this many bytes.
const ALWAYS_ALLOWED_BYTES: usize = 1 << 20;

/// The fields of a form in their order.
pub(super) struct Fields {
    /// Each field's JSON-escaped name, followed by its JSON value.
    pub text: Vec<u8>,
    fields: Vec<Field>,
    /// The maximum length of `text`.
    max_text_bytes: usize,
}

#[derive(Clone, Copy)]
struct Field {
    /// The name's sort prefix.
    prefix: u64,
    start: usize,
    name_end: usize,
    end: usize,
    /// The 1-based position if field order matters; otherwise 0.
    position: u32,
}

/// Decodes the fields of a form. Returns `None` if it is malformed, not UTF-8 or too large.
pub(super) fn fields(body: &[u8]) -> Option<Fields> {
    let mut fields = Fields::sized_for(body);
    let mut rest = body;
    while let Some((first, after)) = rest.split_first() {
        if *first == b'&' {
            rest = after;
            continue;
        }

        let start = fields.text.len();
        rest = fields.push_until(rest, b'=')?;
        let name_end = fields.text.len();

        fields.text.push(b'"');
        rest = fields.push_until(rest.strip_prefix(b"=").unwrap_or(rest), b'&')?;
        fields.text.push(b'"');

        fields.add(start, name_end)?;
    }

    // Quotes separate the strings, so no UTF-8 sequence can span two.
    std::str::from_utf8(&fields.text).ok()?;
    Some(fields)
}

/// Decodes a name or value; `None` for an invalid escape.
#[must_use]
pub fn decode_form(mut text: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len());
    while !text.is_empty() {
        bytes.push(take_byte(&mut text)?);
    }
    Some(bytes)
}

/// Removes one character or escape from the start of `text`, and returns the byte that it stands
/// for.
#[inline(always)]
fn take_byte(text: &mut &[u8]) -> Option<u8> {
    let mut next = || text.split_off_first().copied();
    match next()? {
        b'+' => Some(b' '),
        b'%' => decode_byte([next()?, next()?]),
        byte => Some(byte),
    }
}

impl Fields {
    /// Returns no fields yet, with a capacity and a size limit that suit `body`.
    pub fn sized_for(body: &[u8]) -> Self {
        let max_text_bytes = body.len().saturating_mul(2).max(ALWAYS_ALLOWED_BYTES);
        Self {
            text: Vec::with_capacity(body.len()),
            fields: Vec::new(),
            max_text_bytes,
        }
    }

    /// Decodes `rest` up to the byte `end` or `&`, and appends it to `text` with JSON's escapes.
    /// Returns the unread input, or `None` for an invalid escape or too much text.
    fn push_until<'a>(&mut self, mut rest: &'a [u8], end: u8) -> Option<&'a [u8]> {
        loop {
            // Fast path: copy eight bytes at a time, replacing `+` with a space.
            while let Some(word) = rest.first_chunk().copied().map(u64::from_le_bytes) {
                let stops = first_special(word)
                    | bytes_equal(word, b'%')
                    | bytes_equal(word, b'&')
                    | bytes_equal(word, end);
                let plain = stops.trailing_zeros() as usize / 8;

                let length = self.text.len() + plain;
                let spaces = (bytes_equal(word, b'+') >> 7) * u64::from(b'+' ^ b' ');
                self.text.extend_from_slice(&(word ^ spaces).to_le_bytes());
                self.text.truncate(length);

                rest = rest.get(plain..)?;
                if stops != 0 {
                    break;
                }
            }

            if rest
                .first()
                .is_none_or(|byte| *byte == b'&' || *byte == end)
            {
                return Some(rest);
            }
            push_byte(take_byte(&mut rest)?, &mut self.text);
            if self.text.len() > self.max_text_bytes {
                return None;
            }
        }
    }

    /// Records the end of `text`, from `start` on, as a field whose name ends at `name_end`. The
    /// caller has appended it already. Returns `None` if the fields take too much memory.
    pub fn add(&mut self, start: usize, name_end: usize) -> Option<()> {
        let prefix = prefix(self.text.get(start..)?, name_end - start);
        self.fields.push(Field {
            prefix,
            start,
            name_end,
            end: self.text.len(),
            position: 0,
        });

        // Limit expansion: a two-byte field needs far more memory, and a control character needs
        // six bytes.
        (self.fields.len() <= MAX_FIELDS && self.text.len() <= self.max_text_bytes).then_some(())
    }

    /// Returns a canonical JSON object that maps each name to its ordered values.
    pub fn into_object(self) -> Vec<u8> {
        let Self {
            text, mut fields, ..
        } = self;
        let name = |field: &Field| text.get(field.start..field.name_end).unwrap_or_default();

        // Many services group `item[][sku]=a&item[][quantity]=1` into one item. Field order then
        // matters, so positions are appended to the values.
        let order_matters = fields
            .iter()
            .any(|field| name(field).windows(2).any(|pair| pair == b"[]"));
        if order_matters {
            for (field, position) in fields.iter_mut().zip(1..) {
                field.position = position;
            }
        }

        // Sort by name. Fields of one name keep their order.
        fields.sort_unstable_by_key(|field| field.prefix);
        for same_prefix in fields.chunk_by_mut(|a, b| a.prefix == b.prefix) {
            same_prefix.sort_unstable_by_key(|field| (name(field), field.start));
        }

        let mut json = Vec::with_capacity(text.len() + 7 * fields.len() + 2);
        json.push(b'{');
        for same_name in fields.chunk_by(|a, b| a.prefix == b.prefix && name(a) == name(b)) {
            push_member(&text, same_name, &mut json);
        }
        json.push(b'}');
        json
    }
}

/// Appends the `fields` of one name to an open JSON object, as `"name":[values…]`.
#[inline(always)]
fn push_member(text: &[u8], fields: &[Field], json: &mut Vec<u8>) {
    for (index, field) in fields.iter().enumerate() {
        if json.len() > 1 {
            json.push(b',');
        }
        if index == 0 {
            json.push(b'"');
            push_part(text, field.start, field.name_end, json);
            json.extend_from_slice(b"\":[");
        }
        push_part(text, field.name_end, field.end, json);
    }

    for field in fields.iter().filter(|field| field.position > 0) {
        json.extend_from_slice(format!(",[{}]", field.position).as_bytes());
    }
    json.push(b']');
}

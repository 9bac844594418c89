//! `application/x-www-form-urlencoded` (WHATWG URL, section 5.1), and what a form is as JSON.

use super::json::prefix;
use super::text::{bytes_equal, first_special, push_byte, push_part};

/// How many fields a form may have.
const MOST_FIELDS: usize = 100_000;
/// Decoded fields may always take this many bytes.
const ALWAYS_FITS: usize = 1 << 20;

/// The fields of a form in their order.
pub(super) struct Fields {
    /// The name of each as the content of a JSON string, and then its value as JSON.
    pub text: Vec<u8>,
    fields: Vec<Field>,
    /// How long the text may become.
    longest: usize,
}

#[derive(Clone, Copy)]
struct Field {
    /// Of its name.
    prefix: u64,
    start: usize,
    name_end: usize,
    end: usize,
    /// From 1 where the order of all fields counts; otherwise 0.
    position: u32,
}

/// Reads a form. `None` for any other body.
pub(super) fn fields(body: &[u8]) -> Option<Fields> {
    let mut fields = Fields::of(body);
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
    // No character goes on from one text to the next: there is a quote between them.
    std::str::from_utf8(&fields.text).ok()?;
    Some(fields)
}

/// One half of a pair; `None` for a percent sign that begins no escape.
#[must_use]
pub fn decode_form(mut text: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len());
    while !text.is_empty() {
        bytes.push(take_byte(&mut text)?);
    }
    Some(bytes)
}

#[inline(always)]
fn take_byte(text: &mut &[u8]) -> Option<u8> {
    let mut next = || text.split_off_first().copied();
    match next()? {
        b'+' => Some(b' '),
        b'%' => u8::try_from(char::from(next()?).to_digit(16)? << 4 | char::from(next()?).to_digit(16)?).ok(),
        byte => Some(byte),
    }
}

impl Fields {
    /// None of this body yet.
    pub fn of(body: &[u8]) -> Self {
        let longest = body.len().saturating_mul(2).max(ALWAYS_FITS);
        Self { text: Vec::with_capacity(body.len()), fields: Vec::new(), longest }
    }

    /// Decodes a text up to `end` or `&`, and gives the rest.
    fn push_until<'a>(&mut self, mut rest: &'a [u8], end: u8) -> Option<&'a [u8]> {
        loop {
            // Eight bytes at a time, as far as they need no more than a space for each plus.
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
            if rest.first().is_none_or(|byte| *byte == b'&' || *byte == end) {
                return Some(rest);
            }
            push_byte(take_byte(&mut rest)?, &mut self.text);
            if self.text.len() > self.longest {
                return None;
            }
        }
    }

    /// Makes a field of what [`Self::text`] has from `start` on. `None` if the fields would take too much memory.
    pub fn add(&mut self, start: usize, name_end: usize) -> Option<()> {
        let prefix = prefix(self.text.get(start..)?, name_end - start);
        self.fields.push(Field { prefix, start, name_end, end: self.text.len(), position: 0 });
        // A field takes many times the two bytes that it may have in the body, and a control character takes six.
        (self.fields.len() <= MOST_FIELDS && self.text.len() <= self.longest).then_some(())
    }

    /// A JSON object in canonical form that has a list of the values of each name, in their order.
    pub fn into_object(self) -> Vec<u8> {
        let Self { text, mut fields, .. } = self;
        let name = |field: &Field| text.get(field.start..field.name_end).unwrap_or_default();
        // Many services take `item[][sku]=a&item[][quantity]=1` for parts of one item. Then the order of all names counts,
        // and their positions follow their values.
        if fields.iter().any(|field| name(field).windows(2).any(|pair| pair == b"[]")) {
            fields.iter_mut().zip(1..).for_each(|(field, position)| field.position = position);
        }
        fields.sort_unstable_by_key(|field| field.prefix);
        for alike in fields.chunk_by_mut(|a, b| a.prefix == b.prefix) {
            alike.sort_unstable_by_key(|field| (name(field), field.start));
        }
        let mut json = Vec::with_capacity(text.len() + 7 * fields.len() + 2);
        json.push(b'{');
        for values in fields.chunk_by(|a, b| a.prefix == b.prefix && name(a) == name(b)) {
            for (at, field) in values.iter().enumerate() {
                if json.len() > 1 {
                    json.push(b',');
                }
                if at == 0 {
                    json.push(b'"');
                    push_part(&text, field.start, field.name_end, &mut json);
                    json.extend_from_slice(b"\":[");
                }
                push_part(&text, field.name_end, field.end, &mut json);
            }
            for field in values.iter().filter(|field| field.position > 0) {
                json.extend_from_slice(format!(",[{}]", field.position).as_bytes());
            }
            json.push(b']');
        }
        json.push(b'}');
        json
    }
}

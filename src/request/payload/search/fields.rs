//! Searches forms. As in their canonical form, each name has a list of values.

use super::hits::{Hits, MAX_COMPARED};
use crate::encoding::json_pointer::Pointer;
use crate::encoding::json_text::push_byte;
use crate::request::payload::error::CanonicalizeError;
use crate::request::payload::form::decode_form;
use crate::request::payload::multipart::{each_part, only_name, plain_name};

/// Searches `application/x-www-form-urlencoded`.
pub(super) fn in_form(body: &[u8], sought: &[Pointer]) -> Hits {
    let mut search = Search::new(sought);
    let pairs = body
        .split(|byte| *byte == b'&')
        .filter(|pair| !pair.is_empty());

    for pair in pairs {
        let mut halves = pair.splitn(2, |byte| *byte == b'=');
        let name = halves.next().unwrap_or_default();
        let value = halves.next().unwrap_or_default();

        let has_escapes = name.iter().any(|byte| matches!(byte, b'%' | b'+'));
        let decoded = if has_escapes { decode_form(name) } else { None };
        let name = decoded.as_deref().unwrap_or(name);

        let json_value = || decode_form(value).map(|value| quoted(&value));
        if search.visit_field(name, json_value).is_none() {
            break;
        }
    }

    search.hits
}

/// Searches `multipart/form-data`. Returns `None` if the body is malformed, or a part does not have
/// exactly one name.
pub(super) fn in_multipart(body: &[u8], boundary: &[u8], sought: &[Pointer]) -> Option<Hits> {
    let mut search = Search::new(sought);
    let end = each_part(body, boundary, |head, content| match plain_name(head) {
        Some(name) => search.visit_field(name, || Some(quoted(content))),
        None => search.visit_field(&only_name(head)?, || Some(Vec::new())),
    });
    // A search that stopped at the limit on fields has not found the body malformed.
    (end.is_some() || !search.hits.is_exhaustive).then_some(search.hits)
}

struct Search<'a> {
    sought: &'a [Pointer],
    /// For each pointer, how many fields had its name.
    counts: Vec<usize>,
    /// The current field's name, escaped like a pointer's.
    name: Vec<u8>,
    compared: usize,
    hits: Hits,
}

impl<'a> Search<'a> {
    fn new(sought: &'a [Pointer]) -> Self {
        let hits = Hits {
            values: vec![None; sought.len()],
            is_exhaustive: true,
            error: None,
        };
        Self {
            sought,
            counts: vec![0; sought.len()],
            name: Vec::new(),
            compared: 0,
            hits,
        }
    }

    /// Compares the next field with the pointers, and records its value for those that name it.
    /// Returns `None` once the limit on fields ends the search.
    ///
    /// `value` gives the field's JSON, or `None` for an invalid escape.
    fn visit_field(&mut self, name: &[u8], value: impl Fn() -> Option<Vec<u8>>) -> Option<()> {
        self.compared += 1;
        if self.compared > MAX_COMPARED {
            self.hits.is_exhaustive = false;
            return None;
        }

        self.name.clear();
        for byte in name {
            push_byte(*byte, &mut self.name);
        }

        let pointers = self.sought.iter().zip(&mut self.counts);
        for ((pointer, count), hit) in pointers.zip(&mut self.hits.values) {
            if !pointer.has_name(0, &self.name) {
                continue;
            }

            match pointer.depth() {
                // The pointer names the whole list, and a container is reported as empty.
                1 => *hit = Some(Vec::new()),
                2 if pointer.has_item(1, *count) => {
                    let value = value();
                    if value.is_none() {
                        self.hits.error = Some(CanonicalizeError::Form);
                    }
                    *hit = Some(value.unwrap_or_default());
                }
                _ => {}
            }
            *count += 1;
        }
        Some(())
    }
}

fn quoted(value: &[u8]) -> Vec<u8> {
    let mut json = vec![b'"'];
    for byte in value {
        push_byte(*byte, &mut json);
    }
    json.push(b'"');
    json
}

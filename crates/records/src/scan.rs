//! Passes over a store's records, and the digits by which operators name them.

use std::time::Duration;

use crate::Error;
use crate::record::Found;

/// What the `instance` of a refusal has in front of its digits.
pub const INSTANCE: &str = "urn:envoy-idempotency:records/";
/// The length of a store key in hex digits.
pub const DIGITS: usize = 64;

/// The records that a scan must find. It may find others too.
#[derive(Clone, Copy)]
pub struct Selection<'a> {
    /// The `key_prefix`.
    pub prefix: &'a str,
    /// The first digits of their store keys. All keys begin with the empty text.
    pub beginnings: &'a [&'a str],
    /// Whether only those that are failed, abandoned or in flight are needed.
    pub only_open: bool,
}

/// What one step has found.
#[derive(Default)]
pub struct Read {
    pub found: Vec<Found>,
    /// Keys that had moved to another server.
    pub moved: usize,
}

/// A pass over the keys of one server. It may find a record twice.
pub trait Scan {
    fn server(&self) -> &str;

    fn is_done(&self) -> bool;

    /// Whether the scan makes use of [`Selection::only_open`], and finds no other records.
    fn is_only_open(&self) -> bool;

    /// How many keys the steps have passed, and about how many there are.
    fn progress(&self) -> (u64, u64);

    /// Reads the wanted ones of the next records, without their responses.
    fn step(&mut self, is_wanted: &mut dyn FnMut(&str) -> bool) -> Result<Read, Error>;

    /// Returns for how long the steps since the last call have kept the server from its other clients.
    fn take_busy_time(&mut self) -> Duration;
}

impl<'a> Selection<'a> {
    pub const fn all(prefix: &'a str) -> Self {
        Self {
            prefix,
            beginnings: &[""],
            only_open: false,
        }
    }

    pub fn contains(&self, key: &str) -> bool {
        key.strip_prefix(self.prefix).is_some_and(|digits| {
            self.beginnings
                .iter()
                .any(|beginning| digits.starts_with(beginning))
        })
    }
}

/// Whether a text has only hexadecimal digits, in lower case.
pub fn is_hexadecimal(text: &str) -> bool {
    text.bytes()
        .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Whether a text is all digits of a store key, in lower case.
pub fn is_all_digits(text: &str) -> bool {
    text.len() == DIGITS && is_hexadecimal(text)
}

/// Extracts the record's digits from the body of a refusal, or from its `instance`, pasted with or
/// without its quotes. Any other text is returned as it is.
pub fn pasted(text: &str) -> &str {
    if let Some(digits) = record_field(text) {
        return digits;
    }

    let urn = text.trim_matches(|c: char| c.is_whitespace() || matches!(c, '"' | ',' | '<' | '>'));
    urn.strip_prefix(INSTANCE).unwrap_or(text)
}

/// The digits of the field `record` in a text that has the JSON of a refusal.
fn record_field(text: &str) -> Option<&str> {
    let (_, rest) = text.split_once("\"record\":")?;
    let (digits, _) = rest.trim_start().strip_prefix('"')?.split_once('"')?;

    is_all_digits(digits).then_some(digits)
}

/// If `text` is the `record` of a refusal, pasted with or without its quotes, returns its digits in
/// lower case.
pub fn bare_digits(text: &str) -> Option<String> {
    let digits = text
        .trim_matches(|c: char| c.is_whitespace() || matches!(c, '"' | ','))
        .to_ascii_lowercase();
    is_all_digits(&digits).then_some(digits)
}

/// If `key` is a shortened store key, as in the access log, returns how the record's name begins:
/// `key_prefix` and the digits in lower case. That takes 4 to 63 hexadecimal digits, with or
/// without the prefix.
pub fn shortened(key: &str, key_prefix: &str) -> Option<String> {
    let digits = key
        .strip_prefix(key_prefix)
        .unwrap_or(key)
        .to_ascii_lowercase();
    let is_part = (4..DIGITS).contains(&digits.len()) && is_hexadecimal(&digits);
    is_part.then(|| [key_prefix, &digits].concat())
}

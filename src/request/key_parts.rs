//! Reads the value at one place of `key.from`.
//!
//! A source is one entry of `key.from`. It has one or more parts, each of which names a place: a
//! header, a query parameter, an attribute, or a value in the body.

use crate::config::{KeyPart, KeySource, Rule};
use crate::http::headers::RequestHead;
use crate::request::cloud_events;
use crate::request::escape::Spelling;
use crate::request::key::{IdempotencyKey, KeyError, parse_key};
use crate::request::payload::decode_form;

/// What a request has at one place: nothing, a key, or something that is no key.
pub(super) type Value = Result<Option<IdempotencyKey>, KeyError>;

/// Reads and validates a key part in a header, the query or an attribute. A part in the body is
/// reported as absent.
pub(super) fn head_value(part: &KeyPart, rule: &Rule, head: &RequestHead<'_>) -> Value {
    let value = match part {
        KeyPart::Header(name) => return header_key(name, rule, head),
        KeyPart::Query(name) => query_value(head.path_and_query(), name)?,
        KeyPart::Property(path) => property_value(head, path),
        KeyPart::Body(_) | KeyPart::Protobuf(_) => None,
    };

    value
        .map(|value| IdempotencyKey::from_value(&value, &rule.key))
        .transpose()
}

/// Parses the header `name` as a key. A CloudEvents attribute that the key grammar rejects may
/// still be one.
fn header_key(name: &str, rule: &Rule, head: &RequestHead<'_>) -> Value {
    let error = match parse_key(head.headers.lines(name), &rule.key) {
        Ok(key) => return Ok(key),
        Err(error) => error,
    };

    match cloud_events::recover_attribute(head.headers, name, error) {
        Some(attribute) => IdempotencyKey::from_value(&attribute, &rule.key).map(Some),
        None => Err(error),
    }
}

/// Reads one of Envoy's attributes as text.
pub(super) fn property_value(head: &RequestHead<'_>, path: &[String]) -> Option<Vec<u8>> {
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    head.attributes.attribute(&path).map(integer_to_digits)
}

/// Returns the decoded value of the query parameter `name`. Fails if the parameter is repeated or
/// has an invalid escape.
pub(super) fn query_value(target: &[u8], name: &str) -> Result<Option<Vec<u8>>, KeyError> {
    let query = target
        .splitn(2, |byte| *byte == b'?')
        .nth(1)
        .unwrap_or_default();

    let mut found = None;
    for pair in query.split(|byte| *byte == b'&') {
        let mut halves = pair.splitn(2, |byte| *byte == b'=');
        let pair_name = halves.next().and_then(decode_form);
        if pair_name.as_deref() != Some(name.as_bytes()) {
            continue;
        }
        if found.is_some() {
            return Err(KeyError::SeveralLines);
        }
        found = Some(halves.next().unwrap_or_default());
    }

    let Some(value) = found else {
        return Ok(None);
    };
    // An undecodable value is an error. If it counted as empty, a fallback source would replace it.
    decode_form(value).map(Some).ok_or(KeyError::NotAText)
}

/// Whether the canonical `json` says that there is no value.
pub(super) fn is_blank(json: &[u8]) -> bool {
    matches!(json, b"null" | b"\"\"")
}

/// Converts the canonical `json` that was found for one of the source's parts to a part of a key.
pub(super) fn body_value(
    json: &[u8],
    source: &KeySource,
    rule: &Rule,
    spelling: Spelling,
) -> Result<IdempotencyKey, KeyError> {
    // A Boolean may be one of several parts of a key, but is no key by itself.
    if source.0.len() > 1 && matches!(json, b"true" | b"false") {
        return IdempotencyKey::from_value(json, &rule.key);
    }
    IdempotencyKey::from_value(&spelling.apply(json_value(json)?), &rule.key)
}

/// Returns the text of a canonical JSON string or integer. Fails for any other type.
fn json_value(json: &[u8]) -> Result<Vec<u8>, KeyError> {
    let digits = json.strip_prefix(b"-").unwrap_or(json);
    if !digits.is_empty() && digits.iter().all(u8::is_ascii_digit) {
        return Ok(json.to_vec());
    }

    let text = json
        .strip_prefix(b"\"")
        .and_then(|text| text.strip_suffix(b"\""))
        .ok_or(KeyError::NotAText)?;

    let mut value = Vec::with_capacity(text.len());
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        // The canonical form escapes only quotes, backslashes and control characters. A `\u` escape
        // is thus a control character: it becomes NUL, which no key may contain.
        let unescaped = match byte {
            b'\\' => match bytes.next() {
                Some(b'u') | None => 0,
                Some(escaped) => *escaped,
            },
            byte => *byte,
        };
        value.push(unescaped);
    }
    Ok(value)
}

/// Converts an attribute that holds an integer to decimal digits, and leaves any other unchanged.
/// Envoy encodes metadata numbers as 8-byte doubles.
pub(super) fn integer_to_digits(value: Vec<u8>) -> Vec<u8> {
    const FIRST_INEXACT: f64 = 9_007_199_254_740_992.0;

    let is_text = value.iter().all(u8::is_ascii_graphic);
    match <[u8; 8]>::try_from(value.as_slice()).map(f64::from_le_bytes) {
        Ok(number) if !is_text && number.fract() == 0.0 && number.abs() < FIRST_INEXACT => {
            (number as i64).to_string().into_bytes()
        }
        Ok(_) | Err(_) => value,
    }
}

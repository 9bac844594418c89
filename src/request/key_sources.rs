//! Extracts a key from the sources in `key.from`, each of which may combine several values.

use crate::config::{KeyPart, Rule};
use crate::http::headers::RequestHead;
use crate::request::key::{IdempotencyKey, KeyError, parse_key};
use crate::request::payload::decode_form;

/// The values of all key parts outside the body, in order.
#[derive(Debug)]
pub struct HeadValues(Vec<Option<IdempotencyKey>>);

/// Reads the key parts outside the body.
///
/// # Errors
/// Fails if a value is not a valid key.
pub fn read_head(rule: &Rule, head: &RequestHead<'_>) -> Result<HeadValues, KeyError> {
    let mut values = Vec::new();
    for part in rule.key_from.iter().flat_map(|source| &source.0) {
        values.push(match part {
            KeyPart::Header(name) => parse_key(head.headers.lines(name), &rule.key)?,
            KeyPart::Query(name) => query_value(head.path_and_query(), name)?
                .map(|value| IdempotencyKey::from_value(&value, &rule.key))
                .transpose()?,
            KeyPart::Property(path) => {
                let path: Vec<&str> = path.iter().map(String::as_str).collect();
                let value = head.attributes.attribute(&path);
                value.map(|value| IdempotencyKey::from_value(&as_text(value), &rule.key)).transpose()?
            }
            KeyPart::Body(_) => continue,
        });
    }
    Ok(HeadValues(values))
}

impl HeadValues {
    /// Assembles the key. `body` has the JSON at each of the rule's pointers, and may be empty.
    ///
    /// # Errors
    /// Fails if a value is invalid or sources disagree.
    pub fn key(&self, rule: &Rule, body: &[Option<Vec<u8>>]) -> Result<Option<IdempotencyKey>, KeyError> {
        let (mut in_head, mut in_body) = (self.0.iter().cloned(), body.iter());
        let mut key = None;
        for source in &rule.key_from {
            let mut parts = Vec::with_capacity(source.0.len());
            for part in &source.0 {
                parts.push(if let KeyPart::Body(_) = part {
                    let json = in_body.next().and_then(Option::as_ref);
                    json.map(|json| IdempotencyKey::from_value(&json_value(json)?, &rule.key)).transpose()?
                } else {
                    in_head.next().flatten()
                });
            }
            let Some(parts) = parts.into_iter().collect::<Option<Vec<_>>>() else { continue };
            let found = IdempotencyKey::join(parts);
            if key.as_ref().is_some_and(|key| Some(key) != found.as_ref()) {
                return Err(KeyError::SeveralKeys);
            }
            key = found;
        }
        Ok(key)
    }
}

/// Describes the key's sources for messages.
#[must_use]
pub fn places(rule: &Rule) -> String {
    let mut text = String::new();
    if rule.key_from.is_empty() {
        text = format!("the header {}", rule.header);
    }
    for source in &rule.key_from {
        text += if text.is_empty() { "" } else { ", or " };
        for (at, part) in source.0.iter().enumerate() {
            text += if at > 0 { " and " } else { "" };
            let (kind, name) = match part {
                KeyPart::Header(name) => ("the header ", name.as_str()),
                KeyPart::Query(name) => ("the query parameter ", name.as_str()),
                KeyPart::Body(pointer) => ("in the body ", pointer.as_str()),
                KeyPart::Property(path) => ("the attribute ", path.last().map_or("", String::as_str)),
            };
            text += kind;
            text += name;
        }
    }
    text
}

fn query_value(target: &[u8], name: &str) -> Result<Option<Vec<u8>>, KeyError> {
    let query = target.splitn(2, |byte| *byte == b'?').nth(1).unwrap_or_default();
    let mut found = None;
    for pair in query.split(|byte| *byte == b'&') {
        let mut halves = pair.splitn(2, |byte| *byte == b'=').map(decode_form);
        if halves.next().flatten().as_deref() == Some(name.as_bytes()) {
            let value = halves.next().unwrap_or_default().unwrap_or_default();
            if found.replace(value).is_some() {
                return Err(KeyError::SeveralLines);
            }
        }
    }
    Ok(found)
}

/// A string without its quotes, or an integer.
fn json_value(json: &[u8]) -> Result<Vec<u8>, KeyError> {
    let digits = json.strip_prefix(b"-").unwrap_or(json);
    if !digits.is_empty() && digits.iter().all(u8::is_ascii_digit) {
        return Ok(json.to_vec());
    }
    let text =
        json.strip_prefix(b"\"").and_then(|text| text.strip_suffix(b"\"")).ok_or(KeyError::NotAText)?;
    let mut value = Vec::with_capacity(text.len());
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        // The canonical form escapes quotes, backslashes and control characters. The last are refused, however they are written.
        value.push(match byte {
            b'\\' => bytes.next().copied().filter(|byte| *byte != b'u').unwrap_or_default(),
            byte => *byte,
        });
    }
    Ok(value)
}

/// Envoy encodes metadata numbers as 8-byte doubles.
fn as_text(value: Vec<u8>) -> Vec<u8> {
    const FIRST_INEXACT: f64 = 9_007_199_254_740_992.0;
    let is_text = value.iter().all(u8::is_ascii_graphic);
    match <[u8; 8]>::try_from(value.as_slice()).map(f64::from_le_bytes) {
        Ok(number) if !is_text && number.fract() == 0.0 && number.abs() < FIRST_INEXACT => {
            (number as i64).to_string().into_bytes()
        }
        Ok(_) | Err(_) => value,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::load;
    use crate::request::payload::{Kind, Selection};
    use crate::request::policy::fixture::Request;

    /// The key of a request with this JSON body, or why there is none.
    fn key(from: &str, request: &Request, body: &str) -> Result<Option<String>, KeyError> {
        let text = format!(
            r#"{{"store": {{"shared_data": {{}}}}, "rules": [{{"name": "r", "scope": "shared", "key": {{"max_length": 20, "from": {from}}}}}]}}"#
        );
        let rule = load(text.as_bytes()).unwrap_or_else(|errors| panic!("{errors}")).rules.remove(0);
        let read = Kind::Json.read(body.as_bytes(), &Selection::All, &rule.key_pointers);
        let key = read_head(&rule, &request.head())?
            .key(&rule, &read.map(|read| read.found).unwrap_or_default())?;
        Ok(key.map(|key| String::from_utf8(key.as_bytes().to_vec()).unwrap()))
    }

    fn some(text: &str) -> Result<Option<String>, KeyError> {
        Ok(Some(text.to_owned()))
    }

    #[test]
    fn every_source_has_its_value() {
        let request = Request::new()
            .target("/p?a=1&id=x%2By+z&b")
            .line("x-id", "\"h\"")
            .attribute(&["metadata", "id"], b"m")
            .attribute(&["metadata", "number"], &7.0_f64.to_le_bytes());
        let body =
            r#"{"id": "\u0062\"", "n": 12e1, "one": 1.0, "data": {"ids": [null, 1.5, "", "a b", "a\n"]}}"#;
        for (from, expected) in [
            (r#"[{"header": "x-id"}]"#, some("h")),
            (r#"[{"query": "a"}]"#, some("1")),
            (r#"[{"query": "id"}]"#, Err(KeyError::Space { index: 3 })),
            (r#"[{"query": "b"}]"#, Err(KeyError::Empty)),
            (r#"[{"query": "c"}]"#, Ok(None)),
            (r#"[{"body": "/id"}]"#, some("b\"")),
            (r#"[{"body": "/n"}]"#, some("120")),
            (r#"[{"body": "/data"}]"#, Err(KeyError::NotAText)),
            (r#"[{"body": "/data/ids/0"}]"#, Err(KeyError::NotAText)),
            (r#"[{"body": "/data/ids/1"}]"#, Err(KeyError::NotAText)),
            (r#"[{"body": "/data/ids/2"}]"#, Err(KeyError::Empty)),
            (r#"[{"body": "/data/ids/3"}]"#, Err(KeyError::Space { index: 1 })),
            (r#"[{"body": "/data/ids/4"}]"#, Err(KeyError::ControlCharacter { index: 1 })),
            (r#"[{"body": "/none"}]"#, Ok(None)),
            (r#"[{"property": ["metadata", "id"]}]"#, some("m")),
            (r#"[{"property": ["metadata", "number"]}]"#, some("7")),
            (r#"[{"property": ["metadata", "none"]}]"#, Ok(None)),
            (r#"[{"header": "x-none"}, {"query": "a"}]"#, some("1")),
            (r#"[{"query": "a"}, {"body": "/one"}]"#, some("1")),
            (r#"[{"header": "x-id"}, {"query": "a"}]"#, Err(KeyError::SeveralKeys)),
            (r#"[{"body": "/none"}, {"header": "x-id"}, {"body": "/n"}]"#, Err(KeyError::SeveralKeys)),
            (r#"[{"all": [{"body": "/n"}, {"header": "x-id"}]}]"#, some("3:1201:h")),
            (r#"[{"all": [{"body": "/n"}, {"header": "x-none"}]}]"#, Ok(None)),
        ] {
            assert_eq!(key(from, &request, body), expected, "{from}");
        }
        assert_eq!(
            key(r#"[{"query": "a"}]"#, &Request::new().target("/p?a=1&a=1"), ""),
            Err(KeyError::SeveralLines)
        );
        assert_eq!(key(r#"[{"body": "/id"}]"#, &request, r#"{"id":"a","id":"b"}"#), Ok(None));
        assert_eq!(
            key(r#"[{"body": "/id"}]"#, &request, r#"{"id":"123456789012345678901"}"#),
            Err(KeyError::TooLong { max_length: 20 })
        );
    }

    #[test]
    fn values_that_are_the_key_together_do_not_run_into_each_other() {
        let of = |a: &str, b: &str| {
            let body = format!(r#"{{"a": "{a}", "b": "{b}"}}"#);
            key(r#"[{"all": [{"body": "/a"}, {"body": "/b"}]}]"#, &Request::new(), &body).unwrap().unwrap()
        };
        assert_ne!(of("1", "11:1"), of("11", "1:1"));
        assert_ne!(of("ab", "c"), of("a", "bc"));
    }
}

//! Reads a request's labels, and writes them as the JSON object that its record stores.
//!
//! A value is whole or absent: a part of a key or a caller would name another request.

use super::grpc::MessageFormat;
use super::key::IdempotencyKey;
use super::key_parts::{as_text, query_value};
use super::payload::{Declared, search};
use super::scope::part_value;
use crate::config::json::Json;
use crate::config::{KeyPart, LabelWord, Rule, Scope, ScopePart};
use crate::http::headers::{RequestHead, trim_ows};

/// The most bytes of all labels as JSON. Sealed, and beside an error, they fit the head of a compact record.
pub const MAX_LABELS_BYTES: usize = 1792;
/// The most bytes of one value other than the key.
pub const MAX_VALUE_BYTES: usize = 512;
/// Where an error is cut.
pub const MAX_ERROR_BYTES: usize = 256;

/// The labels that have been read so far, each as JSON. No `Debug` output shows them.
pub struct LabelReader {
    caller: Option<String>,
    /// One for each of the rule's values.
    values: Vec<Option<String>>,
    method: Option<String>,
    path: Option<String>,
    /// Set if a value is in the body.
    body: Option<BodyFormat>,
}

enum BodyFormat {
    Declared(Declared),
    Call(MessageFormat),
}

impl LabelReader {
    /// Reads the labels in the head. `is_call` says that the request is a protected gRPC call.
    #[must_use]
    pub fn start(rule: &Rule, head: &RequestHead<'_>, is_call: bool) -> Self {
        let labels = &rule.labels;
        let path = head
            .path_and_query()
            .split(|byte| *byte == b'?')
            .next()
            .unwrap_or_default();
        let format = || match is_call {
            true => BodyFormat::Call(MessageFormat::of(head.headers)),
            false => BodyFormat::Declared(Declared::of(head.headers)),
        };
        Self {
            caller: caller(rule, head),
            values: labels
                .values
                .iter()
                .map(|value| head_value(&value.from, head))
                .collect(),
            method: labels
                .has(LabelWord::Method)
                .then(|| string(head.method(), MAX_VALUE_BYTES))
                .flatten(),
            path: labels
                .has(LabelWord::Path)
                .then(|| string(path, MAX_VALUE_BYTES))
                .flatten(),
            body: labels.reads_body().then(format),
        }
    }

    /// Reads the values in the whole body. Returns how many bytes of a message were inflated.
    pub fn read_body(&mut self, rule: &Rule, body: &[u8]) -> usize {
        let places = rule
            .labels
            .values
            .iter()
            .map(|value| &value.from)
            .zip(&mut self.values);
        let mut inflated = 0;
        match &self.body {
            None => {}
            Some(BodyFormat::Declared(declared)) => {
                let (pointers, slots): (Vec<_>, Vec<_>) = places
                    .filter_map(|(part, slot)| {
                        if let KeyPart::Body(pointer) = part {
                            Some((pointer.clone(), slot))
                        } else {
                            None
                        }
                    })
                    .unzip();
                let found = search(declared, body, &pointers)
                    .map(|hits| hits.values)
                    .unwrap_or_default();
                slots
                    .into_iter()
                    .zip(found)
                    .for_each(|(slot, json)| *slot = json.as_deref().and_then(scalar));
            }
            Some(BodyFormat::Call(format)) => {
                let message = format.open(body, rule, &mut inflated);
                for (part, slot) in places {
                    if let (KeyPart::Protobuf(number), Ok(message)) = (part, &message) {
                        let text = message
                            .strings(&[*number])
                            .ok()
                            .and_then(|mut found| found.pop()?);
                        *slot = text.and_then(|text| string(&text, MAX_VALUE_BYTES));
                    }
                }
            }
        }
        inflated
    }

    /// Returns the JSON object; `None` if it would be empty. What identifies the request gets the room first.
    #[must_use]
    pub fn finish(self, rule: &Rule, key: &IdempotencyKey) -> Option<String> {
        let key = rule
            .labels
            .has(LabelWord::Key)
            .then(|| string(key.as_bytes(), usize::MAX))
            .flatten();
        let values = rule
            .labels
            .values
            .iter()
            .map(|value| value.name.as_str())
            .zip(self.values);
        let members = [("key", key), ("caller", self.caller)]
            .into_iter()
            .chain(values);
        let mut object = String::new();
        for (name, json) in members.chain([("method", self.method), ("path", self.path)]) {
            let Some(json) = json else { continue };
            let member = format!(
                "{}\"{name}\":{json}",
                if object.is_empty() { '{' } else { ',' }
            );
            if object.len() + member.len() < MAX_LABELS_BYTES {
                object += &member;
            }
        }
        (!object.is_empty()).then(|| object + "}")
    }
}

impl std::fmt::Debug for LabelReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LabelReader(..)")
    }
}

/// Returns the beginning of an error response as a JSON string of one line; `None` if it is no text.
#[must_use]
pub fn error_label(body: &[u8]) -> Option<String> {
    let start = body.get(..MAX_ERROR_BYTES).unwrap_or(body);
    let text = match std::str::from_utf8(start) {
        Ok(text) => text,
        // The cut has split a character.
        Err(error) if error.error_len().is_none() => start.utf8_chunks().next()?.valid(),
        Err(_) => return None,
    };
    string(
        text.replace(char::is_control, " ").trim().as_bytes(),
        MAX_ERROR_BYTES,
    )
}

/// A string for one value of the scope, a list for several, and `null` beside a key that all callers share.
fn caller(rule: &Rule, head: &RequestHead<'_>) -> Option<String> {
    let parts = match &rule.scope {
        Scope::Shared => Vec::new(),
        Scope::Parts(parts) => parts
            .iter()
            .filter(|part| !matches!(part, ScopePart::Constant(_)))
            .collect(),
    };
    let is_wanted = rule.labels.has(LabelWord::Caller);
    if parts.is_empty() {
        return (is_wanted || rule.labels.has(LabelWord::Key)).then(|| "null".to_owned());
    }
    if !is_wanted || parts.iter().any(|part| part.is_credential()) {
        return None;
    }
    let value = |part: &ScopePart| {
        let value = part_value(part, rule.max_scope_length, head)?;
        string(
            &if matches!(part, ScopePart::Header(_)) {
                value
            } else {
                as_text(value)
            },
            MAX_VALUE_BYTES,
        )
    };
    let values = parts.into_iter().map(value).collect::<Option<Vec<_>>>()?;
    Some(if values.len() == 1 {
        values.concat()
    } else {
        format!("[{}]", values.join(","))
    })
}

fn head_value(part: &KeyPart, head: &RequestHead<'_>) -> Option<String> {
    let value = match part {
        KeyPart::Header(name) => {
            let mut lines = head.headers.lines(name);
            trim_ows(lines.next().filter(|_| lines.next().is_none())?)
                .1
                .to_vec()
        }
        KeyPart::Query(name) => query_value(head.path_and_query(), name).ok()??,
        KeyPart::Property(path) => as_text(
            head.attributes
                .attribute(&path.iter().map(String::as_str).collect::<Vec<_>>())?,
        ),
        KeyPart::Body(_) | KeyPart::Protobuf(_) => return None,
    };
    string(&value, MAX_VALUE_BYTES)
}

/// A string, a number or a Boolean of a body, as a string.
fn scalar(json: &[u8]) -> Option<String> {
    // No escape is longer than six bytes.
    match Json::parse(Some(json).filter(|json| json.len() <= 6 * MAX_VALUE_BYTES + 2)?).ok()? {
        Json::Text(text) => string(text.as_bytes(), MAX_VALUE_BYTES),
        Json::Integer(_) | Json::Float(_) | Json::Bool(_) => string(json, MAX_VALUE_BYTES),
        Json::Null | Json::List(_) | Json::Object(_) => None,
    }
}

/// Returns the JSON string of a value that is text, and has 1 to `most` bytes.
fn string(value: &[u8], most: usize) -> Option<String> {
    let text = std::str::from_utf8(value)
        .ok()
        .filter(|text| (1..=most).contains(&text.len()))?;
    serde_json::to_string(text)
        .ok()
        .filter(|_| !text.contains(char::is_control))
}

//! Reads a request's labels, and writes them as the JSON object that its record stores.
//!
//! A value is whole or absent: a part of a key or a caller would name another request.
//!
//! A label is a value of the request, such as its key or its path, that the rule has stored for
//! operators.

use sha2::{Digest as _, Sha256};

use super::grpc::{MessageFormat, OpenMessage};
use super::key::{IdempotencyKey, MarkName, hex};
use super::key_parts::{integer_to_digits, property_value, query_value};
use super::payload::{Declared, search};
use super::scope::part_value;
use crate::config::json::Json;
use crate::config::{KeyPart, LabelWord, MarkKeys, Rule, Scope, ScopePart};
use crate::http::headers::{RequestHead, trim_ows};

/// The most bytes of all labels as JSON. Sealed, and beside an error, they fit the head of a
/// compact record.
pub const MAX_LABELS_BYTES: usize = 1792;
/// The most bytes of one value other than the key.
pub const MAX_VALUE_BYTES: usize = 512;
/// The label with the name of the record's mark, by which an operator's change of the record reaches
/// the mark. No label of a rule has a colon in its name.
pub const MARK_LABEL: &str = "mark:name";
/// The room that the other labels leave for that of the mark.
const MARK_LABEL_BYTES: usize = MARK_LABEL.len() + 38;
/// The labels that stand for the key under a Basic credential: the end of its random part, and its
/// SHA-256 hash.
pub const KEY_END_LABEL: &str = "key:end";
pub const KEY_HASH_LABEL: &str = "key:hash";
const KEY_END_BYTES: usize = 8;
/// Where an error is cut.
pub const MAX_ERROR_BYTES: usize = 256;

/// The labels that have been read so far, each as JSON. No `Debug` output shows them.
pub struct LabelReader {
    caller: Option<String>,
    /// One for each of the rule's values.
    values: Vec<Option<String>>,
    method: Option<String>,
    path: Option<String>,
    /// The record's ID is a hash of the key and a password. With the key, a reader of the store
    /// could test guesses of that password.
    has_password: bool,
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
        let mut reader = Self {
            caller: caller_label(rule, head),
            values: labels
                .values
                .iter()
                .map(|value| head_value(&value.from, head))
                .collect(),
            method: None,
            path: None,
            has_password: has_password(&rule.scope, head),
            body: None,
        };

        if labels.has(LabelWord::Method) {
            reader.method = json_string(head.method(), MAX_VALUE_BYTES);
        }
        if labels.has(LabelWord::Path) {
            let target = head.path_and_query();
            let path = target
                .split(|byte| *byte == b'?')
                .next()
                .unwrap_or_default();
            reader.path = json_string(path, MAX_VALUE_BYTES);
        }
        if labels.reads_body() {
            reader.body = Some(if is_call {
                BodyFormat::Call(MessageFormat::from_headers(head.headers))
            } else {
                BodyFormat::Declared(Declared::from_headers(head.headers))
            });
        }
        reader
    }

    /// Reads the values in the whole body. Returns how many bytes of a message were inflated.
    pub fn read_body(&mut self, rule: &Rule, body: &[u8]) -> usize {
        let mut inflated = 0;
        match &self.body {
            None => {}
            Some(BodyFormat::Declared(declared)) => {
                read_pointers(rule, declared, body, &mut self.values)
            }
            Some(BodyFormat::Call(format)) => {
                if let Ok(message) = format.open(body, rule, &mut inflated) {
                    read_protobuf_fields(rule, &message, &mut self.values);
                }
            }
        }
        inflated
    }

    /// Joins the labels into a JSON object, or returns `None` if it would be empty. A label that
    /// would exceed `MAX_LABELS_BYTES` is left out, so the key and the caller come first.
    /// `is_sealed` says that the store will get them encrypted.
    #[must_use]
    pub fn finish(self, rule: &Rule, key: &IdempotencyKey, is_sealed: bool) -> Option<String> {
        let has_key = rule.labels.has(LabelWord::Key);
        let hides_key = has_key && self.has_password && !is_sealed;
        let whole_key = if has_key && !hides_key {
            json_string(key.as_bytes(), usize::MAX)
        } else {
            None
        };
        let max_bytes = if rule.mark_keys == MarkKeys::None {
            MAX_LABELS_BYTES
        } else {
            MAX_LABELS_BYTES - MARK_LABEL_BYTES
        };

        let names = rule.labels.values.iter().map(|value| value.name.as_str());
        let members = [("key", whole_key), ("caller", self.caller)]
            .into_iter()
            .chain(hides_key.then(|| hidden_key(key)).into_iter().flatten())
            .chain(names.zip(self.values))
            .chain([("method", self.method), ("path", self.path)]);

        let mut object = String::new();
        for (name, json) in members {
            let Some(json) = json else { continue };
            let separator = if object.is_empty() { '{' } else { ',' };
            let member = format!("{separator}\"{name}\":{json}");
            if object.len() + member.len() < max_bytes {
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

/// Adds the name of the record's mark to what [`LabelReader::finish`] has returned.
#[must_use]
pub fn with_mark(labels: Option<String>, name: &MarkName) -> String {
    let mut object = labels.unwrap_or_default();
    let separator = if object.pop().is_some() { "," } else { "{" };
    object.extend([
        separator,
        "\"",
        MARK_LABEL,
        "\":\"",
        &hex(name.bytes()),
        "\"}",
    ]);
    object
}

/// Returns the text of the label [`KEY_HASH_LABEL`] for a key.
#[must_use]
pub fn key_hash(key: &[u8]) -> String {
    hex(&Sha256::digest(key))
}

/// Returns the labels that help to find a key without revealing it. A key that isn't known to be
/// random shows no end, because the rest of it may be short.
fn hidden_key(key: &IdempotencyKey) -> [(&'static str, Option<String>); 2] {
    let end = key
        .random_part()
        .and_then(<[u8]>::last_chunk::<KEY_END_BYTES>);
    let hash = key_hash(key.as_bytes());

    [
        (
            KEY_END_LABEL,
            end.and_then(|end| json_string(end, usize::MAX)),
        ),
        (KEY_HASH_LABEL, json_string(hash.as_bytes(), usize::MAX)),
    ]
}

/// Whether the request has Basic credentials, and its scope takes them.
fn has_password(scope: &Scope, head: &RequestHead<'_>) -> bool {
    let Scope::Parts(parts) = scope else {
        return false;
    };
    let takes_header =
        |part: &ScopePart| part.is_credential() && !matches!(part, ScopePart::Cookie(_));
    let is_basic = |line: &[u8]| {
        let scheme = trim_ows(line).1.split(|byte| *byte == b' ').next();
        scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"basic"))
    };

    parts.iter().any(takes_header)
        && ["authorization", "proxy-authorization"]
            .into_iter()
            .filter_map(|name| head.headers.first(name))
            .any(is_basic)
}

/// Returns the beginning of an error response as a JSON string of one line; `None` if it is no
/// text.
#[must_use]
pub fn error_label(body: &[u8]) -> Option<String> {
    let start = body.get(..MAX_ERROR_BYTES).unwrap_or(body);
    let text = match std::str::from_utf8(start) {
        Ok(text) => text,
        // The cut has split a character.
        Err(error) if error.error_len().is_none() => start.utf8_chunks().next()?.valid(),
        Err(_) => return None,
    };

    let line = text.replace(char::is_control, " ");
    json_string(line.trim().as_bytes(), MAX_ERROR_BYTES)
}

/// Fills those of the rule's `values` that are at a JSON pointer in the body.
fn read_pointers(rule: &Rule, declared: &Declared, body: &[u8], values: &mut [Option<String>]) {
    let mut pointers = Vec::new();
    let mut slots = Vec::new();
    for (label, slot) in rule.labels.values.iter().zip(values) {
        if let KeyPart::Body(pointer) = &label.from {
            pointers.push(pointer.clone());
            slots.push(slot);
        }
    }

    let Some(hits) = search(declared, body, &pointers) else {
        return;
    };
    for (slot, json) in slots.into_iter().zip(hits.values) {
        *slot = json.as_deref().and_then(scalar_to_json_string);
    }
}

/// Fills those of the rule's `values` that are in a field of a call's message.
fn read_protobuf_fields(rule: &Rule, message: &OpenMessage<'_>, values: &mut [Option<String>]) {
    for (label, slot) in rule.labels.values.iter().zip(values) {
        let KeyPart::Protobuf(number) = &label.from else {
            continue;
        };

        let text = match message.strings(&[*number]) {
            Ok(mut found) => found.pop().flatten(),
            Err(_) => None,
        };
        *slot = text.and_then(|text| json_string(&text, MAX_VALUE_BYTES));
    }
}

/// Returns the label `caller` as JSON: a string for one value of the scope, or a list for several.
/// A scope with a credential gets no label.
///
/// If all callers share the scope, the label is `null`, and is also written if the rule asks only
/// for the label `key`.
fn caller_label(rule: &Rule, head: &RequestHead<'_>) -> Option<String> {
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

    let values = parts
        .into_iter()
        .map(|part| scope_value(part, rule, head))
        .collect::<Option<Vec<_>>>()?;
    if values.len() == 1 {
        Some(values.concat())
    } else {
        Some(format!("[{}]", values.join(",")))
    }
}

fn scope_value(part: &ScopePart, rule: &Rule, head: &RequestHead<'_>) -> Option<String> {
    let mut value = part_value(part, rule.max_scope_length, head)?;
    if !matches!(part, ScopePart::Header(_)) {
        value = integer_to_digits(value);
    }
    json_string(&value, MAX_VALUE_BYTES)
}

/// Reads a label from a header, the query or an attribute, as a JSON string. Returns `None` if it
/// is absent, repeated or in the body.
fn head_value(part: &KeyPart, head: &RequestHead<'_>) -> Option<String> {
    let value = match part {
        KeyPart::Header(name) => {
            let mut lines = head.headers.lines(name);
            let line = lines.next()?;
            if lines.next().is_some() {
                return None;
            }
            let (_, value) = trim_ows(line);
            value.to_vec()
        }
        KeyPart::Query(name) => query_value(head.path_and_query(), name).ok()??,
        KeyPart::Property(path) => property_value(head, path)?,
        KeyPart::Body(_) | KeyPart::Protobuf(_) => return None,
    };

    json_string(&value, MAX_VALUE_BYTES)
}

/// Converts a JSON string, number or Boolean to a JSON string. Returns `None` for other types, and
/// for a value that is too long.
fn scalar_to_json_string(json: &[u8]) -> Option<String> {
    // No escape is longer than six bytes.
    if json.len() > 6 * MAX_VALUE_BYTES + 2 {
        return None;
    }

    match Json::parse(json).ok()? {
        Json::Text(text) => json_string(text.as_bytes(), MAX_VALUE_BYTES),
        Json::Integer(_) | Json::Float(_) | Json::Bool(_) => json_string(json, MAX_VALUE_BYTES),
        Json::Null | Json::List(_) | Json::Object(_) => None,
    }
}

/// Returns the JSON string of a value that is text, and has 1 to `max_bytes` bytes.
fn json_string(value: &[u8], max_bytes: usize) -> Option<String> {
    let text = std::str::from_utf8(value).ok()?;
    if !(1..=max_bytes).contains(&text.len()) || text.contains(char::is_control) {
        return None;
    }

    serde_json::to_string(text).ok()
}

//! What an open record says about its request.
//!
//! Labels are named values such as `key`, `caller` and `path`. They are stored in two parts, for
//! the request and for the error, and a sealed part is an encrypted one.

use idempotency::record::encryption::{Encryption, LabelPart, label_sealed_with};
use idempotency::request::key::{MarkName, StoreKey};
use idempotency::request::labels::{KEY_END_LABEL, KEY_HASH_LABEL, MARK_LABEL};
use serde_json::{Map, Value};

/// A client has chosen the values, so whoever shows one has to keep it text.
#[derive(Debug, Clone, Default)]
pub struct Labels {
    /// Strings by name. `caller` is a list if the scope has several parts, and `null` if all
    /// callers share it.
    pub values: Map<String, Value>,
    /// The name of the record's mark, which is not shown.
    pub(crate) mark: Option<MarkName>,
    /// The parts that [`Self::reveal`] has not opened.
    sealed: Vec<(LabelPart, String)>,
}

impl Labels {
    /// Reads the fields `labels` and `error` of a record, which are empty if it lacks them.
    /// Encrypted ones are kept for `reveal`.
    pub(crate) fn stored(labels: String, error: String) -> Self {
        let mut all = Self::default();
        for (part, text) in [(LabelPart::Request, labels), (LabelPart::Error, error)] {
            if label_sealed_with(&text).is_some() {
                all.sealed.push((part, text));
            } else {
                all.add(part, &text);
            }
        }
        all
    }

    /// Opens the sealed parts for which `keys` has the key.
    pub(crate) fn reveal(&mut self, record: &StoreKey, keys: &Encryption) {
        for (part, text) in std::mem::take(&mut self.sealed) {
            match keys.open_label(record, part, &text) {
                Some(json) => self.add(part, &json),
                None => self.sealed.push((part, text)),
            }
        }
    }

    /// Adds the values in the JSON of one part. JSON of another shape is ignored.
    fn add(&mut self, part: LabelPart, json: &str) {
        match (part, serde_json::from_str(json)) {
            (LabelPart::Request, Ok(Value::Object(mut values))) => {
                self.mark = values.remove(MARK_LABEL).as_ref().and_then(parse_mark_name);
                self.values.extend(values);
            }
            (LabelPart::Error, Ok(text @ Value::String(_))) => {
                self.values.insert("error".to_owned(), text);
            }
            (LabelPart::Request | LabelPart::Error, _) => {}
        }
    }

    /// The id of the key that is needed to read the rest.
    pub fn sealed_with(&self) -> Option<&str> {
        self.sealed
            .iter()
            .find_map(|(_, text)| label_sealed_with(text))
    }

    /// Whether the labels have the whole key and say whose it is. Only then can a service tell
    /// which request is meant.
    pub fn identify_request(&self) -> bool {
        self.values.get("key").is_some_and(Value::is_string) && self.values.contains_key("caller")
    }

    /// The texts of a label: none if it is absent or a shared scope, and several for a caller with
    /// several parts.
    pub fn texts(&self, name: &str) -> Vec<&str> {
        match self.values.get(name) {
            Some(Value::Array(parts)) => parts.iter().filter_map(Value::as_str).collect(),
            value => value.and_then(Value::as_str).into_iter().collect(),
        }
    }

    /// Names and values for people: the request first, then the operator's own values, then the
    /// error.
    pub fn shown(&self) -> Vec<(&str, String)> {
        const FIRST: [&str; 6] = [
            "method",
            "path",
            "key",
            KEY_END_LABEL,
            KEY_HASH_LABEL,
            "caller",
        ];
        let custom = self
            .values
            .keys()
            .map(String::as_str)
            .filter(|name| !FIRST.contains(name) && *name != "error");

        let names = FIRST.into_iter().chain(custom).chain(["error"]);
        names
            .map(|name| (name, self.texts(name).join(", ")))
            .filter(|(_, text)| !text.is_empty())
            .collect()
    }
}

fn parse_mark_name(label: &Value) -> Option<MarkName> {
    let number = u128::from_str_radix(label.as_str()?, 16).ok()?;
    Some(MarkName::from_bytes(number.to_be_bytes()))
}

//! Computes a record's key in the store from a key and its caller, with the filter's own code.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use idempotency::config::{CertificateField, KeyFormat, KeyPolicy, Rule, Scope, ScopePart};
use idempotency::http::headers::{Attributes, HeaderBlock, RequestHead};
use idempotency::request::key::{IdempotencyKey, StoreKey, parse_key};
use idempotency::request::scope::{ScopeError, ScopeValues, attribute_path, label, resolve_scope};
use prost::Message as _;
use prost_types::{Struct, value as protobuf};

use crate::Error;
use crate::record::Found;
use crate::scan::DIGITS;

/// Where a rule may have the record of `key`. `caller` has a text for each of its [`caller_parts`], or nothing is returned.
///
/// There can be several places, because a text doesn't say whether a claim was a string or a number.
pub fn store_keys(rule: &Rule, key_prefix: &str, key: &str, caller: &[&str]) -> BTreeSet<String> {
    let parts = caller_parts(rule);
    if parts.len() != caller.len() {
        return BTreeSet::new();
    }
    let mut callers = vec![CallerValues::default()];
    for (part, text) in parts.into_iter().zip(caller) {
        let with = |values: &CallerValues, kind| {
            let mut values = values.clone();
            values
                .put(part, kind, text.as_bytes().to_vec())
                .ok()
                .map(|()| values)
        };
        let number = if attribute_path(part).contains(&"filter_metadata") {
            ValueKind::Number
        } else {
            ValueKind::Integer
        };
        let kinds = [ValueKind::Text, number, ValueKind::Boolean];
        callers = callers
            .iter()
            .flat_map(|values| kinds.map(|kind| with(values, kind)))
            .flatten()
            .collect();
    }
    // The rule's policy is for each part of a joined key, and not for the whole.
    let policy = KeyPolicy {
        max_length: usize::MAX,
        format: KeyFormat::Any,
        ..rule.key
    };
    let as_sent = parse_key([key.as_bytes()], &policy).ok().flatten();
    let keys = [
        as_sent,
        IdempotencyKey::from_value(key.as_bytes(), &policy).ok(),
    ];
    let scopes = callers.iter().filter_map(|values| values.scope(rule).ok());
    scopes
        .flat_map(|scope| {
            keys.iter()
                .flatten()
                .map(move |key| StoreKey::under(rule, &scope, key).hex())
        })
        .map(|digits| [key_prefix, &digits].concat())
        .collect()
}

/// Whether a record's labels prove that none of these rules has made it, as if another application with its own `namespace` has.
/// [Reveal](crate::seal::reveal_labels) the labels first.
pub fn is_foreign(found: &Found, rules: &[Rc<Rule>]) -> bool {
    let (labels, name) = (&found.labels, &found.redis_key);
    let ([key], true) = (&*labels.texts("key"), labels.identify_request()) else {
        return false;
    };
    let prefix = name
        .get(..name.len().saturating_sub(DIGITS))
        .unwrap_or_default();
    !rules
        .iter()
        .any(|rule| store_keys(rule, prefix, key, &labels.texts("caller")).contains(name))
}

/// The parts of a rule's scope that a request provides.
pub fn caller_parts(rule: &Rule) -> Vec<&ScopePart> {
    match &rule.scope {
        Scope::Shared => Vec::new(),
        Scope::Parts(parts) => parts
            .iter()
            .filter(|part| !matches!(part, ScopePart::Constant(_)))
            .collect(),
    }
}

/// What operators call a part.
pub fn part_name(part: &ScopePart) -> String {
    match part {
        ScopePart::Header(name) | ScopePart::Cookie(name) => name.clone(),
        ScopePart::Authorization => "authorization".to_owned(),
        ScopePart::JwtClaim { claim, .. } => claim.clone(),
        ScopePart::PeerCertificate(CertificateField::UriSan) => "uri_san".to_owned(),
        ScopePart::PeerCertificate(CertificateField::Subject) => "subject".to_owned(),
        ScopePart::PeerCertificate(CertificateField::Sha256) => "sha256".to_owned(),
        ScopePart::Property(path) => path.join("."),
        ScopePart::Constant(_) => String::new(),
    }
}

/// How the host serializes a value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ValueKind {
    Text,
    Number,
    Integer,
    Boolean,
}

/// The values of a scope, as a request would have had them.
#[derive(Default, Clone)]
pub struct CallerValues {
    headers: Vec<(String, Vec<u8>)>,
    attributes: Vec<(Vec<String>, Vec<u8>)>,
    metadata: Metadata,
}

/// `envoy.config.core.v3.Metadata`, from which the filter reads a claim's type.
#[derive(Clone, PartialEq, prost::Message)]
struct Metadata {
    #[prost(btree_map = "string, message", tag = "1")]
    filter_metadata: BTreeMap<String, Struct>,
}

impl Metadata {
    fn put(&mut self, path: &[&str], value: protobuf::Kind) {
        let [filter, parents @ .., name] = path else {
            return;
        };
        let mut members = &mut self
            .filter_metadata
            .entry((*filter).to_owned())
            .or_default()
            .fields;
        for parent in parents {
            let parent = members.entry((*parent).to_owned()).or_default();
            if !matches!(parent.kind, Some(protobuf::Kind::StructValue(_))) {
                parent.kind = Some(protobuf::Kind::StructValue(Struct::default()));
            }
            let Some(protobuf::Kind::StructValue(below)) = &mut parent.kind else {
                return;
            };
            members = &mut below.fields;
        }
        members.insert((*name).to_owned(), prost_types::Value { kind: Some(value) });
    }
}

impl CallerValues {
    /// Fails if a part is missing or invalid.
    pub fn scope(&self, rule: &Rule) -> Result<ScopeValues, ScopeError> {
        let headers =
            HeaderBlock::from_pairs(self.headers.iter().map(|(name, value)| (name, value)));
        resolve_scope(
            rule,
            &RequestHead {
                headers: &headers,
                attributes: self,
            },
        )
    }

    pub fn put(&mut self, part: &ScopePart, kind: ValueKind, value: Vec<u8>) -> Result<(), Error> {
        let path = attribute_path(part);
        if path.is_empty() {
            if kind != ValueKind::Text {
                return Err(Error::invalid(format!("--scope: {} is text", label(part))));
            }
            self.headers.push(if let ScopePart::Cookie(name) = part {
                (
                    "cookie".to_owned(),
                    [name.as_bytes(), b"=", &value].concat(),
                )
            } else {
                (part_name(part), value)
            });
            return Ok(());
        }
        let text = || std::str::from_utf8(&value).ok();
        let bytes = match kind {
            ValueKind::Text => Some(value.clone()),
            ValueKind::Number => {
                text().and_then(|text| Some(text.parse::<f64>().ok()?.to_le_bytes().to_vec()))
            }
            ValueKind::Integer => {
                text().and_then(|text| Some(text.parse::<i64>().ok()?.to_le_bytes().to_vec()))
            }
            ValueKind::Boolean => {
                text().and_then(|text| Some(vec![u8::from(text.parse::<bool>().ok()?)]))
            }
        };
        let bytes = bytes.ok_or_else(|| {
            Error::invalid(format!(
                "--scope: the value of {} is not of that kind",
                label(part)
            ))
        })?;
        if let ["metadata", "filter_metadata", below @ ..] = path.as_slice() {
            let value = match kind {
                ValueKind::Text => {
                    protobuf::Kind::StringValue(String::from_utf8_lossy(&value).into_owned())
                }
                ValueKind::Boolean => protobuf::Kind::BoolValue(bytes == [1]),
                ValueKind::Number | ValueKind::Integer => protobuf::Kind::NumberValue(
                    text()
                        .and_then(|text| text.parse().ok())
                        .unwrap_or_default(),
                ),
            };
            self.metadata.put(below, value);
        }
        self.attributes
            .push((path.into_iter().map(str::to_owned).collect(), bytes));
        Ok(())
    }
}

impl Attributes for CallerValues {
    fn attribute(&self, path: &[&str]) -> Option<Vec<u8>> {
        if path == ["metadata"] {
            return Some(self.metadata.encode_to_vec());
        }
        self.attributes
            .iter()
            .find(|(known, _)| known == path)
            .map(|(_, value)| value.clone())
    }
}

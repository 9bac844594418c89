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
use crate::scan::RECORD_ID_LEN;

/// Computes the store keys under which a rule may have the record of `key`. `caller` needs a text
/// for each of the rule's `caller_parts`, or the result is empty.
///
/// There can be several places, because a text doesn't say whether a claim was a string or a
/// number.
pub fn store_keys(rule: &Rule, key_prefix: &str, key: &str, caller: &[&str]) -> BTreeSet<String> {
    let parts = caller_parts(rule);
    if parts.len() != caller.len() {
        return BTreeSet::new();
    }

    // The rule's policy is for each part of a joined key, and not for the whole.
    let policy = KeyPolicy {
        max_length: usize::MAX,
        format: KeyFormat::Any,
        ..rule.key
    };
    let as_sent = parse_key([key.as_bytes()], &policy).ok().flatten();
    let as_value = IdempotencyKey::from_value(key.as_bytes(), &policy).ok();

    let mut store_keys = BTreeSet::new();
    for values in possible_callers(&parts, caller) {
        let Ok(scope) = values.scope(rule) else {
            continue;
        };
        for key in [&as_sent, &as_value].into_iter().flatten() {
            let record_id = StoreKey::under(rule, &scope, key).hex();
            store_keys.insert([key_prefix, &record_id].concat());
        }
    }
    store_keys
}

/// Every combination of the types that the texts of a caller may have had.
fn possible_callers(parts: &[&ScopePart], texts: &[&str]) -> Vec<CallerValues> {
    let mut callers = vec![CallerValues::default()];

    for (part, text) in parts.iter().zip(texts) {
        // Envoy's metadata has only floating-point numbers, and its other attributes have integers.
        let number = if attribute_path(part).contains(&"filter_metadata") {
            ValueKind::Number
        } else {
            ValueKind::Integer
        };

        for caller in std::mem::take(&mut callers) {
            for kind in [ValueKind::Text, number, ValueKind::Boolean] {
                let mut extended = caller.clone();
                if extended.put(part, kind, text.as_bytes().to_vec()).is_ok() {
                    callers.push(extended);
                }
            }
        }
    }

    callers
}

/// Whether a record's labels prove that none of these rules has made it, as if another application
/// with its own `namespace` has. [Reveal](crate::seal::reveal_labels) the labels first.
pub fn is_foreign(found: &Found, rules: &[Rc<Rule>]) -> bool {
    let labels = &found.labels;
    if !labels.identify_request() {
        return false;
    }
    let [key] = *labels.texts("key") else {
        return false;
    };

    let name = &found.name;
    let prefix = name
        .get(..name.len().saturating_sub(RECORD_ID_LEN))
        .unwrap_or_default();
    let caller = labels.texts("caller");

    // Hashing for each of many rules would take longer than reading the record.
    let own_rule = rules.iter().find(|rule| rule.name == found.rule);
    let one_of_each_kind = rules
        .chunk_by(|a, b| make_same_store_keys(a, b))
        .filter_map(<[_]>::first);
    !own_rule
        .into_iter()
        .chain(one_of_each_kind)
        .any(|rule| store_keys(rule, prefix, key, &caller).contains(name))
}

/// Whether two rules agree in all that [`store_keys`] reads.
fn make_same_store_keys(a: &Rule, b: &Rule) -> bool {
    a.namespace == b.namespace
        && a.mode == b.mode
        && a.key == b.key
        && a.scope == b.scope
        && a.max_scope_length == b.max_scope_length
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

impl ValueKind {
    /// The bytes that the host has for a value, or `None` if its text is not of this kind.
    fn serialize(self, text: &[u8]) -> Option<Vec<u8>> {
        Some(match self {
            Self::Text => text.to_vec(),
            Self::Number => parse::<f64>(text)?.to_le_bytes().to_vec(),
            Self::Integer => parse::<i64>(text)?.to_le_bytes().to_vec(),
            Self::Boolean => vec![u8::from(parse::<bool>(text)?)],
        })
    }

    /// The value in metadata, for a text that [`Self::serialize`] accepts.
    fn to_protobuf(self, text: &[u8]) -> protobuf::Kind {
        match self {
            Self::Text => protobuf::Kind::StringValue(String::from_utf8_lossy(text).into_owned()),
            Self::Boolean => protobuf::Kind::BoolValue(parse(text).unwrap_or_default()),
            Self::Number | Self::Integer => {
                protobuf::Kind::NumberValue(parse(text).unwrap_or_default())
            }
        }
    }
}

fn parse<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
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
    /// Sets the value at `path`, which is a filter's name and then nested fields. Missing structs
    /// on the way are created.
    fn put(&mut self, path: &[&str], value: protobuf::Kind) {
        let [filter, parents @ .., name] = path else {
            return;
        };

        let mut fields = &mut self
            .filter_metadata
            .entry((*filter).to_owned())
            .or_default()
            .fields;
        for parent in parents {
            let parent = fields.entry((*parent).to_owned()).or_default();
            if !matches!(parent.kind, Some(protobuf::Kind::StructValue(_))) {
                parent.kind = Some(protobuf::Kind::StructValue(Struct::default()));
            }
            let Some(protobuf::Kind::StructValue(below)) = &mut parent.kind else {
                return;
            };
            fields = &mut below.fields;
        }

        fields.insert((*name).to_owned(), prost_types::Value { kind: Some(value) });
    }
}

impl CallerValues {
    /// Resolves the rule's scope from these values, as the filter would. Fails if a part is missing
    /// or invalid.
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

    /// Gives a part of the scope its value, where the filter would read it: in a header, or in an
    /// attribute and the metadata. Fails if `value` is not of this `kind`.
    pub fn put(&mut self, part: &ScopePart, kind: ValueKind, value: Vec<u8>) -> Result<(), Error> {
        let path = attribute_path(part);
        if path.is_empty() {
            return self.put_header(part, kind, value);
        }

        let Some(bytes) = kind.serialize(&value) else {
            return Err(Error::invalid(format!(
                "--scope: the value of {} is not of that kind",
                label(part)
            )));
        };

        if let ["metadata", "filter_metadata", below @ ..] = path.as_slice() {
            self.metadata.put(below, kind.to_protobuf(&value));
        }

        let path = path.into_iter().map(str::to_owned).collect();
        self.attributes.push((path, bytes));
        Ok(())
    }

    /// Adds the header or cookie from which `part` is read. Fails unless `kind` is text.
    fn put_header(
        &mut self,
        part: &ScopePart,
        kind: ValueKind,
        value: Vec<u8>,
    ) -> Result<(), Error> {
        if kind != ValueKind::Text {
            return Err(Error::invalid(format!("--scope: {} is text", label(part))));
        }

        let header = if let ScopePart::Cookie(name) = part {
            (
                "cookie".to_owned(),
                [name.as_bytes(), b"=", &value].concat(),
            )
        } else {
            (part_name(part), value)
        };
        self.headers.push(header);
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

//! Request fingerprints: an incremental SHA-256 over the framed head and body.
//!
//! A rule's `fingerprint` setting, its spec, says which parts of a request are hashed, and how. The
//! request is also hashed with the rule's previous specs, so that a retry still matches a record
//! from before a change. If the key may be in the body, the hasher also reads the key's values.

mod digest;
mod hashing;
#[cfg(test)]
mod tests;

use std::fmt;
use std::rc::Rc;

use self::hashing::Hashing;
use crate::config::{BodyPart, FingerprintSpec, Rule};
use crate::http::headers::RequestHead;
use crate::request::grpc::{MessageFormat, OpenMessage, is_call};
use crate::request::key_sources::{HeadValues, key_fields};
use crate::request::payload::{BodyFormat, CanonicalizeError, Declared, Selection};

pub use self::digest::{Fingerprint, Plain};
pub use self::hashing::FINGERPRINT_VERSION;
pub use crate::request::payload::Found;

/// Hashes a request incrementally with its rule's current and previous specs.
#[derive(Clone)]
pub struct FingerprintHasher {
    rule: Rc<Rule>,
    /// The body's format, if it is parsed.
    body_kind: BodyFormat,
    has_body: bool,
    current: Hashing,
    older: Vec<Hashing>,
    /// Why the body is compared by its bytes although the spec asks for its value.
    fallback_reason: Option<CanonicalizeError>,
    /// The values in the body at the places of `key.from`.
    key_values: Found,
    /// Set if the key may be in the body.
    key_search: Option<KeySearch>,
    /// Set for a gRPC call that the rule protects. `body_kind` and `key_search` are then unused.
    grpc_format: Option<MessageFormat>,
    inflated_bytes: usize,
}

/// What a search for the key in the body needs from the request's head.
#[derive(Clone)]
struct KeySearch {
    head: Rc<HeadValues>,
    declared: Declared,
}

/// The result of hashing a request.
#[derive(Debug, Clone)]
pub struct RequestDigests {
    /// The hash under the current spec.
    pub current: Plain,
    /// The hashes under previous specs.
    pub older: Vec<Plain>,
    /// Why the body is compared by its bytes although the spec asks for its value.
    pub unfit: Option<CanonicalizeError>,
    /// The values in the body at the places of `key.from`.
    pub found: Found,
}

impl RequestDigests {
    /// Returns the hashes of all specs.
    pub fn all(&self) -> impl Iterator<Item = Plain> {
        std::iter::once(self.current).chain(self.older.iter().copied())
    }
}

impl FingerprintHasher {
    /// Hashes the parts of the head that the rule selects.
    #[must_use]
    pub fn start(rule: &Rc<Rule>, head: &RequestHead<'_>) -> FingerprintHasher {
        let is_call = is_call(rule, head.headers);
        let head_values = if rule.key_pointers.is_empty() {
            None
        } else {
            HeadValues::read(rule, head, is_call).ok()
        };
        Self::start_with(rule, head, is_call, head_values.map(Rc::new))
    }

    /// Like `start`, for a caller that has already read the key's parts in the head.
    /// `head_values` is needed only if the key may be in the body.
    pub(crate) fn start_with(
        rule: &Rc<Rule>,
        head: &RequestHead<'_>,
        is_call: bool,
        head_values: Option<Rc<HeadValues>>,
    ) -> Self {
        let older = rule
            .fingerprint_previous
            .iter()
            .map(|spec| Hashing::start(spec, head, is_call))
            .collect();
        let mut hasher = FingerprintHasher {
            rule: Rc::clone(rule),
            body_kind: BodyFormat::Other,
            has_body: false,
            current: Hashing::start(&rule.fingerprint, head, is_call),
            older,
            fallback_reason: None,
            key_values: Ok(Vec::new()),
            key_search: None,
            grpc_format: is_call.then(|| MessageFormat::from_headers(head.headers)),
            inflated_bytes: 0,
        };

        if !is_call && hasher.takes_whole_body() {
            let declared = Declared::from_headers(head.headers);
            hasher.body_kind = declared.kind();
            hasher.key_search = head_values.map(|head| KeySearch { head, declared });
        }
        hasher
    }

    /// Whether the body is needed.
    #[must_use]
    pub fn takes_body(&self) -> bool {
        self.takes_whole_body() || all_specs(&self.rule).any(|spec| spec.body != BodyPart::Ignored)
    }

    /// Whether [`Self::update_body`] needs the whole body in one call.
    #[must_use]
    pub fn takes_whole_body(&self) -> bool {
        self.grpc_format.is_some()
            || self.rule.mcp
            || !self.rule.key_pointers.is_empty()
            || all_specs(&self.rule).any(is_by_value)
    }

    /// Hashes the next bytes of the body, and looks for the key's values in them. If
    /// `takes_whole_body` is true, `chunk` must be the whole body. Otherwise it may be cut
    /// anywhere.
    pub fn update_body(&mut self, chunk: &[u8]) {
        if chunk.is_empty() {
            return;
        }
        self.has_body = true;
        if let Some(format) = self.grpc_format {
            self.update_grpc_body(format, chunk);
            return;
        }

        let rule = &*self.rule;
        let key_pointers = &rule.key_pointers;
        // Only a spec that compares by value parses the body, and it finds the key's values too.
        let parsed =
            self.current
                .update_body(&rule.fingerprint.body, &self.body_kind, chunk, key_pointers);
        match parsed {
            Some(Ok(value)) => {
                self.fallback_reason = value
                    .is_empty()
                    .then_some(CanonicalizeError::NothingSelected);
                self.key_values = Ok(value.found);
            }
            Some(Err(why)) => {
                self.fallback_reason = Some(why);
                self.key_values = Err(why);
            }
            None if key_pointers.is_empty() => {}
            None => {
                let keys_only =
                    self.body_kind
                        .read(chunk, &Selection::Only(Vec::new()), key_pointers);
                self.key_values = keys_only.map(|value| value.found);
            }
        }

        if let Some(KeySearch { head, declared }) = &self.key_search {
            head.search_if_keyless(rule, declared, chunk, &mut self.key_values);
        }

        for (spec, hashing) in rule.fingerprint_previous.iter().zip(&mut self.older) {
            hashing.update_body(&spec.body, &self.body_kind, chunk, &[]);
        }
    }

    /// Hashes the whole body of a gRPC call with every spec, and reads the key's fields from it.
    /// The message is inflated and parsed at most once, and only if the key or a spec needs it.
    fn update_grpc_body(&mut self, format: MessageFormat, body: &[u8]) {
        let rule = &*self.rule;
        let fields = key_fields(rule);
        let compares_values = all_specs(rule).any(is_by_value);

        let mut canonical = None;
        let mut fallback_reason = None;
        if compares_values || !fields.is_empty() {
            let message = format.open(body, rule, &mut self.inflated_bytes);
            if !fields.is_empty() {
                self.key_values = match &message {
                    Ok(message) => message.strings(&fields),
                    Err(why) => Err(*why),
                };
            }
            if compares_values {
                match message.map(OpenMessage::into_canonical) {
                    Ok((bytes, why)) => {
                        canonical = Some(bytes);
                        fallback_reason = why;
                    }
                    Err(why) => fallback_reason = Some(why),
                }
            }
        }
        self.fallback_reason = fallback_reason.filter(|_| is_by_value(&rule.fingerprint));

        let hashings = std::iter::once(&mut self.current).chain(&mut self.older);
        for (spec, hashing) in all_specs(rule).zip(hashings) {
            hashing.update_call(&spec.body, body, canonical.as_deref());
        }
    }

    /// How many bytes of a gRPC message were inflated.
    pub(crate) const fn inflated_bytes(&self) -> usize {
        self.inflated_bytes
    }

    /// Returns the hashes and the key's values. An absent body equals an empty one.
    #[must_use]
    pub fn finish(self) -> RequestDigests {
        let current = self.current.finish(&self.rule.fingerprint, self.has_body);
        let older = self
            .rule
            .fingerprint_previous
            .iter()
            .zip(self.older)
            .map(|(spec, hashing)| hashing.finish(spec, self.has_body))
            .collect();

        RequestDigests {
            current,
            older,
            unfit: self.fallback_reason,
            found: self.key_values,
        }
    }
}

impl fmt::Debug for FingerprintHasher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FingerprintHasher(..)")
    }
}

const fn is_by_value(spec: &FingerprintSpec) -> bool {
    matches!(spec.body, BodyPart::Value(_))
}

fn all_specs(rule: &Rule) -> impl Iterator<Item = &FingerprintSpec> {
    std::iter::once(&rule.fingerprint).chain(&rule.fingerprint_previous)
}

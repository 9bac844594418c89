//! Hashes a request with one spec: a `fingerprint` setting, which says what parts of a request
//! count.
//!
//! The framing is injective: every piece follows its length and every list its count, so different
//! requests hash different bytes. Nothing is decoded or normalized but the authority and the order
//! of query parameters of different names: `%7E` is not `~`, and `%2f` is not `%2F`, although RFC
//! 3986 section 6.2.2 lets them be. The cost of a spelling that changed between two attempts is
//! a 422.

use sha2::{Digest, Sha256};

use super::digest::Plain;
use crate::config::{AuthorityPart, BodyPart, FingerprintSpec};
use crate::encoding::framing::{frame_length, update_framed};
use crate::http::headers::{RequestHead, trim_ows};
use crate::request::payload::{BodyFormat, Canonical, CanonicalizeError, Pointer, Selection};

/// The framing version. Records carry it, since fingerprints of different versions can't be
/// compared.
pub const FINGERPRINT_VERSION: u8 = 1;

/// The hash state for one spec.
#[derive(Clone)]
pub(super) struct Hashing {
    hasher: Sha256,
    /// Bytes hashed of the body.
    length: u64,
}

/// Tags hashed before the body to mark the comparison mode. Stored fingerprints depend on them.
const NO_BODY: u8 = 0;
const BYTES: u8 = 1;
/// Tags a fallback to bytes, so that it never equals a parsed value.
const UNPARSED: u8 = 2;
/// Precedes the tag of a gRPC call, which must not get the response of a plain request, nor give it
/// its own. [`BodyFormat::tag`] has 3 to 6.
const CALL: u8 = 7;
const MESSAGE: u8 = 8;

/// The headers that a gRPC client changes with each attempt.
const PER_ATTEMPT_HEADERS: [&str; 2] = ["grpc-timeout", "grpc-previous-rpc-attempts"];

impl Hashing {
    /// Hashes the method, the target, and the authority and headers that `spec` selects.
    /// `is_call` says that the request is a protected gRPC call.
    pub fn start(spec: &FingerprintSpec, head: &RequestHead<'_>, is_call: bool) -> Self {
        let mut hasher = Sha256::new();
        hasher.update([FINGERPRINT_VERSION]);

        update_framed(&mut hasher, head.method());
        match spec.authority {
            AuthorityPart::Ignored => hasher.update([0]),
            AuthorityPart::Whole => {
                hasher.update([1]);
                update_framed(&mut hasher, &head.authority().normalized());
            }
            AuthorityPart::Host => {
                hasher.update([2]);
                update_framed(&mut hasher, &head.authority().host.to_ascii_lowercase());
            }
        }
        update_target(&mut hasher, head.path_and_query());
        update_headers(&mut hasher, &spec.headers, head, is_call);

        if is_call {
            hasher.update([CALL]);
        }
        match spec.body {
            BodyPart::Ignored => hasher.update([NO_BODY]),
            BodyPart::Bytes => hasher.update([BYTES]),
            BodyPart::Value(_) => {}
        }

        Self { hasher, length: 0 }
    }

    /// Hashes a chunk of the body in the way that `part` says.
    ///
    /// To compare by value, `chunk` must be the whole body. It is then parsed, or hashed as bytes
    /// if that fails, and the result of parsing is returned, with the values at the `sought`
    /// pointers.
    pub fn update_body(
        &mut self,
        part: &BodyPart,
        kind: &BodyFormat,
        chunk: &[u8],
        sought: &[Pointer],
    ) -> Option<Result<Canonical, CanonicalizeError>> {
        let selection = match part {
            BodyPart::Ignored => return None,
            BodyPart::Bytes => {
                self.hash_and_count(chunk);
                return None;
            }
            BodyPart::Value(selection) => selection,
        };

        let parsed = kind.read(chunk, selection, sought);
        // Two bodies must not compare equal merely because both lack all selected values.
        if let Ok(value) = &parsed
            && !value.is_empty()
        {
            self.hasher.update([kind.tag()]);
            value.write(&mut |piece| self.hash_and_count(piece));
        } else {
            self.hasher.update([UNPARSED]);
            self.hash_and_count(chunk);
        }
        Some(parsed)
    }

    /// Hashes a gRPC call's whole body. `canonical` is its message, inflated and with its maps
    /// sorted, or `None` if that could not be extracted.
    pub fn update_call(&mut self, part: &BodyPart, body: &[u8], canonical: Option<&[u8]>) {
        match part {
            BodyPart::Ignored => {}
            BodyPart::Bytes => self.hash_and_count(body),
            // Pointers name nothing in a message, so all of it counts.
            BodyPart::Value(_) => {
                let tag = if canonical.is_some() {
                    MESSAGE
                } else {
                    UNPARSED
                };
                self.hasher.update([tag]);
                self.hash_and_count(canonical.unwrap_or(body));
            }
        }
    }

    fn hash_and_count(&mut self, bytes: &[u8]) {
        self.length = self.length.wrapping_add(bytes.len() as u64);
        self.hasher.update(bytes);
    }

    /// Appends the body's length, and returns the hash with the spec's mark.
    pub fn finish(mut self, spec: &FingerprintSpec, has_body: bool) -> Plain {
        if matches!(spec.body, BodyPart::Value(_)) && !has_body {
            self.hasher.update([UNPARSED]);
        }
        if spec.body != BodyPart::Ignored {
            // The length comes last because it is only known now. Everything before the body is
            // self-delimiting.
            self.hasher.update(self.length.to_le_bytes());
        }

        Plain {
            hash: self.hasher.finalize().into(),
            mark: spec_mark(spec),
        }
    }
}

/// Returns the fingerprint suffix that identifies a spec. The simplest specs have none, and
/// stored fingerprints depend on that.
fn spec_mark(spec: &FingerprintSpec) -> Option<[u8; 8]> {
    let mut hasher = Sha256::new();
    match (&spec.body, spec.authority) {
        (BodyPart::Value(selection), _) => {
            let (kind, pointers) = match selection {
                Selection::All => (2, &[][..]),
                Selection::Only(pointers) => (3, pointers.as_slice()),
                Selection::AllBut(pointers) => (4, pointers.as_slice()),
            };
            hasher.update([kind]);
            hasher.update(frame_length(pointers.len()));
            for pointer in pointers {
                update_framed(&mut hasher, pointer.as_str().as_bytes());
            }
        }
        (BodyPart::Bytes, AuthorityPart::Host) => hasher.update([BYTES]),
        (BodyPart::Ignored, AuthorityPart::Host) => hasher.update([NO_BODY]),
        (BodyPart::Bytes | BodyPart::Ignored, AuthorityPart::Whole | AuthorityPart::Ignored) => {
            return None;
        }
    }

    hasher.update([spec.authority as u8]);
    for name in &spec.headers {
        update_framed(&mut hasher, name.as_bytes());
    }

    hasher.finalize().first_chunk().copied()
}

/// Hashes path and query. An absent query differs from an empty one (RFC 3986 section 6.2.3).
fn update_target(hasher: &mut Sha256, target: &[u8]) {
    let mut parts = target.splitn(2, |byte| *byte == b'?');
    update_framed(hasher, parts.next().unwrap_or_default());
    match parts.next() {
        None => hasher.update([0]),
        Some(query) => {
            hasher.update([1]);
            update_query(hasher, query);
        }
    }
}

/// Hashes the pairs sorted by name. The sort is stable, because the order of repeated names
/// matters.
///
/// An empty pair, as in `a&&b`, is one with an empty name, and counts.
fn update_query(hasher: &mut Sha256, query: &[u8]) {
    let mut pairs: Vec<_> = query.split(|byte| *byte == b'&').map(split_pair).collect();
    pairs.sort_by_key(|(name, _)| *name);

    hasher.update(frame_length(pairs.len()));
    for (name, value) in pairs {
        update_framed(hasher, name);
        match value {
            None => hasher.update([0]),
            Some(value) => {
                hasher.update([1]);
                update_framed(hasher, value);
            }
        }
    }
}

/// Splits name and value. `a` has no value; `a=` has an empty one.
fn split_pair(pair: &[u8]) -> (&[u8], Option<&[u8]>) {
    let mut parts = pair.splitn(2, |byte| *byte == b'=');
    (parts.next().unwrap_or_default(), parts.next())
}

/// Hashes the listed headers with their counts, so that absent and empty headers differ.
fn update_headers(hasher: &mut Sha256, names: &[String], head: &RequestHead<'_>, is_call: bool) {
    let names = names
        .iter()
        .filter(|name| !(is_call && PER_ATTEMPT_HEADERS.contains(&name.as_str())));

    hasher.update(frame_length(names.clone().count()));
    for name in names {
        update_framed(hasher, name.as_bytes());
        hasher.update(frame_length(head.headers.lines(name).count()));
        for line in head.headers.lines(name) {
            let (_, value) = trim_ows(line);
            update_framed(hasher, value);
        }
    }
}

//! Extracts the caller's scope from a request and frames it for hashing.
//!
//! A scope says whose key it is, so that callers never share a record. Its parts are values such as
//! a header or a JWT claim. To frame them is to write each after its length.
//!
//! There is no fallback: a missing part is an error, never a scope that callers share. No error
//! and no `Debug` output holds a part's value. How far a source can be trusted is the operator's
//! choice.

use std::fmt;
use std::rc::Rc;

use sha2::{Digest as _, Sha256};

use crate::config::json::Json;
use crate::config::{CertificateField, Mode, Rule, Scope, ScopePart, metadata_value};
use crate::encoding::framing::{Reader, frame_length, update_framed};
use crate::http::headers::{RequestHead, trim_ows};

/// Longest Authorization value or cookie, in bytes; `max_scope_length` is meant for identifiers,
/// and tokens are longer.
pub const MAX_AUTHORIZATION_LENGTH: usize = 16 * 1024;

/// 2^53, from which a double can't distinguish adjacent integers.
const FIRST_INEXACT: f64 = 9_007_199_254_740_992.0;

/// The initial buffer capacity, in bytes.
const INITIAL_CAPACITY_BYTES: usize = 128;

/// Where the first part begins in a framed scope: after a tag and the number of parts.
const PARTS_AT: usize = 9;

/// Takes the place of a caller's hash under `scope: "shared"`.
pub(crate) const SHARED_CALLER: u64 = 1;

pub(crate) const JWT_AUTHN: &str = "envoy.filters.http.jwt_authn";

/// A request's scope, framed: whether it is shared or the number of parts, then each part's source,
/// name and value.
#[derive(Clone, PartialEq, Eq)]
pub struct ScopeValues {
    framed: Vec<u8>,
    caller: u64,
    kind: ScopeKind,
}

/// How many callers a scope stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[cfg_attr(feature = "serialize", derive(serde::Serialize, serde::Deserialize))]
pub(crate) enum ScopeKind {
    /// One caller among others.
    #[default]
    Caller,
    /// All callers of the rules with `scope: "shared"`, beside those of other rules.
    Shared,
    /// All callers of all rules.
    Everyone,
}

impl ScopeValues {
    /// Returns the prefix-free input of the store key hash. Never log or store these raw values.
    pub(crate) fn framed(&self) -> &[u8] {
        &self.framed
    }

    /// Hashes the framed parts as a store key does, but leaves out the value of each credential.
    /// `scope` is the one that these values were resolved for.
    pub(crate) fn hash_without_credentials(&self, scope: &Scope, hasher: &mut Sha256) {
        let Scope::Parts(parts) = scope else { return };
        hasher.update(frame_length(parts.len()));

        let mut rest = Reader(self.framed.get(PARTS_AT..).unwrap_or_default());
        for part in parts {
            let (source, value) = take_part(&mut rest).unwrap_or_default();
            hasher.update(source);
            if !part.is_credential() {
                update_framed(hasher, value);
            }
        }
    }

    /// A hash of the parts that say who the caller is.
    pub(crate) const fn caller(&self) -> u64 {
        self.caller
    }

    pub(crate) const fn kind(&self) -> ScopeKind {
        self.kind
    }

    /// Notes that no request has another scope: see [`have_one_caller`].
    pub(crate) const fn mark_as_only_one(&mut self) {
        self.kind = ScopeKind::Everyone;
    }

    fn push_piece(&mut self, piece: &[u8]) {
        self.framed.extend_from_slice(&frame_length(piece.len()));
        self.framed.extend_from_slice(piece);
    }
}

impl fmt::Debug for ScopeValues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ScopeValues(..)")
    }
}

/// Why a request has no scope: which part, and the rule it broke.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{part}: {fault}")]
pub struct ScopeError {
    /// The part's source and name, such as `header x-account-id`.
    pub part: String,
    /// The rule that the part broke.
    pub fault: ScopeFault,
}

/// Which rule a part of the scope broke. Indexes count bytes of the value from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ScopeFault {
    /// The request doesn't have the part. The host doesn't tell an absent attribute from an empty
    /// one.
    #[error("missing")]
    Missing,
    /// The value is empty.
    #[error("empty")]
    Empty,
    /// An object, a list, a fraction, or a number too large to be exact.
    #[error("not a string, a boolean or an integer below 2^53")]
    NotAScalar,
    /// The header occurs more than once.
    #[error("more than one line")]
    SeveralLines,
    /// A comma: a list, or lines that Envoy or a proxy joined (RFC 9110 section 5.3).
    #[error("a comma at byte {index}")]
    List {
        /// The comma's offset.
        index: usize,
    },
    #[error("a space at byte {index}")]
    Space { index: usize },
    #[error("a control character at byte {index}")]
    ControlCharacter { index: usize },
    #[error("longer than {max_length} bytes")]
    TooLong { max_length: usize },
    /// Several cookies have the name. Services differ in which one they take.
    #[error("more than one of this name")]
    Repeated,
}

impl ScopeFault {
    /// A name for metrics and logs.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        match self {
            ScopeFault::Missing => "missing",
            ScopeFault::Empty => "empty",
            ScopeFault::NotAScalar => "not_a_scalar",
            ScopeFault::SeveralLines => "several_lines",
            ScopeFault::List { .. } => "list",
            ScopeFault::Space { .. } => "space",
            ScopeFault::ControlCharacter { .. } => "control_character",
            ScopeFault::TooLong { .. } => "too_long",
            ScopeFault::Repeated => "repeated",
        }
    }
}

/// Takes every part of the rule's scope from the request.
///
/// Each part is framed with its source and name, so `x-account-id: alice` is not `sub: alice`.
///
/// # Errors
///
/// Returns the first missing or invalid part.
pub fn resolve_scope(rule: &Rule, head: &RequestHead<'_>) -> Result<ScopeValues, ScopeError> {
    let parts = match &rule.scope {
        Scope::Shared => {
            return Ok(ScopeValues {
                framed: vec![0],
                caller: SHARED_CALLER,
                kind: ScopeKind::Shared,
            });
        }
        Scope::Parts(parts) => parts,
    };

    let mut values = ScopeValues {
        framed: Vec::with_capacity(INITIAL_CAPACITY_BYTES),
        caller: 0,
        kind: ScopeKind::Caller,
    };
    values.framed.push(1);
    values.framed.extend_from_slice(&frame_length(parts.len()));

    let mut caller = Sha256::new();
    for part in parts {
        let start = values.framed.len();
        push_part(&mut values, part, rule.max_scope_length, head).map_err(|fault| ScopeError {
            part: label(part),
            fault,
        })?;

        // The caller's hash decides its share of the quotas. It leaves out what a client could vary
        // to get a new share: the path, the host, and the case, spaces and padding of its token.
        if let Some(token) = credential(part, head) {
            let mut token = token.to_ascii_lowercase();
            token.retain(u8::is_ascii_alphanumeric);
            update_framed(&mut caller, &token);
        } else if !is_request_attribute(part) {
            caller.update(values.framed.get(start..).unwrap_or_default());
        }
    }

    values.caller = caller
        .finalize()
        .first_chunk()
        .map_or(0, |bytes| u64::from_le_bytes(*bytes));
    Ok(values)
}

/// Returns the part's value if it is the `Authorization` header or a cookie, which a client may
/// spell in several ways.
fn credential<'a>(part: &ScopePart, head: &RequestHead<'a>) -> Option<&'a [u8]> {
    match part {
        ScopePart::Authorization => authorization_value(head).ok(),
        ScopePart::Cookie(name) => cookie_value(head, name).ok(),
        ScopePart::Header(_)
        | ScopePart::JwtClaim { .. }
        | ScopePart::PeerCertificate(_)
        | ScopePart::Property(_)
        | ScopePart::Constant(_) => None,
    }
}

/// Whether all requests of the active rules count as one caller's.
pub(crate) fn have_one_caller(rules: &[Rc<Rule>]) -> bool {
    let mut scopes = rules
        .iter()
        .filter(|rule| rule.mode != Mode::Off)
        .map(|rule| &rule.scope);
    let Some(first) = scopes.next() else {
        return true;
    };

    let names_no_caller = match first {
        Scope::Shared => true,
        Scope::Parts(parts) => parts
            .iter()
            .all(|part| matches!(part, ScopePart::Constant(_)) || is_request_attribute(part)),
    };
    names_no_caller && scopes.all(|scope| scope == first)
}

/// Whether the part is an attribute such as the path, which says nothing about the caller.
fn is_request_attribute(part: &ScopePart) -> bool {
    matches!(part, ScopePart::Property(path) if matches!(&**path, [of, _] if of == "request"))
}

/// Returns the part's attribute path, which is empty for other sources.
#[doc(hidden)]
#[must_use]
pub fn attribute_path(part: &ScopePart) -> Vec<&str> {
    match part {
        ScopePart::JwtClaim {
            claim,
            metadata_key,
        } => {
            vec![
                "metadata",
                "filter_metadata",
                JWT_AUTHN,
                metadata_key,
                claim,
            ]
        }
        ScopePart::PeerCertificate(field) => vec!["connection", certificate_property(*field)],
        ScopePart::Property(path) => path.iter().map(String::as_str).collect(),
        ScopePart::Header(_)
        | ScopePart::Authorization
        | ScopePart::Cookie(_)
        | ScopePart::Constant(_) => Vec::new(),
    }
}

/// Reads one part of the scope from the request, and appends its source and its value to `values`.
///
/// The numbers that tag the sources are hashed into store keys, so they must never change.
fn push_part(
    values: &mut ScopeValues,
    part: &ScopePart,
    max_length: usize,
    head: &RequestHead<'_>,
) -> Result<(), ScopeFault> {
    match part {
        ScopePart::Header(name) => {
            push_source(values, 1, &[name]);
            values.push_piece(header_value(head, name, max_length)?);
        }
        ScopePart::Authorization => {
            push_source(values, 2, &[]);
            values.push_piece(authorization_value(head)?);
        }
        ScopePart::JwtClaim {
            claim,
            metadata_key,
        } => {
            push_source(values, 3, &[metadata_key, claim]);
            values.push_piece(&attribute_value(head, part, max_length)?);
        }
        ScopePart::PeerCertificate(field) => {
            push_source(values, 4, &[certificate_property(*field)]);
            values.push_piece(&attribute_value(head, part, max_length)?);
        }
        ScopePart::Property(path) => {
            let names: Vec<_> = path.iter().map(String::as_str).collect();
            push_source(values, 5, &names);
            values.push_piece(&attribute_value(head, part, max_length)?);
        }
        ScopePart::Constant(value) => {
            push_source(values, 6, &[]);
            // Its length was bounded at load: `max_scope_length` limits only request values.
            values.push_piece(check_length(value.as_bytes(), usize::MAX)?);
        }
        ScopePart::Cookie(name) => {
            push_source(values, 7, &[name]);
            values.push_piece(cookie_value(head, name)?);
        }
    }
    Ok(())
}

/// The value of a part that is neither a constant nor a credential.
pub(super) fn part_value(
    part: &ScopePart,
    max_length: usize,
    head: &RequestHead<'_>,
) -> Option<Vec<u8>> {
    match part {
        ScopePart::Header(name) => header_value(head, name, max_length)
            .ok()
            .map(<[u8]>::to_vec),
        ScopePart::JwtClaim { .. } | ScopePart::PeerCertificate(_) | ScopePart::Property(_) => {
            attribute_value(head, part, max_length).ok()
        }
        ScopePart::Authorization | ScopePart::Cookie(_) | ScopePart::Constant(_) => None,
    }
}

/// Appends the tag of a part's source and the names that identify it, such as a header's.
fn push_source(values: &mut ScopeValues, source: u8, names: &[&str]) {
    values.framed.push(source);
    values.framed.extend_from_slice(&frame_length(names.len()));
    for name in names {
        values.push_piece(name.as_bytes());
    }
}

/// Reads what [`push_part`] has appended: the framed source, and the value.
fn take_part<'a>(rest: &mut Reader<'a>) -> Option<(&'a [u8], &'a [u8])> {
    let part = rest.0;
    let _tag = rest.take(1)?;
    for _ in 0..rest.length()? {
        rest.framed()?;
    }

    let source = part.get(..part.len() - rest.0.len())?;
    Some((source, rest.framed()?))
}

/// Returns the value of a header that identifies the caller. It must be one line, without spaces,
/// commas or control characters.
fn header_value<'a>(
    head: &RequestHead<'a>,
    name: &str,
    max_length: usize,
) -> Result<&'a [u8], ScopeFault> {
    let value = check_length(single_line(head, name)?, max_length)?;
    for (index, byte) in value.iter().enumerate() {
        match byte {
            b' ' => return Err(ScopeFault::Space { index }),
            // Envoy joins repeated lines of some headers itself, with a bare comma.
            b',' => return Err(ScopeFault::List { index }),
            0x00..=0x1f | 0x7f => return Err(ScopeFault::ControlCharacter { index }),
            0x21..=0x7e | 0x80..=0xff => {}
        }
    }
    Ok(value)
}

/// Returns the value of `Authorization`, unless it is missing, repeated or malformed.
fn authorization_value<'a>(head: &RequestHead<'a>) -> Result<&'a [u8], ScopeFault> {
    let line = single_line(head, "authorization")?;
    let value = check_length(line, MAX_AUTHORIZATION_LENGTH)?;
    if let Some(index) = value.iter().position(u8::is_ascii_control) {
        return Err(ScopeFault::ControlCharacter { index });
    }

    // Envoy joins repeated Authorization lines with a comma. Credentials of one token can't hold
    // one (RFC 6750 section 2.1, RFC 7617 section 2); those with parameters, such as Digest, do.
    let scheme = value.split(|byte| *byte == b' ').next().unwrap_or_default();
    let is_one_token =
        scheme.eq_ignore_ascii_case(b"bearer") || scheme.eq_ignore_ascii_case(b"basic");
    if is_one_token && let Some(index) = value.iter().position(|byte| *byte == b',') {
        return Err(ScopeFault::List { index });
    }

    Ok(value)
}

/// Returns the unquoted value of the cookie `name`, which must occur once (RFC 6265 section 4.2.1).
/// Over HTTP/2, each cookie may have a line of its own (RFC 9113 section 8.2.3).
pub(crate) fn cookie_value<'a>(head: &RequestHead<'a>, name: &str) -> Result<&'a [u8], ScopeFault> {
    let mut values = head
        .headers
        .lines("cookie")
        .flat_map(|line| line.split(|byte| *byte == b';'))
        .filter_map(|pair| value_of_pair(pair, name));

    let value = values.next().ok_or(ScopeFault::Missing)?;
    if values.next().is_some() {
        return Err(ScopeFault::Repeated);
    }

    check_length(unquoted(value), MAX_AUTHORIZATION_LENGTH)
}

/// Returns the value of a cookie `pair` if it has this name.
fn value_of_pair<'a>(pair: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let (_, pair) = trim_ows(pair);
    let (_, after_name) = trim_ows(pair.strip_prefix(name.as_bytes())?);
    let (_, value) = trim_ows(after_name.strip_prefix(b"=")?);
    Some(value)
}

/// Removes the quotes around a cookie's value. Services do the same, so `""` is no session.
pub(crate) fn unquoted(value: &[u8]) -> &[u8] {
    value
        .strip_prefix(b"\"")
        .and_then(|rest| rest.strip_suffix(b"\""))
        .unwrap_or(value)
}

/// Why `jwt_authn` has not accepted the request's token, if it has
/// `failed_status_in_metadata: idempotency-failure`.
pub(crate) fn token_failure(head: &RequestHead<'_>) -> Option<String> {
    let path = [
        "metadata",
        "filter_metadata",
        JWT_AUTHN,
        "idempotency-failure",
        "message",
    ];
    String::from_utf8(head.attributes.attribute(&path)?)
        .ok()
        .filter(|why| !why.is_empty())
}

/// Returns the trimmed value of a header that must occur exactly once.
fn single_line<'a>(head: &RequestHead<'a>, name: &str) -> Result<&'a [u8], ScopeFault> {
    let mut lines = head.headers.lines(name);
    let line = lines.next().ok_or(ScopeFault::Missing)?;
    if lines.next().is_some() {
        return Err(ScopeFault::SeveralLines);
    }

    let (_, value) = trim_ows(line);
    Ok(value)
}

/// Reads a part from Envoy's attributes, and checks that it is a scalar within `max_length`.
///
/// The value stays as the host serializes it: a string is raw, a number 8 bytes, a boolean one.
fn attribute_value(
    head: &RequestHead<'_>,
    part: &ScopePart,
    max_length: usize,
) -> Result<Vec<u8>, ScopeFault> {
    let path = attribute_path(part);
    let value = head
        .attributes
        .attribute(&path)
        .ok_or(ScopeFault::Missing)?;

    // A certificate field is always a string, and `check_length` rejects an empty value.
    let needs_no_type_check = matches!(part, ScopePart::PeerCertificate(_)) || value.is_empty();
    if !needs_no_type_check && !is_scalar(&value, &path, head) {
        return Err(ScopeFault::NotAScalar);
    }

    check_length(&value, max_length)?;
    Ok(value)
}

/// Whether a value tells callers apart, and is the same in each attempt: a string, a boolean, or an
/// integer that a double holds exactly. The host gives the members of an object in any order.
fn is_scalar(value: &[u8], path: &[&str], head: &RequestHead<'_>) -> bool {
    // Non-strings are binary: 8 bytes for a number, 1 for a boolean, or an object's size table with
    // zero bytes.
    let is_visible = !value.iter().any(u8::is_ascii_control);
    if is_visible && value.len() != 8 {
        return true;
    }

    // Only the full metadata reveals a value's type. Other attributes have fixed types.
    let mut split = path.splitn(2, |name| *name == "filter_metadata");
    let (Some(root), Some(below)) = (split.next(), split.next()) else {
        return matches!(value.len(), 1 | 8);
    };
    let Some(metadata) = head.attributes.attribute(root) else {
        return is_visible;
    };

    match metadata_value(&metadata, below) {
        Some(Json::Text(_) | Json::Bool(_)) => true,
        Some(Json::Float(number)) => number.fract() == 0.0 && number.abs() < FIRST_INEXACT,
        Some(Json::Null | Json::Integer(_) | Json::List(_) | Json::Object(_)) | None => false,
    }
}

/// Returns `value`, unless it is empty or longer than `max_length`.
fn check_length(value: &[u8], max_length: usize) -> Result<&[u8], ScopeFault> {
    if value.is_empty() {
        return Err(ScopeFault::Empty);
    }
    if value.len() > max_length {
        return Err(ScopeFault::TooLong { max_length });
    }
    Ok(value)
}

fn certificate_property(field: CertificateField) -> &'static str {
    match field {
        CertificateField::UriSan => "uri_san_peer_certificate",
        CertificateField::Subject => "subject_peer_certificate",
        CertificateField::Sha256 => "sha256_peer_certificate_digest",
    }
}

/// A part's source and name, such as `header x-account-id`.
#[doc(hidden)]
#[must_use]
pub fn label(part: &ScopePart) -> String {
    match part {
        ScopePart::Header(name) => format!("header {name}"),
        ScopePart::Authorization => "header authorization".to_owned(),
        ScopePart::JwtClaim { claim, .. } => format!("jwt claim {claim}"),
        ScopePart::PeerCertificate(field) => format!("connection.{}", certificate_property(*field)),
        ScopePart::Property(path) => format!("property {}", path.join(".")),
        ScopePart::Constant(_) => "constant".to_owned(),
        ScopePart::Cookie(name) => format!("cookie {name}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::policy::fixture::{self, Request};

    fn header(name: &str) -> ScopePart {
        ScopePart::Header(name.to_owned())
    }

    fn claim(claim: &str) -> ScopePart {
        ScopePart::JwtClaim {
            claim: claim.to_owned(),
            metadata_key: "payload".to_owned(),
        }
    }

    fn property(path: &[&str]) -> ScopePart {
        ScopePart::Property(path.iter().map(|name| (*name).to_owned()).collect())
    }

    fn resolve(parts: &[ScopePart], request: &Request) -> Result<ScopeValues, ScopeError> {
        let mut rule = fixture::rule();
        rule.scope = Scope::Parts(parts.to_vec());
        resolve_scope(&rule, &request.head())
    }

    fn fault(part: ScopePart, request: &Request) -> ScopeFault {
        resolve(&[part], request).unwrap_err().fault
    }

    fn jwt_path(claim: &str) -> [&str; 5] {
        [
            "metadata",
            "filter_metadata",
            "envoy.filters.http.jwt_authn",
            "payload",
            claim,
        ]
    }

    /// One user can belong to several tenants, and must not get one tenant's response in another.
    #[test]
    fn the_same_subject_under_another_tenant_is_another_scope() {
        let parts = [claim("sub"), header("x-org")];
        let request = |org| {
            Request::new()
                .attribute(&jwt_path("sub"), b"alice")
                .line("x-org", org)
        };

        assert_ne!(
            resolve(&parts, &request("1")).unwrap(),
            resolve(&parts, &request("2")).unwrap()
        );
    }

    /// A client may refresh its token before a retry. If that changes the scope, the retry runs
    /// again.
    #[test]
    fn a_claim_survives_a_new_token_and_a_credential_does_not() {
        let request = |token| {
            Request::new()
                .attribute(&jwt_path("sub"), b"alice")
                .line("authorization", token)
        };
        let (old, new) = (request("Bearer old"), request("Bearer new"));

        assert_eq!(
            resolve(&[claim("sub")], &old).unwrap(),
            resolve(&[claim("sub")], &new).unwrap()
        );

        let by_token = [ScopePart::Authorization];
        assert_ne!(
            resolve(&by_token, &old).unwrap(),
            resolve(&by_token, &new).unwrap()
        );
    }

    #[test]
    fn the_same_value_from_another_source_or_name_is_another_scope() {
        let request = Request::new()
            .line("x-account-id", "alice")
            .line("x-user", "alice")
            .line("cookie", "x-user=alice; sub=alice")
            .line("authorization", "alice")
            .attribute(&jwt_path("sub"), b"alice")
            .attribute(&jwt_path("azp"), b"alice")
            .attribute(&["connection", "uri_san_peer_certificate"], b"alice")
            .attribute(&["connection", "subject_peer_certificate"], b"alice")
            .attribute(&["a", "b"], b"alice")
            .attribute(&["ab"], b"alice");

        let sources = [
            vec![header("x-account-id")],
            vec![header("x-user")],
            vec![ScopePart::Authorization],
            vec![claim("sub")],
            vec![claim("azp")],
            vec![ScopePart::Cookie("x-user".to_owned())],
            vec![ScopePart::Cookie("sub".to_owned())],
            vec![ScopePart::PeerCertificate(CertificateField::UriSan)],
            vec![ScopePart::PeerCertificate(CertificateField::Subject)],
            vec![property(&["connection", "uri_san_peer_certificate"])],
            vec![property(&["a", "b"])],
            vec![property(&["ab"])],
            vec![ScopePart::Constant("alice".to_owned())],
            vec![header("x-account-id"), header("x-user")],
            vec![header("x-user"), header("x-account-id")],
        ];

        let mut scopes: Vec<_> = sources
            .iter()
            .map(|parts| resolve(parts, &request).unwrap().framed)
            .collect();
        let mut rule = fixture::rule();
        rule.scope = Scope::Shared;
        scopes.push(resolve_scope(&rule, &request.head()).unwrap().framed);

        // No scope is the beginning of another, so none can be extended into another.
        for (at, one) in scopes.iter().enumerate() {
            let begun: Vec<_> = scopes
                .iter()
                .filter(|other| other.starts_with(one))
                .collect();
            assert_eq!(begun, [one], "number {at} begins another, or is one");
        }
    }

    #[test]
    fn a_missing_part_is_an_error_never_a_shared_scope() {
        for part in [
            header("x-account-id"),
            ScopePart::Authorization,
            claim("sub"),
            ScopePart::PeerCertificate(CertificateField::Sha256),
            property(&["connection", "id"]),
        ] {
            let request = Request::new().line("x-other", "alice");
            assert_eq!(
                fault(part.clone(), &request),
                ScopeFault::Missing,
                "{part:?}"
            );
            let both = [ScopePart::Constant("tenant".to_owned()), part];
            assert_eq!(
                resolve(&both, &request).unwrap_err().fault,
                ScopeFault::Missing
            );
        }
    }

    #[test]
    fn a_cookie_is_found_in_any_line_and_only_once() {
        let scope = |lines: &[&str]| {
            let request = lines
                .iter()
                .fold(Request::new(), |request, line| request.line("cookie", line));
            resolve(&[ScopePart::Cookie("sid".to_owned())], &request).map_err(|error| error.fault)
        };

        let own = scope(&["sid=a=="]);
        assert!(own.is_ok());
        for lines in [
            &["theme=dark; sid=a==;csrf=1"][..],
            &["sid2=b; Sid=b; x=sid=b", " sid = a== "],
            &["sid=\"a==\""],
        ] {
            assert_eq!(scope(lines), own, "{lines:?}");
        }
        assert_ne!(scope(&["sid=A=="]), own);
        assert!(scope(&[&format!("sid={}", "a".repeat(4096))]).is_ok());

        for (lines, fault) in [
            (&["sid=a; sid=b"][..], ScopeFault::Repeated),
            (&["sid=a", "x=1; sid=a"], ScopeFault::Repeated),
            (&["sid=; sid =b"], ScopeFault::Repeated),
            (&["sid="], ScopeFault::Empty),
            (&["sid=\"\""], ScopeFault::Empty),
            (&["sid; xsid=a"], ScopeFault::Missing),
            (&[], ScopeFault::Missing),
        ] {
            assert_eq!(scope(lines), Err(fault), "{lines:?}");
        }
    }

    #[test]
    fn an_empty_part_is_an_error() {
        for value in ["", " ", "\t "] {
            let request = Request::new()
                .line("x-account-id", value)
                .line("authorization", value);
            assert_eq!(fault(header("x-account-id"), &request), ScopeFault::Empty);
            assert_eq!(fault(ScopePart::Authorization, &request), ScopeFault::Empty);
        }

        let request = Request::new().attribute(&jwt_path("sub"), b"");
        assert_eq!(fault(claim("sub"), &request), ScopeFault::Empty);
        assert_eq!(
            fault(ScopePart::Constant(String::new()), &request),
            ScopeFault::Empty
        );
    }

    #[test]
    fn a_header_part_on_two_lines_is_an_error_however_it_arrives() {
        let account = header("x-account-id");
        let two = Request::new()
            .line("x-account-id", "a")
            .line("X-Account-Id", "a");
        assert_eq!(fault(account.clone(), &two), ScopeFault::SeveralLines);

        let joined = Request::new().line("x-account-id", "a,a");
        assert_eq!(
            fault(account.clone(), &joined),
            ScopeFault::List { index: 1 }
        );

        let two = Request::new()
            .line("authorization", "Bearer a")
            .line("authorization", "Bearer b");
        assert_eq!(
            fault(ScopePart::Authorization, &two),
            ScopeFault::SeveralLines
        );

        for joined in ["Bearer a,Bearer b", "basic YQ==,x", "BEARER a, b"] {
            let request = Request::new().line("authorization", joined);
            assert!(
                matches!(
                    fault(ScopePart::Authorization, &request),
                    ScopeFault::List { .. }
                ),
                "{joined}"
            );
        }
    }

    #[test]
    fn spaces_and_controls_are_refused_in_headers_and_allowed_elsewhere() {
        for (value, expected) in [
            ("a b", ScopeFault::Space { index: 1 }),
            ("a\tb", ScopeFault::ControlCharacter { index: 1 }),
            ("\x7f", ScopeFault::ControlCharacter { index: 0 }),
            ("a\0", ScopeFault::ControlCharacter { index: 1 }),
        ] {
            assert_eq!(
                fault(header("x"), &Request::new().line("x", value)),
                expected
            );
        }

        let tab = Request::new().line("authorization", "Bearer\ta");
        assert_eq!(
            fault(ScopePart::Authorization, &tab),
            ScopeFault::ControlCharacter { index: 6 }
        );

        let subject = ScopePart::PeerCertificate(CertificateField::Subject);
        let request = Request::new()
            .line("authorization", "Digest username=\"a\", realm=\"b\"")
            .line("x-latin1", b"J\xfcrgen")
            .attribute(&["connection", "subject_peer_certificate"], b"CN=a b,O=c\n")
            .attribute(&["destination", "port"], &443_u64.to_le_bytes())
            .attribute(&["connection", "mtls"], &[0]);
        let (port, mtls) = (
            property(&["destination", "port"]),
            property(&["connection", "mtls"]),
        );

        for part in [
            ScopePart::Authorization,
            header("x-latin1"),
            subject,
            port,
            mtls,
        ] {
            assert!(
                resolve(std::slice::from_ref(&part), &request).is_ok(),
                "{part:?}"
            );
        }
    }

    #[test]
    fn whitespace_around_a_header_is_no_part_of_the_scope() {
        let plain = resolve(&[header("x")], &Request::new().line("x", "alice")).unwrap();
        assert_eq!(
            resolve(&[header("x")], &Request::new().line("x", " alice\t")).unwrap(),
            plain
        );
    }

    #[test]
    fn lengths_are_bounded() {
        let max_length = fixture::rule().max_scope_length;
        let (fits, long) = ("a".repeat(max_length), "a".repeat(max_length + 1));
        let request = |value: &str| {
            Request::new()
                .line("x", value)
                .attribute(&jwt_path("sub"), value.as_bytes())
        };

        for part in [header("x"), claim("sub")] {
            assert!(resolve(std::slice::from_ref(&part), &request(&fits)).is_ok());
            assert_eq!(
                fault(part, &request(&long)),
                ScopeFault::TooLong { max_length }
            );
        }

        let token = |length| Request::new().line("authorization", "a".repeat(length));
        assert!(
            resolve(
                &[ScopePart::Authorization],
                &token(MAX_AUTHORIZATION_LENGTH)
            )
            .is_ok()
        );
        assert_eq!(
            fault(
                ScopePart::Authorization,
                &token(MAX_AUTHORIZATION_LENGTH + 1)
            ),
            ScopeFault::TooLong {
                max_length: MAX_AUTHORIZATION_LENGTH
            }
        );
    }

    #[test]
    fn errors_and_debug_output_name_the_part_and_not_its_value() {
        let request = Request::new().line("x-account-id", "SECRET SECRET");
        let error = resolve(&[header("x-account-id")], &request).unwrap_err();
        assert_eq!(error.to_string(), "header x-account-id: a space at byte 6");
        assert!(!format!("{error:?}").contains("SECRET"));

        let scope = resolve(&[ScopePart::Constant("SECRET".to_owned())], &request).unwrap();
        assert_eq!(format!("{scope:?}"), "ScopeValues(..)");

        let request = Request::new().attribute(&jwt_path("sub"), "SECRET".repeat(100).as_bytes());
        let error = resolve(&[claim("sub")], &request).unwrap_err();
        assert_eq!(error.to_string(), "jwt claim sub: longer than 255 bytes");
    }
}

//! The `scope` setting, which identifies the caller.

use super::reader::field::{Field, Object};
use super::reader::json::{Json, got};
use super::reader::problem::Problems;
use super::reader::table::{Group, refuse_absent};
use super::reader::text::Text;
use super::reader::value::{
    Items, Members, Setting, Value, ValueKind, description, one_of, read_word,
};
use crate::http::header_names::{HOP_BY_HOP, NEW_EACH_ATTEMPT, REMOVED};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    /// All callers share their keys, by the operator's explicit choice.
    Shared,
    /// All parts together; never empty.
    Parts(Vec<ScopePart>),
}

/// One source of a caller's identity.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScopePart {
    /// A request header that must occur once, by lower-case name.
    Header(String),
    /// The Authorization header.
    Authorization,
    /// A claim of Envoy's jwt_authn *verified* metadata.
    JwtClaim {
        /// The claim's path in the payload (`["sub"]`; a dotted name in the JSON is one element).
        claim: String,
        /// The metadata key that jwt_authn's `payload_in_metadata` names.
        metadata_key: String,
    },
    /// A property of the client's verified certificate.
    PeerCertificate(CertificateField),
    /// Any Envoy attribute.
    Property(Vec<String>),
    /// The same for all callers of this rule.
    Constant(String),
    /// A cookie that must occur once, by its name.
    Cookie(String),
}

impl Scope {
    /// Whether a part is a credential, which may change between a request and its retry.
    #[must_use]
    pub fn has_credential(&self) -> bool {
        matches!(self, Self::Parts(parts) if parts.iter().any(ScopePart::is_credential))
    }
}

impl ScopePart {
    /// Whether its value lets a client act as the caller.
    #[must_use]
    pub fn is_credential(&self) -> bool {
        match self {
            Self::Authorization | Self::Cookie(_) => true,
            Self::Header(name) => is_credential_header(name),
            Self::Property(path) => is_credential_attribute(path),
            Self::JwtClaim { .. } | Self::PeerCertificate(_) | Self::Constant(_) => false,
        }
    }
}

fn is_credential_header(name: &str) -> bool {
    ["authorization", "proxy-authorization", "cookie"]
        .iter()
        .any(|known| known.eq_ignore_ascii_case(name))
}

/// Whether the attribute is a request header with credentials, or contains all request headers.
pub(super) fn is_credential_attribute(path: &[String]) -> bool {
    match path {
        [request] => request == "request",
        [request, headers] => request == "request" && headers == "headers",
        [request, headers, name, ..] => {
            request == "request" && headers == "headers" && is_credential_header(name)
        }
        [] => false,
    }
}

words! {
    /// A field of the client's verified certificate.
    pub enum CertificateField {
        /// The URI in its subject alternative name.
        UriSan = "uri_san",
        /// Its subject.
        Subject = "subject",
        /// Its SHA-256 digest, which changes with every renewal.
        Sha256 = "sha256",
    }
}

const SCOPE_HEADER: Text = Text::Header(&[
    (
        &[&REMOVED],
        "another header: this filter removes it from every request",
    ),
    (
        &[&["authorization"]],
        "a header whose value is one word: write {\"authorization\": true} instead",
    ),
    (
        &[&HOP_BY_HOP, &["content-length"]],
        "a header that says who the caller is",
    ),
]);

pub(super) const ATTRIBUTE_PATH: Items<String> = Items {
    of: Text::Printable(1, 256),
    min: 1,
    max: usize::MAX,
    distinct: false,
    expected: "the path of an Envoy attribute such as [\"connection\", \"requested_server_name\"]",
};

settings! {
    /// One source of a caller's identity.
    SourceSettings {
        /// The value of this request header. It must come on one line, and something in front of
        /// the filter must set or check it; otherwise callers choose their scope.
        header: String [SCOPE_HEADER];
        /// A hash of the `Authorization` header.
        authorization: True;
        /// A hash of this cookie, which must occur once in all `cookie` lines. The case of its name
        /// counts.
        cookie: String [Text::Cookie];
        /// A claim that Envoy's `jwt_authn` filter verified. It must be a string, a boolean or an
        /// integer below 2^53.
        jwt_claim: String [Text::Printable(1, 256)];
        /// Goes with `jwt_claim`: the name that `payload_in_metadata` of the `jwt_authn` filter
        /// gives.
        metadata_key: String [Text::Printable(1, 256)];
        peer_certificate: CertificateField;
        /// An Envoy attribute, by its path, but none that changes with the connection or the
        /// request. It must be a string, a boolean or an integer below 2^53.
        property: Vec<String> [ATTRIBUTE_PATH];
        /// The same text for every caller of the rule.
        constant: String [Text::Printable(1, 256)];
    }
}

/// Attribute prefixes that can differ between retries, each with a reason and an alternative. See
/// Envoy's "Attributes" page.
const UNSTABLE: &[(&[&str], &str, &str)] = &[
    (
        &["source.address", "source.port"],
        "the client's port is new with each connection",
        "{\"header\": \"x-envoy-external-address\"} for the address alone, with use_remote_address: true in Envoy",
    ),
    (
        &["connection.id", "connection_id"],
        "it is new with each connection",
        IDENTITY,
    ),
    (
        &["connection.tls_version", "request.protocol"],
        "it can change with the connection",
        IDENTITY,
    ),
    (
        &["request.id", "request.time", "request.duration"],
        "it is new with each request",
        IDENTITY,
    ),
    (
        &["request.size", "request.total_size"],
        "it says nothing about the caller",
        IDENTITY,
    ),
    (
        &["destination.address"],
        "it differs between Envoys",
        "{\"property\": [\"destination\", \"port\"]} for the port alone",
    ),
    (
        &["response", "upstream"],
        "it is not known before the request is forwarded",
        IDENTITY,
    ),
];

const IDENTITY: &str =
    "{\"jwt_claim\": \"sub\", \"metadata_key\": \"…\"} or {\"peer_certificate\": \"uri_san\"}";

const PARTS: Items<ScopePart> = Items {
    of: (),
    min: 0,
    max: usize::MAX,
    distinct: true,
    expected: "\"shared\" or a list of sources such as [{\"header\": \"x-account-id\"}]",
};

const SOURCES: &str = "exactly one of: header, authorization, cookie, jwt_claim, peer_certificate, property, constant";

impl Value for Scope {
    type Allowed = ();

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        if json.text() == Some("shared") {
            return Some(Self::Shared);
        }
        if matches!(json, Json::List(items) if items.is_empty()) {
            let reason = "without a source all callers would share their keys";
            problems.refuse(path, format!("{}: {reason}", got(json, PARTS.expected)));
            return None;
        }

        Vec::<ScopePart>::read(json, &PARTS, path, problems).map(Self::Parts)
    }

    fn expected((): &()) -> String {
        PARTS.expected.to_owned()
    }

    fn kind((): &()) -> ValueKind {
        let shared = ValueKind::Words(vec![("shared", "")]);
        ValueKind::Either(
            Box::new(shared),
            Box::new(Vec::<ScopePart>::kind(&Items { min: 1, ..PARTS })),
        )
    }
}

impl Value for ScopePart {
    type Allowed = ();

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        let mut object = Object::begin(json, path, &Self::expected(&()), problems)?;
        let source = SourceSettings::read_from(&mut object, problems);
        let given = object.refuse_unknown(problems);

        check_one_source(given, path, problems);
        check_metadata_key(&source, path, problems);
        if let Some((names, at)) = source.property.given() {
            refuse_unstable(&names.join("."), at, problems);
        }

        let claim = || {
            Some(Self::JwtClaim {
                claim: source.jwt_claim.value()?,
                metadata_key: source.metadata_key.value()?,
            })
        };

        let header = source.header.value().map(Self::Header);
        header
            .or_else(|| source.authorization.get().map(|_| Self::Authorization))
            .or_else(|| source.cookie.value().map(Self::Cookie))
            .or_else(claim)
            .or_else(|| source.peer_certificate.value().map(Self::PeerCertificate))
            .or_else(|| source.property.value().map(Self::Property))
            .or_else(|| source.constant.value().map(Self::Constant))
    }

    fn expected((): &()) -> String {
        "an object with one source, such as {\"header\": \"x-account-id\"}".to_owned()
    }

    fn kind((): &()) -> ValueKind {
        ValueKind::Object(
            SourceSettings::settings(),
            Members::OneOrPair("jwt_claim", "metadata_key"),
        )
    }
}

/// Refuses a part of the scope with no source, or with several. `given` has the names of its
/// fields.
fn check_one_source(mut given: Vec<&str>, path: &str, problems: &mut Problems) {
    given.retain(|name| *name != "metadata_key");

    match given.as_slice() {
        [] => problems.refuse(path, format!("got no source, expected {SOURCES}")),
        [_] => {}
        several => {
            let names = several.join(" and ");
            problems.refuse(
                path,
                format!("got {names}, expected {SOURCES}: list them as separate parts"),
            );
        }
    }
}

/// Refuses `jwt_claim` without `metadata_key`, and the reverse.
fn check_metadata_key(source: &SourceSettings, path: &str, problems: &mut Problems) {
    let has_claim = !source.jwt_claim.is_absent();
    let has_key = !source.metadata_key.is_absent();

    if has_claim && !has_key {
        problems.refuse_missing(
            &format!("{path}.metadata_key"),
            "missing, expected the name that payload_in_metadata of the jwt_authn filter gives",
        );
    } else if has_key && !has_claim {
        problems.refuse(&format!("{path}.metadata_key"), "only goes with jwt_claim");
    }
}

/// Refuses an attribute that can differ between a request and its retry.
fn refuse_unstable(attribute: &str, path: &str, problems: &mut Problems) {
    if let Some((why, instead)) = instability(attribute) {
        problems.refuse(
            path,
            format!("got {attribute}, expected {instead}: {why}, and a retry would run again"),
        );
    }
}

/// Why an attribute can differ between retries, and what to use in its place.
fn instability(attribute: &str) -> Option<(&'static str, &'static str)> {
    let header = attribute
        .strip_prefix("request.headers.")
        .unwrap_or_default();
    if NEW_EACH_ATTEMPT
        .iter()
        .any(|name| name.eq_ignore_ascii_case(header))
    {
        return Some(("it is new with each request", IDENTITY));
    }

    let covers_attribute = |prefix: &&str| {
        attribute
            .strip_prefix(*prefix)
            .is_some_and(|below| below.is_empty() || below.starts_with('.'))
    };
    let (_, why, instead) = UNSTABLE
        .iter()
        .find(|(prefixes, ..)| prefixes.iter().any(covers_attribute))?;
    Some((why, instead))
}

/// `true`, and nothing else.
#[derive(Debug, Clone)]
pub(super) struct True;

impl Value for True {
    type Allowed = ();

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        if *json == Json::Bool(true) {
            return Some(Self);
        }
        problems.refuse(path, got(json, "true"));
        None
    }

    fn expected((): &()) -> String {
        "true".to_owned()
    }

    fn kind((): &()) -> ValueKind {
        ValueKind::True
    }
}

//! How the covering rule reads the request: its key, its scope and what the fingerprint covers.

use std::rc::Rc;

use envoy_templates::starter::label_name;
use idempotency::config::{
    AuthorityPart, BodyPart, Config, Execution, KeySyntax, LabelWord, Mode, Rule, Scope, ScopePart,
    shown,
};
use idempotency::request::fingerprint::FingerprintHasher;
use idempotency::request::grpc::{is_call, unary_message};
use idempotency::request::key::parse_key;
use idempotency::request::key_sources::{places, read_key};
use idempotency::request::payload::{BodyFormat, CanonicalizeError, Selection};
use idempotency::request::scope::resolve_scope;
use serde::Serialize;

use crate::request::Request;

/// How the covering rule reads the request.
#[derive(Serialize)]
pub struct Covered {
    pub rule: String,
    pub mode: &'static str,
    pub key: Key,
    pub scope: Option<Vec<Part>>,
    pub scope_error: Option<String>,
    /// The parts of the request that the fingerprint covers.
    pub fingerprint_parts: Vec<String>,
    /// The canonical form of the body, and the values that `include` or `exclude` selects.
    pub body: Vec<Part>,
    pub terms: Terms,
}

#[derive(Serialize)]
pub struct Key {
    pub header: String,
    pub value: Option<String>,
    pub error: Option<String>,
    #[serde(skip)]
    pub syntax: &'static str,
}

#[derive(Serialize)]
pub struct Part {
    pub source: String,
    pub value: String,
}

#[derive(Serialize)]
pub struct Terms {
    pub execution: String,
    pub lock_ttl: String,
    pub record_ttl: String,
    pub failed_ttl: String,
    /// The response headers that win over the status.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub service_headers: Vec<String>,
    /// The names of what an open record stores.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub labels: Vec<String>,
}

impl Covered {
    pub fn new(config: &Config, rule: &Rc<Rule>, request: &Request) -> Self {
        let scope = scope(rule, request);
        let body = if is_call(rule, &request.headers) {
            compared_message(rule, request)
        } else {
            compared_body(rule, request)
        };

        Self {
            rule: rule.name.clone(),
            mode: match rule.mode {
                Mode::Enforce => "enforce",
                Mode::Shadow => "shadow",
                Mode::Off => "off",
            },
            key: Key::new(rule, request),
            scope_error: scope.as_ref().err().cloned(),
            scope: scope.ok(),
            fingerprint_parts: fingerprint_parts(rule, request),
            body,
            terms: Terms::new(config, rule),
        }
    }
}

impl Key {
    /// Reads the request's key as the rule does, and notes where it is and which syntax it has.
    fn new(rule: &Rule, request: &Request) -> Self {
        let lines: Vec<&[u8]> = request.headers.lines(&rule.header).collect();
        let is_in_header = rule.key_from.is_empty();
        let key = if is_in_header {
            parse_key(lines.iter().copied(), &rule.key)
        } else {
            read_key(rule, &request.head(), &request.body)
        };

        let is_quoted = lines
            .first()
            .is_some_and(|line| line.trim_ascii_start().starts_with(b"\""));
        let syntax = match rule.key.syntax {
            _ if !is_in_header => "the value as it is",
            _ if is_quoted => "an RFC 9651 String",
            KeySyntax::Lenient => "a bare token, the same key as the String",
            KeySyntax::Strict => "not an RFC 9651 String, which the rule asks for",
        };

        Self {
            header: if is_in_header {
                rule.header.clone()
            } else {
                places(rule)
            },
            error: key.as_ref().err().map(ToString::to_string),
            value: key.ok().flatten().map(|key| text(key.as_bytes())),
            syntax,
        }
    }
}

impl Part {
    fn new(source: impl Into<String>, value: impl Into<String>) -> Self {
        Self {
            source: source.into(),
            value: value.into(),
        }
    }
}

impl Terms {
    fn new(config: &Config, rule: &Rule) -> Self {
        let execution = match rule.execution {
            Execution::Inline => "inline".to_owned(),
            Execution::Detached { timeout } => {
                let kind = if rule.is_direct {
                    "detached_direct, to the route's cluster"
                } else {
                    "detached"
                };
                format!(
                    "{kind}, for at most {}{}",
                    shown(timeout),
                    respond_timeout_remark(rule)
                )
            }
        };

        Self {
            execution,
            lock_ttl: shown(rule.lock_ttl),
            record_ttl: shown(rule.record_ttl),
            failed_ttl: shown(rule.failed_ttl),
            service_headers: service_headers(rule),
            labels: if config.redis().is_some() {
                labels(rule)
            } else {
                Vec::new()
            },
        }
    }
}

/// Returns the remark on `respond_timeout` that is printed after an execution's time limit. It is
/// empty if the rule has no such timeout.
pub fn respond_timeout_remark(rule: &Rule) -> String {
    match rule.respond_timeout {
        Some(limit) => format!(
            " (after {} the client is told to retry, and it goes on)",
            shown(limit)
        ),
        None => String::new(),
    }
}

/// Lists the names of the labels that the rule stores. A caller that is a credential is not stored.
fn labels(rule: &Rule) -> Vec<String> {
    let is_secret =
        matches!(&rule.scope, Scope::Parts(parts) if parts.iter().any(ScopePart::is_credential));
    let words = rule
        .labels
        .words
        .iter()
        .filter(|word| **word != LabelWord::Caller || !is_secret);
    let values = rule.labels.values.iter().map(|value| value.name.clone());
    words
        .map(|word| label_name(*word).to_owned())
        .chain(values)
        .collect()
}

/// Describes the response headers with which the service can override the outcome.
fn service_headers(rule: &Rule) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(control) = &rule.control {
        lines.push(format!(
            "the service can decide about the record with {}",
            control.header
        ));
    }
    if let Some(marker) = &rule.not_processed {
        lines.push(format!(
            "the service can say \"not processed\" with {}: {}",
            marker.header, marker.value
        ));
    }
    lines
}

/// Lists the fingerprint's inputs, showing only the size of the body.
fn fingerprint_parts(rule: &Rule, request: &Request) -> Vec<String> {
    let head = request.head();
    let mut parts = vec![text(head.method())];
    match rule.fingerprint.authority {
        AuthorityPart::Whole => parts.push(text(&head.authority().normalized())),
        AuthorityPart::Host => parts.push(text(&head.authority().host.to_ascii_lowercase())),
        AuthorityPart::Ignored => {}
    }
    parts.push(text(head.path_and_query()));

    for name in &rule.fingerprint.headers {
        let value = request
            .headers
            .first(name)
            .map_or_else(|| "absent".to_owned(), text);
        parts.push(format!("{name}: {value}"));
    }

    parts.push(match rule.fingerprint.body {
        BodyPart::Ignored => "no body".to_owned(),
        BodyPart::Bytes => format!("a body of {} bytes", request.body.len()),
        BodyPart::Value(_) => "the body's value".to_owned(),
    });
    parts
}

/// Describes a gRPC call's message: its size and, if the rule compares by value, how it is
/// compared.
fn compared_message(rule: &Rc<Rule>, request: &Request) -> Vec<Part> {
    let Ok(message) = unary_message(&request.body) else {
        return Vec::new();
    };

    let compression = if message.is_compressed {
        ", compressed"
    } else {
        ""
    };
    let mut parts = vec![Part::new(
        "gRPC message",
        format!("{} bytes{compression}", message.bytes.len()),
    )];

    if matches!(rule.fingerprint.body, BodyPart::Value(_)) {
        let mut hasher = FingerprintHasher::start(rule, &request.head());
        hasher.update_body(&request.body);
        parts.push(match hasher.finish().unfit {
            Some(unfit) => Part::new("compared byte by byte", unfit.as_str()),
            None => Part::new("compared as", "protobuf, whatever the order of its maps"),
        });
    }
    parts
}

/// Describes how a body is compared by value: its canonical form and the value at each selected
/// pointer, or why it has no such form. Empty if there is no body to compare by value.
fn compared_body(rule: &Rule, request: &Request) -> Vec<Part> {
    let BodyPart::Value(selection) = &rule.fingerprint.body else {
        return Vec::new();
    };
    if request.body.is_empty() {
        return Vec::new();
    }

    let compared = match canonical_form(request, selection) {
        Ok(form) if !form.is_empty() => Part::new("compared as", form),
        result => {
            let error = result.err().unwrap_or(CanonicalizeError::NothingSelected);
            return vec![Part::new("compared byte by byte", error.as_str())];
        }
    };

    let (pointers, verb) = match selection {
        Selection::All => return vec![compared],
        Selection::Only(pointers) => (pointers, "counts"),
        Selection::AllBut(pointers) => (pointers, "is left out"),
    };
    let mut parts = vec![compared];
    for pointer in pointers {
        let selection = Selection::Only(vec![pointer.clone()]);
        let form = canonical_form(request, &selection).unwrap_or_default();
        let value = if form.is_empty() { "absent" } else { &form };
        parts.push(Part::new(format!("{} {verb}", pointer.as_str()), value));
    }
    parts
}

fn canonical_form(request: &Request, selection: &Selection) -> Result<String, CanonicalizeError> {
    let mut form = Vec::new();
    BodyFormat::from_headers(&request.headers)
        .read(&request.body, selection, &[])?
        .write(&mut |piece| form.extend_from_slice(piece));
    Ok(text(&form))
}

/// Resolves the request's scope, and describes its parts. Credentials are not shown.
fn scope(rule: &Rule, request: &Request) -> Result<Vec<Part>, String> {
    resolve_scope(rule, &request.head()).map_err(|error| error.to_string())?;

    let Scope::Parts(parts) = &rule.scope else {
        return Ok(vec![Part::new("shared", "by all callers")]);
    };
    Ok(parts.iter().map(|part| scope_part(part, request)).collect())
}

fn scope_part(part: &ScopePart, request: &Request) -> Part {
    let head = request.head();
    match part {
        ScopePart::Header(name) => {
            let value = head.headers.first(name).unwrap_or_default();
            Part::new(format!("header {name}"), text(value))
        }
        ScopePart::Authorization => {
            let length = head.headers.first("authorization").map_or(0, <[u8]>::len);
            Part::new("authorization", format!("({length} bytes, hashed)"))
        }
        ScopePart::Cookie(name) => Part::new(format!("cookie {name}"), "(hashed)"),
        ScopePart::JwtClaim { claim, .. } => {
            let value = head
                .attributes
                .attribute(&["metadata", claim])
                .unwrap_or_default();
            Part::new(format!("jwt_claim {claim}"), text(&value))
        }
        ScopePart::PeerCertificate(field) => Part::new("peer_certificate", format!("{field:?}")),
        ScopePart::Property(path) => {
            let names: Vec<&str> = path.iter().map(String::as_str).collect();
            let value = head.attributes.attribute(&names).unwrap_or_default();
            Part::new(format!("property {}", path.join("/")), text(&value))
        }
        ScopePart::Constant(value) => Part::new("constant", value),
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

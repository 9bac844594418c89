//! The command line that `run` suggests for a first try: a request that a rule covers, with its key
//! where the rule reads it.

use std::net::SocketAddr;
use std::time::UNIX_EPOCH;

use idempotency::config::{
    KeyFormat, KeyPart, KeySource, KeySyntax, MarkKeys, Rule, Scope, ScopePart,
};
use serde_json::{Value, json};

/// The parts of a request that carry its key and its caller.
#[derive(Default)]
struct Sample {
    headers: Vec<String>,
    query: Vec<String>,
    form: Vec<String>,
    /// JSON; null for none.
    body: Value,
    /// The message of a gRPC call, as JSON; null for none.
    message: Value,
}

/// Builds a `curl` command for a request that the rule covers. Returns `None` for a rule of gRPC
/// calls, and if a client can't choose the key.
pub fn curl(rule: &Rule, address: SocketAddr, is_tls: bool) -> Option<String> {
    if rule.grpc_calls.is_some() {
        return None;
    }
    let Sample {
        mut headers,
        query,
        form,
        body,
        ..
    } = Sample::all(rule).next()?;

    let methods = &rule.matcher.methods;
    let method = methods
        .iter()
        .find(|method| *method == "POST")
        .or(methods.first())?;
    let mark = if query.is_empty() { "" } else { "?" };
    let url = format!(
        "{}://{address}/{}{mark}{}",
        scheme(is_tls),
        path(rule),
        query.join("&")
    );
    let body = (!body.is_null()).then(|| body.to_string());
    if body.is_some() {
        headers.push("Content-Type: application/json".to_owned());
    }

    let mut words = vec!["curl", "-i", "-X", method, &url];
    // The URL has an IP address, which the certificate's host name would not match.
    if is_tls {
        words.push("--insecure");
    }
    words.extend(headers.iter().flat_map(|header| ["-H", header]));
    words.extend(body.iter().chain(&form).flat_map(|body| ["-d", body]));
    shlex::try_join(words).ok()
}

/// Builds a `grpcurl` command for a call that the rule covers, if it protects gRPC. Words in
/// capitals stand for what only the service's descriptor knows.
pub fn grpcurl(rule: &Rule, address: SocketAddr, is_tls: bool) -> Option<String> {
    let protects_grpc = rule.grpc_calls.is_some();
    if !protects_grpc {
        return None;
    }
    let Sample {
        headers, message, ..
    } = Sample::all(rule).find(|sample| {
        sample.query.is_empty() && sample.form.is_empty() && sample.body.is_null()
    })?;

    let message = if message.is_null() {
        "{}".to_owned()
    } else {
        message.to_string()
    };
    let method = match path(rule).split_once('/') {
        Some((service, "")) => format!("{service}/METHOD"),
        Some((service, method)) => format!("{service}/{method}"),
        None => "PACKAGE.SERVICE/METHOD".to_owned(),
    };

    let address = address.to_string();
    let mut words = vec![
        "grpcurl",
        if is_tls { "-insecure" } else { "-plaintext" },
        "-v",
    ];
    words.extend(headers.iter().flat_map(|header| ["-H", header]));
    words.extend(["-d", &message, &address, &method]);
    shlex::try_join(words).ok()
}

pub const fn scheme(is_tls: bool) -> &'static str {
    if is_tls { "https" } else { "http" }
}

impl Sample {
    /// Builds a sample for each source of the key that a client can fill.
    fn all(rule: &Rule) -> impl Iterator<Item = Self> {
        let mut sources = rule.key_from.to_vec();
        if sources.is_empty() {
            sources.push(KeySource(vec![KeyPart::Header(rule.header.clone())]));
        }
        sources
            .into_iter()
            .filter_map(|source| Self::new(rule, &source))
    }

    /// Puts an example key into each part of this source, and adds the headers for the scope.
    /// Returns `None` if a client can't fill a part.
    fn new(rule: &Rule, KeySource(parts): &KeySource) -> Option<Self> {
        let key = example_key(rule);
        let quote = if rule.key.syntax == KeySyntax::Strict {
            "\""
        } else {
            ""
        };

        let mut sample = Self::default();
        for part in parts {
            match part {
                KeyPart::Header(name) => {
                    let name = if name == "idempotency-key" {
                        "Idempotency-Key"
                    } else {
                        name
                    };
                    sample.headers.push(format!("{name}: {quote}{key}{quote}"));
                }
                KeyPart::Query(name) => sample.query.push(format!("{name}={key}")),
                KeyPart::Body(pointer) => match pointer.form_field() {
                    Some(name) => sample.form.push(format!("{name}={key}")),
                    None => *member_or_insert(&mut sample.body, pointer.as_str())? = json!(key),
                },
                KeyPart::Protobuf(number) => {
                    *member_or_insert(&mut sample.message, &format!("/NAME_OF_FIELD_{number}"))? =
                        json!(key);
                }
                KeyPart::Property(_) => return None,
            }
        }

        if let Scope::Parts(parts) = &rule.scope {
            sample
                .headers
                .extend(parts.iter().filter_map(caller_header));
        }
        Some(sample)
    }
}

/// Returns the value at a JSON pointer, creating it and the objects above it as needed. Returns
/// `None` if a value on the way is no object.
fn member_or_insert<'v>(top: &'v mut Value, pointer: &str) -> Option<&'v mut Value> {
    let mut value = top;
    for token in pointer.split('/').skip(1) {
        if value.is_null() {
            *value = json!({});
        }
        let name = token.replace("~1", "/").replace("~0", "~");
        value = value.as_object_mut()?.entry(name).or_insert(Value::Null);
    }
    Some(value)
}

/// The header line that gives a part of the scope, if a client sends one.
fn caller_header(part: &ScopePart) -> Option<String> {
    match part {
        ScopePart::Header(name) => Some(format!("{name}: alice")),
        ScopePart::Cookie(name) => Some(format!("Cookie: {name}=SESSION")),
        ScopePart::Authorization | ScopePart::JwtClaim { .. } => {
            Some("Authorization: Bearer TOKEN".to_owned())
        }
        ScopePart::PeerCertificate(_) | ScopePart::Property(_) | ScopePart::Constant(_) => None,
    }
}

/// The fixed beginning of the paths that the rule matches, without its first slash.
fn path(rule: &Rule) -> &str {
    rule.matcher.path.beginning().trim_start_matches('/')
}

/// Where only random keys are marked, the example is one.
fn example_key(rule: &Rule) -> String {
    match rule.key.format {
        KeyFormat::Any if rule.mark_keys != MarkKeys::Random => "order-1".to_owned(),
        KeyFormat::Any | KeyFormat::Uuid => "8e03978e-40d5-43e8-bc93-6894a57f9324".to_owned(),
        KeyFormat::Uuid7 => {
            let millis = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
            format!(
                "{:08x}-{:04x}-73e8-bc93-6894a57f9324",
                millis >> 16,
                millis & 0xffff
            )
        }
    }
}

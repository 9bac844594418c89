//! The command line that `run` suggests for a first try: a request that a rule covers, with its key where the rule reads it.

use std::net::SocketAddr;

use idempotency::config::{KeyFormat, KeyPart, KeySource, KeySyntax, Rule, Scope, ScopePart};
use serde_json::{Value, json};

/// The parts of a request that carry its key and its caller.
#[derive(Default)]
struct Sample {
    headers: Vec<String>,
    query: Vec<String>,
    form: Vec<String>,
    /// JSON; null for none.
    body: Value,
    /// The same for the message of a gRPC call.
    message: Value,
}

/// `None` for a rule of gRPC calls, and if a client can't choose the key.
pub fn curl(rule: &Rule, address: SocketAddr, is_tls: bool) -> Option<String> {
    let Sample {
        mut headers,
        query,
        form,
        body,
        ..
    } = Sample::all(rule).find(|_| rule.grpc_calls.is_none())?;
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
    headers.extend(
        body.as_ref()
            .map(|_| "Content-Type: application/json".to_owned()),
    );
    let mut words = vec!["curl", "-i", "-X", method, &url];
    // The certificate has a name, and the line has an address.
    words.extend(is_tls.then_some("--insecure"));
    words.extend(headers.iter().flat_map(|header| ["-H", header]));
    words.extend(body.iter().chain(&form).flat_map(|body| ["-d", body]));
    shlex::try_join(words).ok()
}

/// For a rule of gRPC calls. Words in capitals stand for what only the service's descriptor knows.
pub fn grpcurl(rule: &Rule, address: SocketAddr, is_tls: bool) -> Option<String> {
    let fits = |it: &Sample| {
        rule.grpc_calls.is_some() && it.query.is_empty() && it.form.is_empty() && it.body.is_null()
    };
    let Sample {
        headers, message, ..
    } = Sample::all(rule).find(fits)?;
    let message = if message.is_null() {
        json!({})
    } else {
        message
    }
    .to_string();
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
    /// One for each source of the key that a client can fill.
    fn all(rule: &Rule) -> impl Iterator<Item = Self> {
        let usual = rule
            .key_from
            .is_empty()
            .then(|| KeySource(vec![KeyPart::Header(rule.header.clone())]));
        rule.key_from
            .iter()
            .cloned()
            .chain(usual)
            .filter_map(|source| Self::new(rule, &source))
    }

    fn new(rule: &Rule, KeySource(parts): &KeySource) -> Option<Self> {
        let is_uuid = rule.key.format == KeyFormat::Uuid;
        let key = if is_uuid {
            "8e03978e-40d5-43e8-bc93-6894a57f9324"
        } else {
            "order-1"
        };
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
                    None => *member(&mut sample.body, pointer.as_str())? = json!(key),
                },
                KeyPart::Protobuf(number) => {
                    *member(&mut sample.message, &format!("/NAME_OF_FIELD_{number}"))? = json!(key);
                }
                KeyPart::Property(_) => return None,
            }
        }
        let callers = if let Scope::Parts(parts) = &rule.scope {
            parts.as_slice()
        } else {
            &[]
        };
        for part in callers {
            if let ScopePart::Header(name) = part {
                sample.headers.push(format!("{name}: alice"));
            } else if let ScopePart::Cookie(name) = part {
                sample.headers.push(format!("Cookie: {name}=SESSION"));
            } else if matches!(part, ScopePart::Authorization | ScopePart::JwtClaim { .. }) {
                sample
                    .headers
                    .push("Authorization: Bearer TOKEN".to_owned());
            }
        }
        Some(sample)
    }
}

/// The place of a JSON pointer, with the objects above it added.
fn member<'v>(top: &'v mut Value, pointer: &str) -> Option<&'v mut Value> {
    pointer.split('/').skip(1).try_fold(top, |parent, name| {
        if parent.is_null() {
            *parent = json!({});
        }
        Some(
            parent
                .as_object_mut()?
                .entry(name.replace("~1", "/").replace("~0", "~"))
                .or_insert(Value::Null),
        )
    })
}

fn path(rule: &Rule) -> &str {
    rule.matcher.path.beginning().trim_start_matches('/')
}

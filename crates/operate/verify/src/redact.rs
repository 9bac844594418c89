//! Requests and responses as they may be shown.
//!
//! No name tells for sure whether a value is a credential, so only values that are known to be
//! harmless are shown.

use std::cmp::Reverse;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use percent_encoding::percent_decode_str;
use reqwest::header::HeaderValue;
use serde::Serialize;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::evidence::Distinct;
use crate::exchange::{Exchange, Response};
use crate::fields::{self, PROBE, Syntax};
use crate::request::Request;

const HIDDEN: &str = "***";
const HARMLESS: [&str; 14] = [
    "accept",
    "accept-encoding",
    "content-type",
    "content-language",
    "host",
    "user-agent",
    "server",
    "retry-after",
    "etag",
    "last-modified",
    "x-idempotency-refusal",
    "idempotency-protection",
    "te",
    idempotency::http::grpc::STATUS,
];
/// If the name of `--distinct` has one of these words, only a digest of its value is shown.
const SENSITIVE: [&str; 9] = [
    "secret",
    "token",
    "pass",
    "key",
    "auth",
    "cookie",
    "session",
    "signature",
    "card",
];
/// Shorter texts occur everywhere by chance.
const MIN_SECRET_BYTES: usize = 3;
const MAX_SHOWN_CHARS: usize = 240;

#[derive(Serialize)]
pub struct ShownRequest {
    pub method: String,
    pub url: String,
    pub headers: Vec<(String, String)>,
    pub body: String,
}

impl ShownRequest {
    pub fn lines(&self) -> Vec<String> {
        let mut lines = vec![format!("> {} {}", self.method, self.url)];
        lines.extend(
            self.headers
                .iter()
                .map(|(name, value)| format!("> {name}: {value}")),
        );
        lines.push(format!("> ({})", self.body));
        lines
    }
}

#[derive(Serialize)]
pub struct ShownResponse {
    pub version: String,
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: String,
    pub distinct: Option<String>,
}

#[derive(Serialize)]
pub struct ShownExchange {
    pub label: &'static str,
    pub request: ShownRequest,
    pub response: Option<ShownResponse>,
    pub error: Option<String>,
}

pub struct Redactor {
    /// The values of the requests, which are hidden if a server echoes them. The longest come
    /// first.
    secrets: Vec<String>,
    /// A request has a body whose values are unknown, so they could not be found in an error.
    has_opaque_body: bool,
    markers: Vec<String>,
    distinct: Option<Distinct>,
}

impl Redactor {
    pub fn new<'a>(
        requests: impl Iterator<Item = &'a Request>,
        markers: &[String],
        distinct: Option<&Distinct>,
    ) -> Self {
        let requests: Vec<_> = requests.collect();
        let has_opaque_body = requests
            .iter()
            .any(|request| body_values(request).is_none());

        let mut secrets: Vec<_> = requests.into_iter().flat_map(find_secrets).collect();
        secrets.retain(|secret| secret.len() >= MIN_SECRET_BYTES);
        secrets
            .sort_by(|left, right| (Reverse(left.len()), left).cmp(&(Reverse(right.len()), right)));
        secrets.dedup();

        Self {
            secrets,
            has_opaque_body,
            markers: markers.to_vec(),
            distinct: distinct.cloned(),
        }
    }

    /// Makes text from a server safe to show: hides secrets, replaces control characters, and
    /// shortens it.
    fn sanitize(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for secret in &self.secrets {
            text = text.replace(secret, HIDDEN);
        }

        shorten(&text.replace(char::is_control, " "), MAX_SHOWN_CHARS)
    }

    pub fn exchange(&self, exchange: &Exchange) -> ShownExchange {
        ShownExchange {
            label: exchange.step.label,
            request: request(&exchange.step.request),
            response: exchange
                .response
                .as_ref()
                .ok()
                .map(|response| self.response(response)),
            error: exchange
                .response
                .as_ref()
                .err()
                .map(|error| self.sanitize(&error.to_string())),
        }
    }

    /// Redacts a response. Only the body of an error is shown as text, and any other as a digest.
    fn response(&self, response: &Response) -> ShownResponse {
        let fields = response.headers.iter().chain(&response.trailers);
        let headers = fields.filter_map(|(name, value)| self.response_header(name.as_str(), value));

        // A result may hold new credentials, such as a client secret.
        let is_error = response.status.as_u16() >= 400 && !response.body.is_empty();
        let body = if is_error && !self.has_opaque_body {
            self.sanitize(&String::from_utf8_lossy(&response.body))
        } else {
            digest(&response.body)
        };

        ShownResponse {
            version: format!("{:?}", response.version),
            status: response.status.as_u16(),
            headers: headers.collect(),
            body,
            distinct: self.distinct_value(response),
        }
    }

    /// The name and the value of a header, if it may be shown.
    fn response_header(&self, name: &str, value: &HeaderValue) -> Option<(String, String)> {
        let value = header_text(value);

        let shown = if name.ends_with("location") {
            let without_query = value.split(['?', '#']).next();
            without_query
                .filter(|url| !url.contains('@'))
                .unwrap_or(HIDDEN)
        } else if HARMLESS.contains(&name) || self.markers.iter().any(|marker| marker == name) {
            &value
        } else {
            return None;
        };

        Some((name.to_owned(), self.sanitize(shown)))
    }

    /// The name of `--distinct`, with its value or the digest of that.
    fn distinct_value(&self, response: &Response) -> Option<String> {
        let distinct = self.distinct.as_ref()?;
        let value = distinct.value_in(response)?;

        let is_hidden = is_sensitive(distinct.name()) || value.starts_with(['{', '[']);
        let shown = if is_hidden {
            digest(value.as_bytes())
        } else {
            self.sanitize(&value)
        };
        Some(format!("{} = {shown}", distinct.name()))
    }
}

/// Redacts a request: hides all values but the harmless ones, and shows only the size of the body.
/// The keys are shown: they were made for this run, and find its executions in the service.
pub fn request(request: &Request) -> ShownRequest {
    let shown = |value: &str, is_harmless: bool| {
        if is_harmless || request.key.as_deref() == Some(value) {
            shorten(value, 80)
        } else {
            HIDDEN.to_owned()
        }
    };

    let mut url = format!(
        "{}{}",
        request.url.origin().ascii_serialization(),
        request.url.path()
    );
    if let Some(query) = request.url.query() {
        for (index, pair) in query.split('&').enumerate() {
            url.push(if index == 0 { '?' } else { '&' });
            match pair.split_once('=') {
                Some((name, value)) => url += &format!("{name}={}", shown(value, name == PROBE)),
                None => url += HIDDEN,
            }
        }
    }

    let headers = request.headers.iter().map(|(name, value)| {
        (
            name.to_string(),
            shown(&header_text(value), HARMLESS.contains(&name.as_str())),
        )
    });

    // No digest: one of a short body would give away a password in it.
    let body = format!("{} bytes", request.body.len());
    ShownRequest {
        method: request.method.to_string(),
        url,
        headers: headers.collect(),
        body,
    }
}

/// Collects every value of a request that may be a credential, with its parts and the spellings in
/// which a server may echo it.
fn find_secrets(request: &Request) -> Vec<String> {
    let headers = request
        .headers
        .iter()
        .filter(|(name, _)| !HARMLESS.contains(&name.as_str()));
    let mut values: Vec<_> = headers.map(|(_, value)| header_text(value)).collect();
    let query = request.url.query().unwrap_or_default().split('&');
    values.extend(query.map(|pair| {
        pair.split_once('=')
            .map_or(pair, |(_, value)| value)
            .to_owned()
    }));
    values.extend(body_values(request).unwrap_or_default());
    values.retain(|value| Some(value) != request.key.as_ref());

    let credentials: Vec<_> = values
        .iter()
        .filter_map(|value| basic_credentials(value))
        .collect();
    values.extend(credentials);

    let parts = values.iter().flat_map(|value| {
        value
            .split([' ', ';', ',', '=', ':', '"', '+'])
            .chain([value.as_str()])
    });
    parts.flat_map(spellings).collect()
}

/// The user and the password in the value of an `Authorization` header.
fn basic_credentials(value: &str) -> Option<String> {
    let bytes = BASE64_STANDARD.decode(value.strip_prefix("Basic ")?).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// The ways in which a server may repeat a secret.
fn spellings(secret: &str) -> [String; 3] {
    [
        secret.to_owned(),
        percent_decode_str(secret).decode_utf8_lossy().into_owned(),
        secret.replace('/', "\\/"),
    ]
}

/// Collects every value of the body, both as it is written and with JSON escapes resolved. `None`
/// if the body can't be taken apart.
fn body_values(request: &Request) -> Option<Vec<String>> {
    let syntax = request.syntax();
    let body = &request.body;
    let mut values: Vec<_> = syntax
        .fields(body)
        .iter()
        .map(|field| fields::text_at(body, &field.value))
        .collect();

    let mut open: Vec<Value> = match syntax {
        Syntax::Json => vec![serde_json::from_slice(body).ok()?],
        Syntax::Opaque if !body.is_empty() => return None,
        Syntax::Form | Syntax::Opaque => Vec::new(),
    };
    while let Some(value) = open.pop() {
        match value {
            Value::Array(items) => open.extend(items),
            Value::Object(members) => open.extend(members.into_iter().map(|(_, member)| member)),
            Value::String(text) => values.push(text),
            Value::Number(number) => values.push(number.to_string()),
            Value::Bool(_) | Value::Null => {}
        }
    }

    Some(values)
}

fn is_sensitive(name: &str) -> bool {
    SENSITIVE
        .iter()
        .any(|word| name.to_ascii_lowercase().contains(word))
}

fn header_text(value: &HeaderValue) -> String {
    String::from_utf8_lossy(value.as_bytes()).into_owned()
}

fn digest(bytes: &[u8]) -> String {
    format!(
        "{} bytes, SHA-256 {}",
        bytes.len(),
        shorten(&hex::encode(Sha256::digest(bytes)), 12)
    )
}

fn shorten(text: &str, max_chars: usize) -> String {
    let end = text
        .char_indices()
        .nth(max_chars)
        .and_then(|(at, _)| text.get(..at));
    end.map_or_else(|| text.to_owned(), |start| format!("{start}…"))
}

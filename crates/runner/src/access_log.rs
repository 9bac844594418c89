//! Reads the entries of Envoy's access log, whose format is in `templates/run/access-log.yaml` of the crate `envoy-configuration`.

use serde::{Deserialize, Serialize};

/// An entry of either listener. That of the execution listener only tells how the service was reached.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Entry {
    time: String,
    method: Option<String>,
    path: Option<String>,
    status: Option<u16>,
    grpc_status: Option<String>,
    duration_ms: Option<u64>,
    /// The filter's own field, such as `replayed rule=payments attempt=0 key=eb19da02`.
    idempotency: Option<String>,
    flags: String,
    details: Option<String>,
    transport_failure: Option<String>,
}

/// A request that the filter has handled. It has no key, scope, query or body.
#[derive(Debug, Serialize)]
pub struct Request<'a> {
    pub time: &'a str,
    pub method: &'a str,
    pub path: &'a str,
    /// `None` if the client left before the response.
    pub status: Option<u16>,
    /// Such as `UNAVAILABLE`, for a gRPC call.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grpc_status: Option<&'a str>,
    pub duration_ms: u64,
    pub outcome: &'a str,
    pub rule: Option<&'a str>,
    pub attempt: Option<u32>,
    /// The digits by which `inspect` finds the record.
    pub record: Option<&'a str>,
}

/// How an attempt to reach the service ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contact {
    Answered,
    NoConnection,
    NoHandshake,
}

impl Entry {
    pub fn request(&self) -> Option<Request<'_>> {
        let words = self.idempotency.as_deref()?.split(' ');
        let field =
            |name| words.clone().find_map(|word| word.strip_prefix(name)).filter(|value| *value != "-");
        let status = self.status.filter(|status| *status != 0);
        Some(Request {
            time: &self.time,
            method: self.method.as_deref()?,
            path: self.path.as_deref()?,
            status,
            grpc_status: self.grpc_status.as_deref().filter(|_| status.is_some()),
            duration_ms: self.duration_ms.unwrap_or_default(),
            outcome: words.clone().next()?,
            rule: field("rule="),
            attempt: field("attempt=").and_then(|attempt| attempt.parse().ok()),
            record: field("key="),
        })
    }

    /// `None` if the entry says nothing about it.
    pub fn contact(&self) -> Option<Contact> {
        let failure = self.transport_failure.as_deref().unwrap_or_default();
        if self.details.as_deref() == Some("via_upstream") {
            Some(Contact::Answered)
        } else if !self.flags.split(',').any(|flag| ["UF", "UH"].contains(&flag)) {
            None
        } else if failure.contains("TLS_error") {
            Some(Contact::NoHandshake)
        } else {
            Some(Contact::NoConnection)
        }
    }
}

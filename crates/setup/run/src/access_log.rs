//! Reads the entries of Envoy's access log, whose format is in `templates/run/access-log.yaml` of
//! the crate `envoy-templates`.

use idempotency::response::replay::EXECUTED;
use serde::{Deserialize, Serialize};

/// The longest request id that a record stores.
const MAX_REQUEST_ID_BYTES: usize = 128;
/// How the details of a response begin that broke off after its headers.
const LATE_RESET: &str = "upstream_reset_after_response_started{";

/// An entry of the listener for clients, or of the execution listener, through which the filter
/// sends detached requests. The latter only tells how the service was reached.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct AccessLogEntry {
    time: String,
    method: Option<String>,
    path: Option<String>,
    status: Option<u16>,
    grpc_status: Option<String>,
    duration_ms: Option<u64>,
    request_id: Option<String>,
    /// The filter's own field, such as `replayed rule=payments attempt=0 key=eb19da02`.
    idempotency: Option<String>,
    flags: String,
    details: Option<String>,
    transport_failure: Option<String>,
    /// Why `jwt_authn` did not accept the token.
    token_failure: Option<String>,
    set_cookie: Option<String>,
    allow_origin: Option<String>,
    origin: Option<String>,
    authority: Option<String>,
    fetch_mode: Option<String>,
    fetch_site: Option<String>,
    /// Set if a peer that is not trusted has sent forwarding headers.
    forwarded: Option<String>,
    /// Set if such a peer has sent the scope's header, and the request was not forwarded.
    hidden_scope: Option<String>,
    is_execution: bool,
    content_type: Option<String>,
    /// The name of an open request, in the entries that only a stop gets.
    stream: Option<String>,
    occasion: String,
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
    /// The ID by which `inspect` finds the record.
    pub record: Option<&'a str>,
    /// In shadow mode: the status of the first try, if this retry has got another.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_status: Option<&'a str>,
    /// The request's `x-request-id`, unless a trusted peer has sent one that no record would store.
    pub request_id: Option<&'a str>,
    /// Why its token was not accepted, such as `Jwt is expired`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_failure: Option<&'a str>,
}

/// How an attempt to reach the service ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contact {
    Answered,
    NoConnection,
    NoHandshake,
}

impl AccessLogEntry {
    /// Returns the request of this entry, or `None` if the filter has not handled it.
    pub fn request(&self) -> Option<Request<'_>> {
        let summary = self.idempotency.as_deref()?;
        let outcome = summary.split(' ').next()?;
        // Envoy keeps the status of its "100 Continue" until there is a response.
        let status = self.status.filter(|status| !matches!(status, 0 | 100));
        let token_failure = if outcome
            .trim_start_matches("shadow.")
            .starts_with("refused.")
        {
            self.token_failure.as_deref()
        } else {
            None
        };

        Some(Request {
            time: &self.time,
            method: self.method.as_deref()?,
            path: self.path.as_deref()?,
            status,
            grpc_status: status.and(self.grpc_status.as_deref()),
            duration_ms: self.duration_ms.unwrap_or_default(),
            outcome,
            rule: summary_field(summary, "rule="),
            attempt: summary_field(summary, "attempt=").and_then(|attempt| attempt.parse().ok()),
            record: summary_field(summary, "key="),
            first_status: summary_field(summary, "first_status="),
            request_id: self.request_id.as_deref().filter(|id| is_storable_id(id)),
            token_failure,
        })
    }

    /// The path of a POST that the service has answered although no rule covered it.
    pub fn uncovered_post(&self) -> Option<&str> {
        let is_uncovered = !self.is_execution && self.idempotency.is_none();
        let has_passed =
            self.method.as_deref() == Some("POST") && self.contact() == Some(Contact::Answered);
        if !is_uncovered || !has_passed {
            return None;
        }
        self.path.as_deref()
    }

    /// The path of a detached request whose response was an event stream.
    pub fn buffered_stream(&self) -> Option<&str> {
        if !self.is_execution || !self.is_event_stream() {
            return None;
        }
        self.path.as_deref()
    }

    /// The name of an event stream or a WebSocket, and whether it is still open.
    pub fn stream(&self) -> Option<(&str, bool)> {
        let name = self.stream.as_deref()?;
        let is_stream = self.status == Some(101) || self.is_event_stream();
        let is_open = self.occasion != "DownstreamEnd";
        is_stream.then_some((name, is_open))
    }

    /// The path of a request whose response Envoy took for invalid HTTP.
    pub fn refused_response(&self) -> Option<&str> {
        // `UPE` is Envoy's flag for an upstream protocol error.
        if !self.has_flag("UPE") || self.was_reset_in_body() {
            return None;
        }
        self.path.as_deref()
    }

    /// The path of a request whose response broke off after its headers. Envoy reports the end of
    /// an HTTP/1 connection there as a protocol error, and a TCP reset as `UC`.
    pub fn cut_response(&self) -> Option<&str> {
        let is_from_service = self.has_flag("UPE") || self.has_flag("UC");
        if !is_from_service || !self.was_reset_in_body() {
            return None;
        }
        self.path.as_deref()
    }

    fn was_reset_in_body(&self) -> bool {
        let details = self.details.as_deref().unwrap_or_default();
        details.starts_with(LATE_RESET)
    }

    pub const fn sets_cookie(&self) -> bool {
        self.set_cookie.is_some()
    }

    pub const fn has_hidden_scope(&self) -> bool {
        self.hidden_scope.is_some()
    }

    pub const fn has_lost_forwarding_headers(&self) -> bool {
        self.forwarded.is_some()
    }

    /// Whether this is a refusal or a replay for a page of another origin that lacks the CORS
    /// header, so that the browser doesn't let the page read it.
    pub fn is_hidden_from_page(&self) -> bool {
        let is_from_filter = self
            .details
            .as_deref()
            .is_some_and(|details| details.starts_with("idempotency_") && details != EXECUTED);

        let host = self
            .origin
            .as_deref()
            .and_then(|origin| Some(origin.split_once("://")?.1));
        // A proxy in front may have changed the host.
        let is_elsewhere = match self.fetch_site.as_deref() {
            Some(site) => site != "same-origin",
            None => host != self.authority.as_deref(),
        };

        let needs_cors = self.fetch_mode.as_deref().is_none_or(|mode| mode == "cors");
        is_from_filter
            && needs_cors
            && self.allow_origin.is_none()
            && host.is_some()
            && is_elsewhere
    }

    fn is_event_stream(&self) -> bool {
        let content_type = self.content_type.as_deref().unwrap_or_default();
        let media_type = content_type.split(';').next().unwrap_or_default();
        media_type.trim().eq_ignore_ascii_case("text/event-stream")
    }

    /// Whether Envoy has set this response flag.
    fn has_flag(&self, wanted: &str) -> bool {
        self.flags.split(',').any(|flag| flag == wanted)
    }

    /// How the attempt to reach the service ended. `None` if the entry doesn't say.
    pub fn contact(&self) -> Option<Contact> {
        if self.details.as_deref() == Some("via_upstream") {
            return Some(Contact::Answered);
        }
        // Envoy's flags for a failed connection and for a cluster without a healthy host.
        if !self.has_flag("UF") && !self.has_flag("UH") {
            return None;
        }

        let failure = self.transport_failure.as_deref().unwrap_or_default();
        if failure.contains("TLS_error") {
            Some(Contact::NoHandshake)
        } else {
            Some(Contact::NoConnection)
        }
    }
}

/// The value after `prefix`, such as `rule=`, in the filter's field of an entry.
fn summary_field<'a>(summary: &'a str, prefix: &str) -> Option<&'a str> {
    let value = summary
        .split(' ')
        .find_map(|word| word.strip_prefix(prefix))?;
    (value != "-").then_some(value)
}

fn is_storable_id(id: &str) -> bool {
    (1..=MAX_REQUEST_ID_BYTES).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic())
}

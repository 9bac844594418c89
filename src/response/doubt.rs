//! Decides whether a 503 or 408 really means that the service has done nothing.
//!
//! A service that sheds load sends these statuses at once. A timeout handler sends them seconds
//! later, while the work goes on, and Apache sends 503 when PHP-FPM dies in the middle of it.

use std::time::Duration;

use super::intermediary::{
    MAX_ERROR_PREFIX_BYTES, contains, inflate_if_gzip, is_envoy, is_never_processed,
    is_passed_on_by_envoy, mentions_unsent_request,
};
use super::temporary::has_pushback;
use crate::config::{OnFailure, Rule};
use crate::http::headers::HeaderBlock;
use crate::record::Reason;

/// The longest time of the service after which a 503 or 408 still counts as a refusal. It lies
/// below three seconds, the shortest default of a common timeout handler.
pub const MAX_REFUSAL_TIME: Duration = Duration::from_millis(2500);

/// The text of Apache's built-in page. Its line breaks set it apart from Flask's `abort(503)`,
/// which has the same words.
const APACHE_TEXT: &[u8] = b"The server is temporarily unable to service your\n\
    request due to maintenance downtime or capacity\nproblems.";
const APACHE_CONTENT_TYPE: &[u8] = b"text/html; charset=iso-8859-1";
/// HAProxy's page for a request that it could give to no server.
const HAPROXY_PAGE: &[u8] =
    b"<html><body><h1>503 Service Unavailable</h1>\nNo server is available to handle this request.";

/// A 503 or 408 that its time or its body can still turn into an unknown outcome.
#[derive(Debug, Clone, Copy)]
pub(super) struct Doubt {
    is_late: bool,
    sender: Sender,
    /// The head is like that of Apache's own page, so only the whole body can clear it.
    pub may_be_apaches: bool,
}

/// Who has made a response, according to its header `server`.
#[derive(Debug, Clone, Copy)]
enum Sender {
    Envoy,
    /// A service, or an Envoy that doesn't set that header.
    Unnamed,
    Other,
}

/// Whether `rule` releases the key after `status` only if nothing puts that status in doubt.
#[must_use]
pub fn is_doubted(rule: &Rule, status: u16) -> bool {
    // With `on_failure: release`, the operator vouches for every error of the service.
    rule.statuses.is_released_if_prompt(status) && rule.on_failure == OnFailure::Retain
}

impl Doubt {
    /// Judges the head of a response whose status [`is_doubted`]. Returns `None` if it asks for a
    /// retry. `server_header` names the header that has the upstream's `server`.
    pub fn from_head(
        headers: Option<&HeaderBlock>,
        server_header: &str,
        service_time: Duration,
    ) -> Option<Self> {
        // The JSON transcoder passes a gRPC server's pushback on as a header.
        if headers.is_some_and(|head| head.first("retry-after").is_some() || has_pushback(head)) {
            return None;
        }

        let content_type = headers.and_then(|head| head.first("content-type"));
        Some(Self {
            is_late: service_time > MAX_REFUSAL_TIME,
            sender: headers.map_or(Sender::Other, |head| Sender::from_head(head, server_header)),
            may_be_apaches: content_type == Some(APACHE_CONTENT_TYPE),
        })
    }

    /// Returns why the outcome is unknown, or `None` if the key may be released. `body` must not
    /// report a lost request.
    pub fn reason(self, body: &[u8]) -> Option<Reason> {
        let text = inflate_if_gzip(body, MAX_ERROR_PREFIX_BYTES);
        if contains(&text, APACHE_TEXT) {
            return Some(Reason::Intermediary);
        }

        (self.is_late && !self.proves_unsent(&text)).then_some(Reason::Timeout)
    }

    /// Whether `text` is the page by which a proxy says that it has sent nothing. A service that
    /// has run may quote such a page, after a failed call of its own.
    fn proves_unsent(self, text: &[u8]) -> bool {
        text.starts_with(HAPROXY_PAGE)
            || match self.sender {
                Sender::Envoy => mentions_unsent_request(text),
                Sender::Unnamed => is_never_processed(text),
                Sender::Other => false,
            }
    }
}

impl Sender {
    fn from_head(headers: &HeaderBlock, server_header: &str) -> Self {
        match headers.first(server_header) {
            // The execution listener may write a hyphen for a header that is missing.
            None | Some(b"" | b"-") => Self::Unnamed,
            server if is_envoy(server) && !is_passed_on_by_envoy(headers) => Self::Envoy,
            Some(_) => Self::Other,
        }
    }
}

//! Decides whether a request was never sent because its service is down or paused.
//!
//! Waiting helps only in that case. It would make an overload worse, and can't change a later
//! filter's refusal. None of this proves that the request has not run: `source` decides that.

use super::code_details::EARLY_RESET;
use super::grpc_status::message_of;
use super::intermediary::MAX_ERROR_PREFIX_BYTES;
use super::source::text_in_braces;
use crate::http::header_names::{DETAILS_HEADER, PAUSED_HEADER};
use crate::http::headers::HeaderBlock;

const CONNECT_FAILURES: [&[u8]; 3] = [
    b"local_connection_failure",
    b"remote_connection_failure",
    b"connection_timeout",
];
const OUTAGE_TEXTS: [&str; 4] = [
    "no healthy upstream",
    "reset reason: local connection failure",
    "reset reason: remote connection failure",
    "reset reason: connection timeout",
];

/// Judges a local reply of the execution listener.
pub fn listener_reports_outage(headers: &HeaderBlock, body: &[u8]) -> bool {
    match headers.first(DETAILS_HEADER).unwrap_or_default() {
        b"no_healthy_upstream" | b"maintenance_mode" => true,
        b"direct_response" => headers.first(PAUSED_HEADER).is_some(),
        // The retry guard has replaced the router's details.
        b"nothing_sent" => text_reports_outage(headers, body),
        details => text_in_braces(details, EARLY_RESET)
            .is_some_and(|reason| CONNECT_FAILURES.contains(&reason)),
    }
}

/// Judges a local reply of a router by its body, or by its `grpc-message`.
pub fn text_reports_outage(headers: &HeaderBlock, body: &[u8]) -> bool {
    let mut bytes = message_of(headers);
    bytes.extend(body.iter().take(MAX_ERROR_PREFIX_BYTES));
    let text = String::from_utf8_lossy(&bytes);

    OUTAGE_TEXTS.iter().any(|known| text.contains(known))
}

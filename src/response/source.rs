//! Who made a response, and why a stream closed, derived from what Envoy reports.
//!
//! Only `response.code_details == "via_upstream"` is an upstream's response; everything else was
//! made by this Envoy. Details are those of `source/common/stream_info/` and
//! `source/common/router/router.cc`; an unknown one is a failure, since it proves nothing.
//!
//! In a detached execution the filter sends the request itself, as an HTTP callout, to the
//! execution listener: an internal listener that routes it and reports its own details in response
//! headers.

use std::time::Duration;

use super::code_details::{
    EARLY_RESET, LATE_RESET, NEVER_PROCESSED, NEVER_ROUTED, OWN_DETAILS, TIMEOUTS, VIA_UPSTREAM,
    nothing_ran,
};
use super::grpc_status::{code_of, message_of};
use super::intermediary::{ENVOY_RESET_TEXT, ENVOY_TIMEOUT_TEXTS, is_never_processed};
use crate::http::grpc::Code;
use crate::http::headers::HeaderBlock;
use crate::record::Reason;

/// Stands for a count of attempts that can't be read: any number of them may have run.
pub const UNKNOWN_ATTEMPTS: u64 = u64::MAX;

/// Envoy's attributes when response headers arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResponseFacts<'a> {
    /// `response.code_details`; empty when Envoy has none.
    pub code_details: &'a [u8],
    /// `upstream.request_attempt_count`.
    pub attempts: Option<u64>,
    pub status: u16,
    /// `upstream.cx_pool_ready_duration`, for a 503 or 408. Otherwise, or if Envoy has none, zero.
    pub connection_wait: Duration,
    /// How long the service has taken for a 503 or 408 after a retry, if the retry guard reports that.
    pub service_time: Option<Duration>,
}

/// Envoy's attributes when the stream closes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClosingFacts<'a> {
    /// `response.code_details`; empty when Envoy has none.
    pub code_details: &'a [u8],
    /// `response.flags`, the bit mask of `CoreResponseFlag`.
    pub flags: u64,
}

/// The attributes of a detached execution's response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExecutionFacts<'a> {
    /// `response.code_details` in the execution listener; `None` if the listener reported none.
    pub code_details: Option<&'a [u8]>,
    /// `upstream.request_attempt_count` in the execution listener.
    pub attempts: Option<u64>,
    pub status: u16,
    pub body: &'a [u8],
}

/// The origin of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResponseSource {
    /// The upstream, as far as this Envoy can tell.
    Upstream,
    /// This Envoy, and the request has provably not reached an upstream.
    NotSent,
    /// This Envoy, and the request may have run.
    Failed(Reason),
}

/// `CoreResponseFlag::DownstreamConnectionTermination`, `DownstreamProtocolError` and
/// `DownstreamRemoteReset`: a connection that closed, one that Envoy closed because of what came on
/// it, and a stream that was reset.
const FLAGS_CLIENT_GONE: u64 = 1 << 14 | 1 << 18 | 1 << 28;

/// HTTP/2 and HTTP/3 codec details for a client reset.
const RESETS_BY_CLIENT: [&[u8]; 2] = [b"http2.remote_reset", b"http3.remote_reset"];

/// Determines a response's origin.
///
/// `trust_route_retries`: the operator vouches that retries below resend only what never reached
/// the upstream, so that a connect failure after several attempts still proves that nothing ran.
#[must_use]
pub fn response_source(facts: &ResponseFacts<'_>, trust_route_retries: bool) -> ResponseSource {
    let details = facts.code_details;
    if details == VIA_UPSTREAM {
        return ResponseSource::Upstream;
    }

    let attempts = facts.attempts.unwrap_or(0);
    let no_earlier_attempt_ran = attempts <= 1 || trust_route_retries;

    if let Some(reason) = text_in_braces(details, EARLY_RESET) {
        // Without an attempt count, a reset proves nothing.
        let is_proven_unsent =
            facts.attempts.is_some() && no_earlier_attempt_ran && NEVER_PROCESSED.contains(&reason);
        return if is_proven_unsent {
            ResponseSource::NotSent
        } else {
            ResponseSource::Failed(Reason::Reset)
        };
    }

    if NEVER_ROUTED.contains(&details) {
        return if no_earlier_attempt_ran {
            ResponseSource::NotSent
        } else {
            ResponseSource::Failed(Reason::Reset)
        };
    }

    if details.starts_with(LATE_RESET) {
        return ResponseSource::Failed(Reason::Truncated);
    }

    let is_about_upstream = details.starts_with(b"upstream_");
    // A later filter's refusal, or a timeout in one: the router never had the request.
    let is_before_router = attempts == 0 && !is_about_upstream && details != b"response_timeout";
    if is_before_router {
        return ResponseSource::NotSent;
    }
    if TIMEOUTS.contains(&details) {
        return ResponseSource::Failed(Reason::Timeout);
    }
    if is_about_upstream {
        return ResponseSource::Failed(Reason::Reset);
    }
    ResponseSource::Failed(Reason::Replaced)
}

/// Determines the origin of a detached execution's response.
///
/// A response without the execution listener's report comes from the callout's router
/// (`source/common/router/router.cc`) or a misconfigured listener. Then only a failed connection or
/// a refused stream proves that nothing ran.
#[must_use]
pub fn execution_source(facts: &ExecutionFacts<'_>, trust_route_retries: bool) -> ResponseSource {
    let Some(code_details) = facts.code_details else {
        return callout_source(facts.status, facts.body);
    };

    if let Some(kind) = code_details.strip_prefix(OWN_DETAILS) {
        // An instance of this filter in the execution listener refused the request or reported its
        // outcome.
        return if nothing_ran(kind) {
            ResponseSource::NotSent
        } else {
            ResponseSource::Upstream
        };
    }

    let facts = ResponseFacts {
        code_details,
        attempts: facts.attempts,
        status: facts.status,
        connection_wait: Duration::ZERO,
        service_time: None,
    };
    response_source(&facts, trust_route_retries)
}

/// Determines the origin of a gRPC response without the execution listener's report. `head` is the
/// whole response.
///
/// The callout's router sends its own errors with the HTTP status 200 and its text in
/// `grpc-message`, so the gRPC code is first mapped back to the HTTP status that it stands for.
#[must_use]
pub fn grpc_callout_source(head: &HeaderBlock) -> ResponseSource {
    let text = message_of(head);
    let status = match code_of(head).and_then(Code::from_number) {
        Some(Code::Unavailable) if !is_timeout_text(&text) => 503,
        Some(Code::Unavailable | Code::DeadlineExceeded) => 504,
        Some(_) | None => 200,
    };

    callout_source(status, &text)
}

/// Determines why a forwarded request's stream closed before the end of a response was seen.
#[must_use]
pub fn closed_reason(facts: &ClosingFacts<'_>, response_started: bool) -> Reason {
    let details = facts.code_details;
    if details == b"internal_redirect" {
        return Reason::Redirected;
    }
    if facts.flags & FLAGS_CLIENT_GONE != 0
        || details.starts_with(b"downstream_")
        || RESETS_BY_CLIENT.contains(&details)
    {
        return Reason::ClientGone;
    }

    if response_started {
        return Reason::Truncated;
    }
    if TIMEOUTS.contains(&details) {
        return Reason::Timeout;
    }
    if details.starts_with(b"upstream_") {
        return Reason::Reset;
    }
    Reason::Replaced
}

/// Determines the origin of a response without the execution listener's report, by its status and
/// text.
fn callout_source(status: u16, text: &[u8]) -> ResponseSource {
    match status {
        503 if is_never_processed(text) => ResponseSource::NotSent,
        503 if text.starts_with(ENVOY_RESET_TEXT) => ResponseSource::Failed(Reason::Reset),
        504 if is_timeout_text(text) => ResponseSource::Failed(Reason::Timeout),
        _ => ResponseSource::Failed(Reason::Replaced),
    }
}

fn is_timeout_text(text: &[u8]) -> bool {
    ENVOY_TIMEOUT_TEXTS
        .iter()
        .any(|known| text.starts_with(known))
}

/// Returns the text between `prefix`, which ends with `{`, and the next `|` or `}`.
pub(super) fn text_in_braces<'a>(details: &'a [u8], prefix: &[u8]) -> Option<&'a [u8]> {
    let rest = details.strip_prefix(prefix)?;
    let end = rest.iter().position(|byte| matches!(byte, b'|' | b'}'))?;
    rest.get(..end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_and_attempts_say_who_made_a_response() {
        use ResponseSource::{Failed, NotSent, Upstream};
        let [reset, timeout, replaced] =
            [Reason::Reset, Reason::Timeout, Reason::Replaced].map(Failed);
        let source = |details: &str, attempts, trust| {
            let details = details.replace('{', "upstream_reset_before_response_started{");
            response_source(
                &ResponseFacts {
                    code_details: details.as_bytes(),
                    attempts,
                    status: 503,
                    connection_wait: Duration::ZERO,
                    service_time: None,
                },
                trust,
            )
        };

        let connect = "{remote_connection_failure|delayed_connect_error:_111}";
        let refused = "{remote_refused_stream_reset}";
        // The details (of a reset, only its reason), the attempts, and whether retries are trusted.
        for (details, attempts, trust, expected) in [
            ("via_upstream", Some(1), false, Upstream),
            ("via_upstream_but_not_quite", Some(1), false, replaced),
            (connect, Some(1), false, NotSent),
            (connect, Some(2), false, reset),
            (connect, None, false, reset),
            (connect, Some(3), true, NotSent),
            (refused, Some(1), false, NotSent),
            (refused, Some(2), false, reset),
            (refused, Some(2), true, NotSent),
            ("{overflow}", Some(1), false, NotSent),
            ("{overflow", Some(1), false, reset),
            ("no_healthy_upstream", Some(2), false, reset),
            ("no_healthy_upstream", Some(2), true, NotSent),
            ("response_timeout", Some(1), false, timeout),
            ("response_timeout", None, false, timeout),
            ("stream_idle_timeout", Some(1), false, timeout),
            ("stream_idle_timeout", None, false, NotSent),
            ("lua_response", Some(1), false, replaced),
            ("never_heard_of", Some(1), false, replaced),
        ] {
            assert_eq!(
                source(details, attempts, trust),
                expected,
                "{details} {attempts:?} {trust}"
            );
        }
        assert_ne!(source("", Some(1), false), Upstream);

        let unknown = "{remote_connection_failure_of_a_kind}";
        for details in [
            "{connection_termination}",
            "{remote_reset}",
            "{protocol_error}",
            unknown,
        ] {
            assert_eq!(
                [false, true].map(|trust| source(details, Some(1), trust)),
                [reset; 2],
                "{details}"
            );
        }

        // Before any attempt, nothing has been sent, whoever answers.
        for details in [
            "route_not_found",
            "no_healthy_upstream",
            "ext_authz_denied",
            "direct_response",
        ] {
            assert_eq!(
                [None, Some(0)].map(|made| source(details, made, false)),
                [NotSent; 2],
                "{details}"
            );
        }
    }

    #[test]
    fn a_closed_stream_says_why() {
        // Envoy's response flags: three about the client, and two about the upstream.
        const CONNECTION_TERMINATION: u64 = 0x4000;
        const PROTOCOL_ERROR: u64 = 0x4_0000;
        const REMOTE_RESET: u64 = 0x1000_0000;
        const REQUEST_TIMEOUT: u64 = 0x4;
        const MAX_STREAM_DURATION: u64 = 0x8_0000;

        let closed = |details: &str, flags, started| {
            closed_reason(
                &ClosingFacts {
                    code_details: details.as_bytes(),
                    flags,
                },
                started,
            )
        };

        assert_eq!(
            closed(
                "downstream_remote_disconnect",
                CONNECTION_TERMINATION,
                false
            ),
            Reason::ClientGone
        );
        assert_eq!(
            closed("http2.remote_reset", CONNECTION_TERMINATION, true),
            Reason::ClientGone
        );
        assert_eq!(closed("http2.remote_reset", 0, false), Reason::ClientGone);
        assert_eq!(
            closed("http2.remote_reset", REMOTE_RESET, false),
            Reason::ClientGone
        );
        assert_eq!(
            closed("codec_error", PROTOCOL_ERROR, false),
            Reason::ClientGone
        );

        assert_eq!(closed("max_duration_timeout", 0, false), Reason::Timeout);
        assert_eq!(
            closed(
                "upstream_max_stream_duration_reached",
                MAX_STREAM_DURATION,
                false
            ),
            Reason::Timeout
        );

        assert_eq!(
            closed(
                "upstream_reset_after_response_started{connection_termination}",
                0,
                true
            ),
            Reason::Truncated
        );
        assert_eq!(
            closed("response_timeout", REQUEST_TIMEOUT, false),
            Reason::Timeout
        );

        assert_eq!(closed("internal_redirect", 0, false), Reason::Redirected);
        assert_eq!(closed("", 0, false), Reason::Replaced);
        assert_eq!(closed("", 0, true), Reason::Truncated);
    }
}

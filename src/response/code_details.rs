//! The values of Envoy's `response.code_details` that say something about an execution.

use crate::config::REFUSAL_KINDS;

/// The details of an upstream's response.
pub const VIA_UPSTREAM: &[u8] = b"via_upstream";

/// How the details of an upstream's reset begin, before and after the head of its response. The
/// reset reason follows.
pub const EARLY_RESET: &[u8] = b"upstream_reset_before_response_started{";
pub const LATE_RESET: &[u8] = b"upstream_reset_after_response_started{";

/// Reset reasons after which the upstream has surely not processed the request
/// (`source/common/http/utility.cc`, `resetReasonToString`): a connection pool never bound it to a
/// connection, or the upstream refused the stream. The latter is a `RST_STREAM` with
/// `REFUSED_STREAM`, or a `GOAWAY` whose last stream is an earlier one (RFC 9113 sections 6.8 and
/// 8.7).
pub const NEVER_PROCESSED: [&[u8]; 5] = [
    b"local_connection_failure",
    b"remote_connection_failure",
    b"connection_timeout",
    b"overflow",
    b"remote_refused_stream_reset",
];

/// The prefix of this filter's response code details.
pub const OWN_DETAILS: &[u8] = b"idempotency_";

/// Whether `refusal`, the details after [`OWN_DETAILS`], guarantees that nothing was forwarded.
/// Details that name no kind, such as `still_running` and `no_answer`, guarantee nothing.
pub fn nothing_ran(refusal: &[u8]) -> bool {
    REFUSAL_KINDS
        .iter()
        .any(|(_, field, class)| field.as_bytes() == refusal && class.nothing_ran())
}

/// Details of replies made where no host was ever picked.
pub const NEVER_ROUTED: [&[u8]; 8] = [
    b"route_not_found",
    b"cluster_not_found",
    b"no_healthy_upstream",
    b"maintenance_mode",
    b"direct_response",
    b"drop_overload",
    b"unconditional_drop_overload",
    b"no_cluster_info",
];

/// Details of replies made because one of Envoy's timeouts expired.
pub const TIMEOUTS: [&[u8]; 8] = [
    b"response_timeout",
    b"upstream_per_try_timeout",
    b"upstream_per_try_idle_timeout",
    b"upstream_max_stream_duration_reached",
    b"max_duration_timeout",
    b"stream_idle_timeout",
    b"duration_timeout",
    b"request_overall_timeout",
];

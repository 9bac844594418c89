//! The table of specially handled headers, from which all name lists derive.
//!
//! The lists are built at compile time, so the Wasm module omits the source references.

use Trait::{Copies, HopByHop, NewEachAttempt, NotExecuted, NotKept, NotKeptPrefix, Removed};

/// Marks a refusal for an outer hop of this filter, which must not keep it as the upstream's
/// answer.
pub const REFUSAL_HEADER: &str = "x-idempotency-refusal";
/// Tells the upstream the attempt number, from the second attempt on.
pub const ATTEMPT_HEADER: &str = "x-idempotency-attempt";
/// Marks requests and responses that went through without protection.
pub const PROTECTION_HEADER: &str = "idempotency-protection";
/// Marks the response of a request that may have taken effect, whatever its status says.
pub const OUTCOME_HEADER: &str = "idempotent-outcome";
/// The only value of [`OUTCOME_HEADER`].
pub const UNKNOWN_OUTCOME: &[u8] = b"unknown";
/// Asks the Lua filter behind the Wasm module to give a local reply a body.
pub const NEEDS_BODY: &str = "x-idempotency-needs-body";
/// `%RESPONSE_CODE_DETAILS%` of the execution listener.
pub const DETAILS_HEADER: &str = "x-idempotency-execution-details";
/// `%UPSTREAM_REQUEST_ATTEMPT_COUNT%` of the execution listener.
pub const ATTEMPTS_HEADER: &str = "x-idempotency-execution-attempts";
/// A second line of that header, if no attempt has sent a byte.
pub const NO_BYTES_SENT: &[u8] = b"bytes=0";
/// Begins a later line of that header, which has the milliseconds from the request's last byte to
/// the response's first, and to its last if that has come. The JSON transcoder makes a 503 of a
/// gRPC response's trailers, which may come long after its head.
pub const SERVICE_MILLIS_PREFIX: &[u8] = b"ms=";
/// Begins a last line of that header, which has the request's host and path after the route's
/// rewrites, with a space between them.
pub const TARGET_PREFIX: &[u8] = b"target=";
/// The execution listener cuts off a path of more bytes, so that the response's head stays small.
pub const MAX_REPORTED_PATH_BYTES: usize = 1024;
/// Marks the 503 with which the execution listener answers while payments are paused.
pub const PAUSED_HEADER: &str = "x-idempotency-paused";
/// How many internal redirects the execution listener has followed. Any value but `0` counts as a
/// redirect.
pub const REDIRECTED_HEADER: &str = "x-idempotency-execution-redirected";
/// `%RESP(server)%` of the execution listener, before it replaces that header with its own.
pub const SERVER_HEADER: &str = "x-idempotency-execution-server";
/// With `execute_if`: the name of the route that the filters in front have authorized, for the
/// execution listener to compare.
pub const ROUTE_HEADER: &str = "x-idempotency-execution-route";
/// In a file of `envoy-snippet --into`: the ID of the request's route or route table, which the
/// execution listener must know.
pub const ROUTE_ID_HEADER: &str = "x-idempotency-execution-route-id";
/// On a pinned route: the cluster that Envoy has chosen, to which the execution listener keeps.
pub const ROUTE_CLUSTER_HEADER: &str = "x-idempotency-execution-cluster";
/// Envoy's router adds it to every response of an upstream, and to none of its own.
pub const SERVICE_TIME_HEADER: &str = "x-envoy-upstream-service-time";
/// Selects the host of an `ORIGINAL_DST` cluster.
pub const ORIGINAL_DST_HEADER: &str = "x-envoy-original-dst-host";

/// How the filter treats a header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trait {
    /// The header ends at the next hop: no record keeps it, and the execution listener doesn't get
    /// it.
    HopByHop,
    /// No record keeps it, unless `keep_response_headers` names it.
    NotKept,
    /// Like `NotKept`, for all names with this prefix.
    NotKeptPrefix,
    /// The execution listener doesn't get it.
    NotExecuted,
    /// Clients, proxies or Envoy set it anew for each attempt.
    NewEachAttempt,
    /// Only this filter may set it: it is removed from every request with an unsafe method.
    Removed,
    /// With this header, a client makes Envoy send a request more than once. It is removed from
    /// requests that a rule covers, unless `trust_route_retries` is set.
    Copies,
}

/// Headers from one source that are treated alike.
#[derive(Debug)]
pub struct Row {
    /// In lower case.
    pub names: &'static [&'static str],
    pub traits: &'static [Trait],
    /// Where they are defined: a specification, or a file of Envoy or of this repository.
    pub source: &'static str,
}

const fn row(
    names: &'static [&'static str],
    traits: &'static [Trait],
    source: &'static str,
) -> Row {
    Row {
        names,
        traits,
        source,
    }
}

#[rustfmt::skip]
pub const TABLE: &[Row] = &[
    row(
        &[
            "connection",
            "keep-alive",
            "proxy-connection",
            "te",
            "trailer",
            "transfer-encoding",
            "upgrade",
        ],
        &[HopByHop],
        "RFC 9110 section 7.6.1",
    ),
    row(&["content-length"], &[NotKept, NotExecuted], "RFC 9110 section 8.6"),
    row(&["date"], &[NotKept, NewEachAttempt], "RFC 9110 section 6.6.1"),
    row(&["expect"], &[NotExecuted], "RFC 9110 section 10.1.1"),
    row(&["retry-after", "server"], &[NotKept], "RFC 9110 section 10.2"),
    row(&["www-authenticate"], &[NotKept], "RFC 9110 section 11.6.1"),
    row(&["authentication-info"], &[NotKept], "RFC 9110 section 11.6.3"),
    row(&["authentication-control"], &[NotKept], "RFC 8053 section 4"),
    row(&["replay-nonce"], &[NotKept], "RFC 8555 section 6.5.1"),
    row(&["dpop-nonce"], &[NotKept], "RFC 9449 section 8"),
    row(&["via"], &[NotKept], "RFC 9110 section 7.6.3"),
    row(&["warning"], &[NotKept], "RFC 9111 section 5.5"),
    row(&["proxy-"], &[NotKeptPrefix], "RFC 9110 section 11.7"),
    row(&["age"], &[NotKept], "RFC 9111 section 5.1"),
    row(&["set-cookie"], &[NotKept], "RFC 6265 section 4.1"),
    row(&["authorization", "access-token", "refresh-token", "x-auth-token"], &[NotKept], "tokens that applications return"),
    row(&["alt-svc"], &[NotKept], "RFC 7838 section 3"),
    row(&["server-timing"], &[NotKept], "W3C Server Timing"),
    row(&["traceparent", "tracestate"], &[NotKept, NewEachAttempt], "W3C Trace Context"),
    row(&["ratelimit"], &[NotKeptPrefix], "draft-ietf-httpapi-ratelimit-headers"),
    row(&["x-ratelimit-"], &[NotKeptPrefix], "Envoy, `enable_x_ratelimit_headers`"),
    row(&["x-request-id"], &[NotKept, NewEachAttempt], "Envoy, `source/common/http/headers.h`"),
    row(&["x-envoy-"], &[NotKeptPrefix], "Envoy, `source/common/http/headers.h`"),
    row(&["x-envoy-internal"], &[NotExecuted], "Envoy, `source/common/http/conn_manager_utility.cc`"),
    row(&["x-envoy-attempt-count"], &[NotExecuted, NewEachAttempt], "Envoy, `source/common/router/router.cc`"),
    row(
        &[
            "x-envoy-expected-rq-timeout-ms",
            "x-envoy-is-timeout-retry",
            "x-envoy-original-url",
            "x-envoy-upstream-alt-stat-name",
            "x-envoy-upstream-rq-timeout-alt-response",
            "x-envoy-upstream-rq-timeout-ms",
            "x-envoy-upstream-stream-duration-ms",
        ],
        &[NotExecuted],
        "Envoy, `source/common/router/router.cc`",
    ),
    row(
        &[
            "x-envoy-hedge-on-per-try-timeout",
            "x-envoy-upstream-rq-per-try-timeout-ms",
        ],
        &[NotExecuted, Copies],
        "Envoy, `source/common/router/router.cc`",
    ),
    row(
        &[
            "x-envoy-max-retries",
            "x-envoy-retriable-header-names",
            "x-envoy-retriable-status-codes",
            "x-envoy-retry-grpc-on",
            "x-envoy-retry-on",
        ],
        &[NotExecuted, Copies],
        "Envoy, `source/common/router/retry_state_impl.cc`",
    ),
    // This header causes no retries. Only a direct execution drops it.
    row(&[ORIGINAL_DST_HEADER], &[], "Envoy, `source/extensions/clusters/original_dst/original_dst_cluster.cc`"),
    row(&[ATTEMPT_HEADER], &[NotExecuted, Removed], "this filter"),
    row(&[ROUTE_HEADER], &[NotExecuted], "this filter"),
    row(&[PROTECTION_HEADER, NEEDS_BODY], &[NotKept, NotExecuted, Removed], "this filter"),
    row(
        &[
            DETAILS_HEADER,
            ATTEMPTS_HEADER,
            REDIRECTED_HEADER,
            SERVER_HEADER,
        ],
        &[NotExecuted],
        "`envoy/detached.yaml`",
    ),
];

/// [`Trait::HopByHop`]
pub const HOP_BY_HOP: [&str; count(HopByHop)] = names(HopByHop);
/// [`Trait::NotKept`]
pub const NOT_KEPT: [&str; count(NotKept)] = names(NotKept);
/// [`Trait::NotKeptPrefix`]
pub const NOT_KEPT_PREFIXES: [&str; count(NotKeptPrefix)] = names(NotKeptPrefix);
/// [`Trait::NotExecuted`]
pub const NOT_EXECUTED: [&str; count(NotExecuted)] = names(NotExecuted);
/// [`Trait::NewEachAttempt`]
pub const NEW_EACH_ATTEMPT: [&str; count(NewEachAttempt)] = names(NewEachAttempt);
/// [`Trait::Removed`]
pub const REMOVED: [&str; count(Removed)] = names(Removed);
/// [`Trait::Copies`]
pub const COPIES: [&str; count(Copies)] = names(Copies);

/// Whether a header's name, in lower case, is in a list.
#[must_use]
pub fn is_listed(list: &[&str], name: &[u8]) -> bool {
    list.iter().any(|listed| listed.as_bytes() == name)
}

const fn has_trait(mut traits: &[Trait], wanted: Trait) -> bool {
    while let [first, rest @ ..] = traits {
        if *first as u8 == wanted as u8 {
            return true;
        }
        traits = rest;
    }
    false
}

/// Counts the names in `TABLE` that have this trait.
const fn count(wanted: Trait) -> usize {
    let mut rows = TABLE;
    let mut count = 0;
    while let [row, rest @ ..] = rows {
        if has_trait(row.traits, wanted) {
            count += row.names.len();
        }
        rows = rest;
    }
    count
}

/// Collects the names in `TABLE` that have this trait. `COUNT` must be their number.
#[allow(
    clippy::indexing_slicing,
    reason = "it runs in the compiler, which refuses an index out of bounds"
)]
const fn names<const COUNT: usize>(wanted: Trait) -> [&'static str; COUNT] {
    let mut rows = TABLE;
    let mut list = [""; COUNT];
    let mut at = 0;

    while let [row, rest @ ..] = rows {
        let mut names = if has_trait(row.traits, wanted) {
            row.names
        } else {
            &[]
        };
        while let [name, others @ ..] = names {
            list[at] = name;
            at += 1;
            names = others;
        }
        rows = rest;
    }
    list
}

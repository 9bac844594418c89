//! The names by which the filter and the retry guard tell each other about a request.
//!
//! The guard is made of Envoy's own filters. It keeps the router from sending a claimed request
//! twice: see `docs/reference/execution.md`.

/// The filter state that marks a request which must not be sent twice. Envoy puts `wasm.` in front.
/// Nothing clears it.
pub const CLAIMED_STATE: &str = "idempotency.claimed";

/// The namespace of the guard's dynamic metadata, and of its settings in a route's metadata.
pub const NAMESPACE: &str = "idempotency_retry_guard";

/// Replaces `upstream.request_attempt_count`, by the number of attempts that may have run.
pub const ATTEMPTS: [&str; 4] = ["metadata", "filter_metadata", NAMESPACE, "attempts"];

/// Replaces `response.code_details` where those of the last attempt would mislead.
pub const DETAILS: [&str; 4] = ["metadata", "filter_metadata", NAMESPACE, "details"];

/// The field that is `"true"` where the clients' router lacks the guard, because a control plane
/// owns it. It is metadata and not a setting, so that an earlier module ignores it.
pub const SINGLE_ATTEMPT: &str = "single_attempt";

/// The places of that field. Istio can mark routes, and Envoy Gateway only the node.
pub const SINGLE_ATTEMPT_MARKS: [[&str; 5]; 2] = [
    [
        "xds",
        "route_metadata",
        "filter_metadata",
        NAMESPACE,
        SINGLE_ATTEMPT,
    ],
    ["xds", "node", "metadata", NAMESPACE, SINGLE_ATTEMPT],
];

/// The router takes this header over the number of retries in any policy, and removes it.
pub const MAX_RETRIES_HEADER: &str = "x-envoy-max-retries";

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

/// For a 503 or 408: the milliseconds from the end of the last attempt's request to its response.
pub const SERVICE_MILLIS: [&str; 4] = ["metadata", "filter_metadata", NAMESPACE, "service_ms"];

/// The field of a route's metadata that is an empty string where the guard stops the route's
/// retries. On any other route, the filter limits the router to one attempt.
///
/// For any other value, Envoy must call into the module to allocate it, which makes the lookup
/// three times as costly.
pub const GUARDED: &str = "guarded";

/// The place of that field.
pub const GUARDED_MARK: [&str; 5] = [
    "xds",
    "route_metadata",
    "filter_metadata",
    NAMESPACE,
    GUARDED,
];

/// The router takes this header over the number of retries in any policy, and removes it.
pub const MAX_RETRIES_HEADER: &str = "x-envoy-max-retries";

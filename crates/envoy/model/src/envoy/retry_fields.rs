//! The fields of a route, and the headers, that send a request again.
//!
//! Code that must know them all builds or destructures a [`RetryFields`], without `..`. When a
//! field is added, the compiler then points out each such place.

/// Something about each field.
#[derive(Debug, Clone, Copy)]
pub struct RetryFields<Policy, Copies> {
    /// It sends a request again after a try has ended.
    pub policy: Policy,
    /// This and the next copy a request while its first try runs, whatever the policy says.
    pub hedging: Copies,
    pub mirrors: Copies,
}

/// Their names in a route's action, a virtual host or a table.
pub const RETRY_FIELDS: RetryFields<&str, &str> = RetryFields {
    policy: "retry_policy",
    hedging: "hedge_policy",
    mirrors: "request_mirror_policies",
};

/// An `x-envoy-*` header with one of these in its name steers retries.
pub const RETRY_HEADER_WORDS: [&str; 2] = ["retr", "per-try"];

pub(super) fn is_retry_header(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name.starts_with("x-envoy-") && RETRY_HEADER_WORDS.iter().any(|word| name.contains(word))
}

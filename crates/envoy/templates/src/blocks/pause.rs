//! The route by which an execution listener keeps payments from a service that restarts.

use askama::Template;
use idempotency::config::{Config, Mode, Rule};
use idempotency::http::header_names::PAUSED_HEADER;

use super::pinning::Pinning;
use super::scalar::Scalar;

/// A route that answers 503 while its runtime key is 100, and takes no request otherwise.
///
/// `restart-service` relies on the pause if it finds that key in Envoy's configuration. So a
/// cluster must not get this route if some of its payments don't pass an execution listener.
#[derive(Template)]
#[template(path = "blocks/routes/pause.yaml", escape = "none")]
pub struct PauseRoute<'a> {
    pub cluster: &'a str,
    pub requests: PausedRequests,
    pub has_body: bool,
    /// Whether the cluster's circuit breaker for priority HIGH counts each payment that has passed
    /// this route, until its end. `restart-service` then waits only for that count.
    pub is_counted: bool,
}

/// How a [`PauseRoute`] recognises the requests for its cluster.
pub enum PausedRequests {
    /// The listener for clients has named the cluster in a header.
    ByClusterHeader,
    GrpcCalls,
    All,
}

impl PauseRoute<'_> {
    /// The runtime key is this prefix and the cluster's name.
    pub const KEY_PREFIX: &'static str = "idempotency.pause.";

    /// Whether the user has set no condition that sends detached requests another way.
    pub fn is_possible_with(config: &Config) -> bool {
        config.execute_if.is_empty() && config.execute_else.is_empty()
    }

    /// Whether the rule has claims that don't pass the execution listener. A restart can block no request
    /// in shadow mode, so such a rule needs no pause.
    pub fn misses_claims_of(rule: &Rule) -> bool {
        rule.mode == Mode::Enforce && (rule.execute_timeout().is_none() || rule.is_direct)
    }

    fn runtime_key(&self) -> Scalar {
        Scalar::json(&format!("{}{}", Self::KEY_PREFIX, self.cluster))
    }
}

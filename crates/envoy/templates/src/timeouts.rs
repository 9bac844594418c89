//! What `--timeout` and `--execute-timeout` mean for a detached rule.

use std::time::Duration;

use crate::defaults::{LATE_EXECUTION, TIMEOUT};

/// The limit of `execute_timeout`.
pub const MAX_EXECUTE_TIMEOUT: Duration = Duration::from_hours(1);

/// Below Envoy's default timeout of 15 seconds, at which an inline filter in front would block each
/// request that waits.
const MAX_WAIT_FOR_SERVICE: Duration = Duration::from_secs(10);
/// What `init` writes above `wait_for_service`.
pub const WAIT_FOR_SERVICE_COMMENT: &str = "How long a request waits while your service restarts. Raise this if your service starts slowly. Remove it if a load balancer needs a quick 503 to fail over.";

/// The two options, as they were given.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Timeouts {
    /// `--timeout`
    pub client: Option<Duration>,
    /// `--execute-timeout`; without it, an execution ends at the client's limit.
    pub execution: Option<Duration>,
}

impl Timeouts {
    pub fn execute_timeout(self) -> Duration {
        self.execution.or(self.client).unwrap_or(TIMEOUT)
    }

    /// The `respond_timeout` of a rule with this `execute_timeout`; `None` if its clients wait for
    /// the end.
    pub fn respond_timeout(self, execute_timeout: Duration) -> Option<Duration> {
        let client = self.client.unwrap_or(TIMEOUT);
        let outlasts_client = self.execution.is_some() && client < execute_timeout;
        outlasts_client.then_some(client)
    }

    /// The `wait_for_service` that leaves a third of the client's time for the execution.
    pub fn wait_for_service(self) -> Duration {
        let execute_timeout = self.execute_timeout();
        let shorter_timeout = self
            .respond_timeout(execute_timeout)
            .unwrap_or(execute_timeout);

        (shorter_timeout * 2 / 3).min(MAX_WAIT_FOR_SERVICE)
    }

    /// Lets an execution outlast its client: unless `execution` is given, it becomes twice the
    /// client's limit, kept between `LATE_EXECUTION` and `MAX_EXECUTE_TIMEOUT`.
    #[must_use]
    pub fn with_late_answers(self) -> Self {
        let twice = self.client.unwrap_or(TIMEOUT).saturating_mul(2);
        let late = twice.clamp(LATE_EXECUTION, MAX_EXECUTE_TIMEOUT);

        Self {
            execution: self.execution.or(Some(late)),
            ..self
        }
    }

    /// Takes each timeout that is not given from `fallback`.
    #[must_use]
    pub fn or(self, fallback: Self) -> Self {
        Self {
            client: self.client.or(fallback.client),
            execution: self.execution.or(fallback.execution),
        }
    }
}

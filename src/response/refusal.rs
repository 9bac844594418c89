//! Why the filter refuses a request, one stable kind per meaning, and what a client can do about
//! it.

use crate::config::{Rule, Statuses};
use crate::encoding::digits::parse_decimal;
use crate::http::grpc::Code;
pub use crate::http::header_names::REFUSAL_HEADER;
use crate::record::Reason;
use crate::request::key::StoreKey;
use crate::response::grpc_call::GRPC_STATUS;
pub use crate::response::hop::REFUSED_KEY_HEADER;
use crate::response::outcome::{ClaimEnd, Outcome, claim_end};

/// The `reason` of [`Problem::OtherCredential`], and its outcome in the access log.
pub const OTHER_CREDENTIAL: &str = "other_credential";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Problem {
    /// The rule requires a key.
    MissingKey {
        /// The key's expected location, such as `the header idempotency-key`.
        place: String,
    },
    /// The key header breaks a rule, which the text names.
    InvalidKey {
        /// What is wrong, without any byte of the key.
        why: String,
    },
    /// The caller could not be identified.
    InvalidScope {
        /// What is wrong, without any byte of the scope.
        why: String,
    },
    /// The caller could not be identified, under `require_caller`.
    Unauthenticated { why: String },
    /// The method, host or path is ambiguous.
    InvalidRequest { why: String },
    /// gRPC has no single response to store.
    GrpcNotProtected,
    /// The rule protects unary gRPC calls, and this is none.
    GrpcNotUnary { why: &'static str },
    /// Another protocol has no single response to store.
    UpgradeNotProtected,
    /// The request body timed out.
    BodyTimeout,
    /// The body is too large.
    PayloadTooLarge {
        /// The limit in bytes.
        limit: u64,
    },
    /// Another request with this key is being executed.
    InFlight {
        /// When to retry, in seconds.
        retry_after: u64,
    },
    /// This request's detached execution has passed `respond_timeout`, and goes on.
    StillRunning { retry_after: u64 },
    /// The key was used for another request.
    Mismatch,
    /// The execution failed.
    Failed { reason: Reason },
    /// The execution was abandoned.
    Abandoned,
    /// The same request has run with another credential.
    OtherCredential {
        /// The status with which the service answered, or 0.
        status: u16,
    },
    /// Executed, but the response was not kept.
    ResponseNotKept {
        /// The original status.
        status: u16,
        /// The response's `Location`, `ETag` and `grpc-status`.
        headers: Vec<(Vec<u8>, Vec<u8>)>,
        /// Other than complete only for the client of a detached execution whose response can't be
        /// delivered.
        end: ClaimEnd,
    },
    /// The store gave no answer.
    StoreUnavailable,
    /// The store has no room.
    StoreFull,
    /// The caller exceeds its share of a resource.
    OverShare,
    /// The request could not be dispatched and did not run.
    ExecutionUnavailable,
    /// The detached execution gave no answer.
    NoAnswer { reason: Reason },
    /// The route names an unknown rule.
    Misconfigured,
}

/// The names by which a refusal tells operators its record.
pub(super) struct RecordNames {
    /// A URI with the short record ID, as in the logs.
    pub instance: String,
    /// The full record ID.
    pub record: String,
}

impl RecordNames {
    pub fn from_key(key: &StoreKey) -> Self {
        Self {
            instance: format!("urn:envoy-idempotency:records/{}", key.short_hex().as_str()),
            record: key.hex(),
        }
    }
}

impl Problem {
    /// The last segment of the type URI, also the value of [`REFUSAL_HEADER`].
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::MissingKey { .. } => "missing-key",
            Self::InvalidKey { .. } => "invalid-key",
            Self::InvalidScope { .. } | Self::Unauthenticated { .. } => "invalid-scope",
            Self::InvalidRequest { .. } => "invalid-request",
            Self::GrpcNotProtected | Self::GrpcNotUnary { .. } => "grpc-not-protected",
            Self::UpgradeNotProtected => "upgrade-not-protected",
            Self::BodyTimeout => "body-timeout",
            Self::PayloadTooLarge { .. } => "payload-too-large",
            Self::InFlight { .. } | Self::StillRunning { .. } => "in-flight",
            Self::Mismatch => "mismatch",
            // Clients take a kind that they don't know for a request that hasn't run.
            Self::Failed { .. } | Self::OtherCredential { .. } => "failed",
            Self::Abandoned => "abandoned",
            Self::ResponseNotKept { .. } => "response-not-kept",
            Self::StoreUnavailable => "store-unavailable",
            Self::StoreFull => "store-full",
            Self::OverShare => "over-share",
            Self::ExecutionUnavailable => "execution-unavailable",
            // Use the type that a retry will get.
            Self::NoAnswer { .. } => "failed",
            Self::Misconfigured => "misconfigured",
        }
    }

    /// `response.code_details` of the refusal.
    #[must_use]
    pub const fn code_details(&self) -> &'static str {
        match self {
            Self::MissingKey { .. } => "idempotency_missing_key",
            Self::InvalidKey { .. } => "idempotency_invalid_key",
            Self::InvalidScope { .. } | Self::Unauthenticated { .. } => "idempotency_invalid_scope",
            Self::InvalidRequest { .. } => "idempotency_invalid_request",
            Self::GrpcNotProtected | Self::GrpcNotUnary { .. } => "idempotency_grpc_not_protected",
            Self::UpgradeNotProtected => "idempotency_upgrade_not_protected",
            Self::BodyTimeout => "idempotency_body_timeout",
            Self::PayloadTooLarge { .. } => "idempotency_payload_too_large",
            Self::InFlight { .. } => "idempotency_in_flight",
            Self::StillRunning { .. } => "idempotency_still_running",
            Self::Mismatch => "idempotency_mismatch",
            Self::Failed { .. } => "idempotency_failed",
            Self::Abandoned => "idempotency_abandoned",
            Self::OtherCredential { .. } => "idempotency_other_credential",
            Self::ResponseNotKept { .. } => "idempotency_response_not_kept",
            Self::StoreUnavailable => "idempotency_store_unavailable",
            Self::StoreFull => "idempotency_store_full",
            Self::OverShare => "idempotency_over_share",
            Self::ExecutionUnavailable => "idempotency_execution_unavailable",
            Self::NoAnswer { .. } => "idempotency_no_answer",
            Self::Misconfigured => "idempotency_misconfigured",
        }
    }

    /// The configured status.
    #[must_use]
    pub const fn status(&self, statuses: &Statuses) -> u16 {
        match self {
            Self::MissingKey { .. } => statuses.missing_key,
            Self::InvalidKey { .. } => statuses.invalid_key,
            Self::InvalidScope { .. } => statuses.invalid_scope,
            Self::Unauthenticated { .. } => 401,
            Self::InvalidRequest { .. } => statuses.invalid_request,
            Self::GrpcNotProtected | Self::GrpcNotUnary { .. } => statuses.grpc_not_protected,
            Self::UpgradeNotProtected => statuses.upgrade_not_protected,
            Self::BodyTimeout => statuses.body_timeout,
            Self::PayloadTooLarge { .. } => statuses.payload_too_large,
            Self::InFlight { .. } => statuses.in_flight,
            Self::Mismatch => statuses.mismatch,
            Self::Failed { .. } | Self::OtherCredential { .. } => statuses.failed,
            Self::Abandoned => statuses.abandoned,
            Self::ResponseNotKept {
                status: ..300,
                end: ClaimEnd::Complete,
                ..
            } => statuses.response_not_kept,
            // A success would tell a webhook's sender that an event is done which the service has
            // turned down or sent elsewhere.
            Self::ResponseNotKept { .. } if statuses.response_not_kept < 400 => 409,
            Self::ResponseNotKept { .. } => statuses.response_not_kept,
            Self::StoreUnavailable => statuses.store_unavailable,
            Self::StoreFull => statuses.store_full,
            Self::OverShare => statuses.over_share,
            Self::ExecutionUnavailable => statuses.execution_unavailable,
            // Match Envoy's own status.
            Self::NoAnswer {
                reason: Reason::Timeout,
            }
            | Self::StillRunning { .. } => 504,
            Self::NoAnswer { .. } => 502,
            Self::Misconfigured => 500,
        }
    }

    /// Whether the same request with the same key can get another answer.
    pub(super) fn should_retry(&self, rule: Option<&Rule>) -> bool {
        match self {
            Self::BodyTimeout
            | Self::InFlight { .. }
            | Self::StillRunning { .. }
            | Self::StoreUnavailable
            | Self::StoreFull
            | Self::OverShare
            | Self::ExecutionUnavailable => true,
            Self::ResponseNotKept { end, .. } => matches!(end, ClaimEnd::Release(_)),
            Self::NoAnswer { reason } => rule.is_some_and(|rule| {
                matches!(
                    claim_end(rule, Outcome::Failed(*reason)),
                    ClaimEnd::Release(_)
                )
            }),
            Self::MissingKey { .. }
            | Self::InvalidKey { .. }
            | Self::InvalidScope { .. }
            | Self::Unauthenticated { .. }
            | Self::InvalidRequest { .. }
            | Self::GrpcNotProtected
            | Self::GrpcNotUnary { .. }
            | Self::UpgradeNotProtected
            | Self::PayloadTooLarge { .. }
            | Self::Mismatch
            | Self::Failed { .. }
            | Self::Abandoned
            | Self::OtherCredential { .. }
            | Self::Misconfigured => false,
        }
    }

    /// `Retry-After` in seconds. A full store has none, because space is freed when records expire,
    /// which can take as long as `record_ttl`.
    pub(super) const fn retry_after(&self) -> Option<u64> {
        if let Self::InFlight { retry_after } | Self::StillRunning { retry_after } = self {
            Some(*retry_after)
        } else if matches!(self, Self::StoreUnavailable | Self::ExecutionUnavailable) {
            Some(1)
        } else {
            None
        }
    }

    /// The status of the refusal of a gRPC call. No setting changes it.
    #[must_use]
    pub const fn grpc_code(&self) -> Code {
        match self {
            // Never ABORTED for `InFlight`: a hedging client would cancel the attempt that is
            // running.
            Self::InFlight { .. }
            | Self::StillRunning { .. }
            | Self::StoreUnavailable
            | Self::StoreFull
            | Self::ExecutionUnavailable
            | Self::BodyTimeout => Code::Unavailable,
            Self::OverShare | Self::PayloadTooLarge { .. } => Code::ResourceExhausted,
            Self::MissingKey { .. }
            | Self::InvalidKey { .. }
            | Self::InvalidScope { .. }
            | Self::InvalidRequest { .. }
            | Self::Mismatch => Code::InvalidArgument,
            Self::ResponseNotKept {
                end: ClaimEnd::Complete,
                ..
            } => Code::AlreadyExists,
            // These may have run, and the key may be free again, so they get a code that clients
            // don't retry.
            Self::Failed { .. }
            | Self::Abandoned
            | Self::OtherCredential { .. }
            | Self::NoAnswer { .. }
            | Self::ResponseNotKept { .. } => Code::FailedPrecondition,
            Self::GrpcNotProtected | Self::GrpcNotUnary { .. } | Self::UpgradeNotProtected => {
                Code::Unimplemented
            }
            Self::Unauthenticated { .. } => Code::Unauthenticated,
            Self::Misconfigured => Code::Internal,
        }
    }

    /// Returns the delay for `grpc-retry-pushback-ms`, if a retry can help. Without that header, a
    /// client uses up its attempts in a fraction of a second.
    pub(super) fn pushback_ms(&self) -> Option<u64> {
        let seconds = if matches!(self, Self::StoreFull) {
            Some(5)
        } else if matches!(self, Self::OverShare | Self::BodyTimeout) {
            Some(1)
        } else {
            self.retry_after()
        };
        seconds.map(|seconds| seconds.saturating_mul(1000))
    }

    /// Why an execution has no response.
    pub(super) const fn reason(&self) -> Option<&'static str> {
        if let Self::Failed { reason } | Self::NoAnswer { reason } = self {
            Some(reason.as_str())
        } else if matches!(self, Self::Abandoned) {
            Some("abandoned")
        } else if matches!(self, Self::OtherCredential { .. }) {
            Some(OTHER_CREDENTIAL)
        } else {
            None
        }
    }

    /// The status with which the service answered.
    pub(super) const fn original_status(&self) -> Option<u16> {
        if let Self::ResponseNotKept { status, .. }
        | Self::OtherCredential {
            status: status @ 100..,
        }
        | Self::Failed {
            reason: Reason::Status(status @ 1..),
        } = self
        {
            Some(*status)
        } else {
            None
        }
    }

    /// The gRPC status with which the service answered, if it is known.
    pub(super) fn original_code(&self) -> Option<Code> {
        let Self::ResponseNotKept { headers, .. } = self else {
            return None;
        };
        let (_, number) = headers.iter().find(|(name, _)| name == GRPC_STATUS)?;
        Code::from_number(parse_decimal(number)?.try_into().ok()?)
    }
}

/// Computes `Retry-After` in seconds (RFC 9110 section 10.2.3): the usual execution time minus
/// `elapsed`, capped by the remaining lease and by 30 s, and at least 1 s.
#[must_use]
pub fn retry_after_seconds(
    usual: std::time::Duration,
    elapsed: std::time::Duration,
    remaining: std::time::Duration,
) -> u64 {
    let millis = usual
        .saturating_sub(elapsed)
        .min(remaining)
        .min(std::time::Duration::from_secs(30))
        .as_millis();
    u64::try_from(millis.div_ceil(1000)).unwrap_or(30).max(1)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn retry_after_is_the_usual_time_less_the_elapsed_within_its_bounds() {
        assert_eq!(retry_after_seconds(SECOND * 5, SECOND * 2, SECOND * 60), 3);
        assert_eq!(retry_after_seconds(SECOND * 5, SECOND * 9, SECOND * 60), 1);
        assert_eq!(retry_after_seconds(SECOND * 50, SECOND, SECOND * 10), 10);
        assert_eq!(retry_after_seconds(SECOND * 500, SECOND, SECOND * 400), 30);
        assert_eq!(
            retry_after_seconds(Duration::from_millis(2100), Duration::ZERO, SECOND * 60),
            3
        );
    }
}

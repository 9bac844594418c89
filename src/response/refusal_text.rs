//! The words of a refusal.

use super::outcome::ClaimEnd;
use super::refusal::Problem;
use crate::record::Reason;

/// The advice after a failure whose record stays, so that a retry is refused.
const RETAINED: &str = "It may have taken effect and will not be executed again under this key. Find out what happened \
                        before you use a new key.";
/// The advice after a failure that has freed the key.
const RELEASED: &str =
    "It may have taken effect, and a retry with this key will be executed again.";

impl Problem {
    /// A short summary, the same for every occurrence.
    #[must_use]
    pub const fn title(&self) -> &'static str {
        match self {
            Self::MissingKey { .. } => "An idempotency key is required",
            Self::InvalidKey { .. } => "The idempotency key is not valid",
            Self::InvalidScope { .. } | Self::Unauthenticated { .. } => {
                "The caller of this request could not be determined"
            }
            Self::InvalidRequest { .. } => "The request is not valid",
            Self::GrpcNotProtected => "gRPC is not accepted here",
            Self::GrpcNotUnary { .. } => "This kind of gRPC call is not accepted here",
            Self::UpgradeNotProtected => "Protocol upgrades are not accepted here",
            Self::BodyTimeout => "The request body did not arrive in time",
            Self::PayloadTooLarge { .. } => "The request body is too large",
            Self::InFlight { .. } => "A request with this idempotency key is still being executed",
            Self::StillRunning { .. } => "The request is still being executed",
            Self::Mismatch => "This idempotency key was used for a different request",
            Self::Failed { .. } | Self::NoAnswer { .. } => {
                "The request with this idempotency key failed"
            }
            Self::Abandoned => "The request with this idempotency key was abandoned",
            Self::OtherCredential { .. } => {
                "This request was already executed with another credential"
            }
            Self::ResponseNotKept { .. } => {
                "The request was executed, but its response was not kept"
            }
            Self::StoreUnavailable => "The idempotency store is unavailable",
            Self::StoreFull => "The idempotency store is full",
            Self::OverShare => "This caller uses more than its share",
            Self::ExecutionUnavailable => "The request can't be executed at the moment",
            Self::Misconfigured => "This route is misconfigured",
        }
    }

    /// What happened and what to do. `should_retry` is what the refusal's headers say.
    pub(super) fn detail(&self, should_retry: bool) -> String {
        match self {
            Self::MissingKey { place } => format!(
                "Send {place} with a value that is unique to this operation, such as a UUID, and send \
                 the same value again when you retry it."
            ),
            Self::InvalidKey { why } | Self::InvalidScope { why } | Self::Unauthenticated { why } | Self::InvalidRequest { why } => {
                format!("{why}. Nothing was executed.")
            }
            Self::GrpcNotProtected => "A retry of a gRPC request could run again. Nothing was executed.".to_owned(),
            Self::GrpcNotUnary { why } => format!("{why}. Nothing was executed."),
            Self::UpgradeNotProtected => {
                "Send the request without the header Upgrade. Nothing was executed.".to_owned()
            }
            Self::BodyTimeout => "Nothing was executed. Send the request again with the same key.".to_owned(),
            Self::PayloadTooLarge { limit } => {
                format!("At most {limit} bytes are accepted here. Nothing was executed.")
            }
            Self::InFlight { retry_after } => format!(
                "Send the same request with the same key in {retry_after} s, to learn how the first one has ended."
            ),
            Self::StillRunning { retry_after } => format!(
                "The service has not answered yet. Send the same request with the same key in {retry_after} s, to learn \
                 how it has ended. Don't use a new key."
            ),
            Self::Mismatch => "The method, the host, the path, the query, the body or a compared header differs \
                               from the request this key was first used for. Use a new key for a new request; \
                               nothing was executed."
                .to_owned(),
            Self::Failed { reason } | Self::NoAnswer { reason } => {
                let advice = if should_retry { RELEASED } else { RETAINED };
                format!("Its outcome is {}. {advice}", describe_outcome(*reason))
            }
            Self::Abandoned => format!("The proxy that executed it stopped before the outcome was known. {RETAINED}"),
            Self::OtherCredential { .. } => format!(
                "The same request has already run with another token or session, so its response is not replayed to this one. {RETAINED}"
            ),
            Self::ResponseNotKept { status, end, .. } => {
                explain_not_kept(&format!("The service answered {status}"), *end, should_retry)
            }
            Self::StoreUnavailable => {
                "Nothing was forwarded. Send the request again with the same key.".to_owned()
            }
            Self::StoreFull => {
                "Nothing was forwarded. Send the request again later with the same key.".to_owned()
            }
            Self::OverShare => "The remaining capacity is reserved for other callers. Nothing was executed. Send the request again later \
                                with the same key."
                .to_owned(),
            Self::ExecutionUnavailable => {
                "Nothing was executed. Send the request again later with the same key.".to_owned()
            }
            Self::Misconfigured => {
                "The proxy's idempotency filter is misconfigured for this route. Nothing was forwarded."
                    .to_owned()
            }
        }
    }

    /// Like [`Self::detail`], for a gRPC call, where the HTTP status 200 says nothing.
    pub(super) fn grpc_detail(&self, should_retry: bool) -> String {
        let Self::ResponseNotKept {
            status: 200, end, ..
        } = self
        else {
            return self.detail(should_retry);
        };

        let code = self
            .original_code()
            .map(|code| format!(" {code}"))
            .unwrap_or_default();
        explain_not_kept(&format!("The service answered{code}"), *end, should_retry)
    }

    /// The class of the error, in the terms of Stripe's and OpenAI's APIs.
    pub(super) const fn error_type(&self) -> &'static str {
        match self {
            Self::MissingKey { .. } | Self::InvalidKey { .. } | Self::Mismatch => {
                "idempotency_error"
            }
            Self::InvalidScope { .. }
            | Self::Unauthenticated { .. }
            | Self::InvalidRequest { .. }
            | Self::GrpcNotProtected
            | Self::GrpcNotUnary { .. }
            | Self::UpgradeNotProtected
            | Self::BodyTimeout
            | Self::PayloadTooLarge { .. } => "invalid_request_error",
            Self::OverShare => "rate_limit_error",
            // A request that may have run must not get `idempotency_error`, which invites a retry
            // with a new key.
            Self::InFlight { .. }
            | Self::StillRunning { .. }
            | Self::Failed { .. }
            | Self::Abandoned
            | Self::OtherCredential { .. }
            | Self::ResponseNotKept { .. }
            | Self::StoreUnavailable
            | Self::StoreFull
            | Self::ExecutionUnavailable
            | Self::NoAnswer { .. }
            | Self::Misconfigured => "api_error",
        }
    }
}

const fn describe_outcome(reason: Reason) -> &'static str {
    match reason {
        Reason::Status(_) => "an error response of the service",
        Reason::Timeout => "unknown: the service did not answer in time",
        Reason::Reset => "unknown: the connection to the service was reset",
        Reason::Truncated => "unknown: the service's response was truncated",
        Reason::ClientGone => {
            "unknown: the client disconnected or cancelled before the service had answered"
        }
        Reason::Intermediary => "unknown: a proxy in front of the service lost it",
        Reason::Replaced => "unknown: the service's response was replaced on its way",
        Reason::Redirected => "unknown: it was redirected inside the proxy",
        Reason::Forgotten => "unknown: the key is older than the records that are kept",
    }
}

/// Completes the sentence `answered` with why the client gets no response, and what a retry would
/// do.
fn explain_not_kept(answered: &str, end: ClaimEnd, should_retry: bool) -> String {
    match end {
        ClaimEnd::Fail(_) | ClaimEnd::Release(_) => format!(
            "{answered}, but the response could not be delivered. {}",
            if should_retry { RELEASED } else { RETAINED }
        ),
        ClaimEnd::Complete => format!(
            "{answered}; the response was too large, streamed or incomplete, can't be sent to this client, or the service \
             asked not to keep it. It will not be executed again under this key. Read the result from the service."
        ),
    }
}

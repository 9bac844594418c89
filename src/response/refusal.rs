//! The filter's refusals as problem details (RFC 9457), one stable type per meaning.

use serde::Serialize;

use super::reply::LocalReply;
use crate::config::Statuses;
use crate::http::headers::{HeaderBlock, serialize_pairs};
use crate::record::Reason;
use crate::request::key::{IdempotencyKey, StoreKey};
use crate::response::outcome::{UNREADABLE, is_unreadable_text};

/// Marks a refusal for an outer hop of this filter, which must not keep it as the upstream's answer.
pub const REFUSAL_HEADER: &str = "x-idempotency-refusal";

/// Identifies the refused key, because a service may forward refusal headers from its own calls with other keys.
pub const REFUSED_KEY_HEADER: &str = "x-idempotency-refused-key";

/// Returns another hop's refusal mark for this key, or [`UNREADABLE`].
#[must_use]
pub fn refusal_mark<'a>(headers: &'a HeaderBlock, status: u16, key: &IdempotencyKey) -> Option<&'a [u8]> {
    if is_unreadable_text(headers, status) {
        return Some(UNREADABLE);
    }
    let mark = headers.first(REFUSAL_HEADER).filter(|_| status >= 400)?;
    let refused = headers.first(REFUSED_KEY_HEADER)?;
    (refused == key.digits().as_str().as_bytes()).then_some(mark)
}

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
    /// The method, host or path is ambiguous.
    InvalidRequest { why: String },
    /// gRPC has no single response to store.
    GrpcNotProtected,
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
    /// The key was used for another request.
    Mismatch,
    /// The execution failed.
    Failed { reason: Reason },
    /// The execution was abandoned.
    Abandoned,
    /// Executed, but the response was not kept.
    ResponseNotKept {
        /// The original status.
        status: u16,
        /// Its `Location` and `ETag`.
        headers: Vec<(Vec<u8>, Vec<u8>)>,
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

#[derive(Serialize)]
struct Body<'a> {
    r#type: &'a str,
    title: &'a str,
    status: u16,
    detail: &'a str,
    /// Identifies the record for operators.
    #[serde(skip_serializing_if = "Option::is_none")]
    instance: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    original_status: Option<u16>,
}

impl Problem {
    /// The last segment of the type URI, also the value of [`REFUSAL_HEADER`].
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::MissingKey { .. } => "missing-key",
            Self::InvalidKey { .. } => "invalid-key",
            Self::InvalidScope { .. } => "invalid-scope",
            Self::InvalidRequest { .. } => "invalid-request",
            Self::GrpcNotProtected => "grpc-not-protected",
            Self::UpgradeNotProtected => "upgrade-not-protected",
            Self::BodyTimeout => "body-timeout",
            Self::PayloadTooLarge { .. } => "payload-too-large",
            Self::InFlight { .. } => "in-flight",
            Self::Mismatch => "mismatch",
            Self::Failed { .. } => "failed",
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
            Self::InvalidScope { .. } => "idempotency_invalid_scope",
            Self::InvalidRequest { .. } => "idempotency_invalid_request",
            Self::GrpcNotProtected => "idempotency_grpc_not_protected",
            Self::UpgradeNotProtected => "idempotency_upgrade_not_protected",
            Self::BodyTimeout => "idempotency_body_timeout",
            Self::PayloadTooLarge { .. } => "idempotency_payload_too_large",
            Self::InFlight { .. } => "idempotency_in_flight",
            Self::Mismatch => "idempotency_mismatch",
            Self::Failed { .. } => "idempotency_failed",
            Self::Abandoned => "idempotency_abandoned",
            Self::ResponseNotKept { .. } => "idempotency_response_not_kept",
            Self::StoreUnavailable => "idempotency_store_unavailable",
            Self::StoreFull => "idempotency_store_full",
            Self::OverShare => "idempotency_over_share",
            Self::ExecutionUnavailable => "idempotency_execution_unavailable",
            Self::NoAnswer { .. } => "idempotency_no_answer",
            Self::Misconfigured => "idempotency_misconfigured",
        }
    }

    /// A short summary, the same for every occurrence.
    #[must_use]
    pub const fn title(&self) -> &'static str {
        match self {
            Self::MissingKey { .. } => "An idempotency key is required",
            Self::InvalidKey { .. } => "The idempotency key is not valid",
            Self::InvalidScope { .. } => "The caller of this request could not be determined",
            Self::InvalidRequest { .. } => "The request is not valid",
            Self::GrpcNotProtected => "gRPC is not accepted here",
            Self::UpgradeNotProtected => "Protocol upgrades are not accepted here",
            Self::BodyTimeout => "The request body did not arrive in time",
            Self::PayloadTooLarge { .. } => "The request body is too large",
            Self::InFlight { .. } => "A request with this idempotency key is still being executed",
            Self::Mismatch => "This idempotency key was used for a different request",
            Self::Failed { .. } | Self::NoAnswer { .. } => "The request with this idempotency key failed",
            Self::Abandoned => "The request with this idempotency key was abandoned",
            Self::ResponseNotKept { .. } => "The request was executed, but its response was not kept",
            Self::StoreUnavailable => "The idempotency store is unavailable",
            Self::StoreFull => "The idempotency store is full",
            Self::OverShare => "This caller uses more than its share",
            Self::ExecutionUnavailable => "The request can't be executed at the moment",
            Self::Misconfigured => "This route is misconfigured",
        }
    }

    /// The configured status.
    #[must_use]
    pub const fn status(&self, statuses: &Statuses) -> u16 {
        match self {
            Self::MissingKey { .. } => statuses.missing_key,
            Self::InvalidKey { .. } => statuses.invalid_key,
            Self::InvalidScope { .. } => statuses.invalid_scope,
            Self::InvalidRequest { .. } => statuses.invalid_request,
            Self::GrpcNotProtected => statuses.grpc_not_protected,
            Self::UpgradeNotProtected => statuses.upgrade_not_protected,
            Self::BodyTimeout => statuses.body_timeout,
            Self::PayloadTooLarge { .. } => statuses.payload_too_large,
            Self::InFlight { .. } => statuses.in_flight,
            Self::Mismatch => statuses.mismatch,
            Self::Failed { .. } => statuses.failed,
            Self::Abandoned => statuses.abandoned,
            Self::ResponseNotKept { .. } => statuses.response_not_kept,
            Self::StoreUnavailable => statuses.store_unavailable,
            Self::StoreFull => statuses.store_full,
            Self::OverShare => statuses.over_share,
            Self::ExecutionUnavailable => statuses.execution_unavailable,
            // Match Envoy's own status.
            Self::NoAnswer { reason: Reason::Timeout } => 504,
            Self::NoAnswer { .. } => 502,
            Self::Misconfigured => 500,
        }
    }

    fn detail(&self) -> String {
        match self {
            Self::MissingKey { place } => format!(
                "Send {place} with a value that is unique to this operation, such as a UUID, and send \
                 the same value again when you retry it."
            ),
            Self::InvalidKey { why } | Self::InvalidScope { why } | Self::InvalidRequest { why } => {
                format!("{why}. Nothing was executed.")
            }
            Self::GrpcNotProtected => "A retry of a gRPC request could run again. Nothing was executed.".to_owned(),
            Self::UpgradeNotProtected => {
                "Send the request without the header Upgrade. Nothing was executed.".to_owned()
            }
            Self::BodyTimeout => "Nothing was executed. Send the request again with the same key.".to_owned(),
            Self::PayloadTooLarge { limit } => {
                format!("At most {limit} bytes are accepted here. Nothing was executed.")
            }
            Self::InFlight { retry_after } => format!(
                "Send the same request again in {retry_after} s: you will get the response of the first one."
            ),
            Self::Mismatch => "The method, the host, the path, the query, the body or a compared header differs \
                               from the request this key was first used for. Use a new key for a new request; \
                               nothing was executed."
                .to_owned(),
            Self::Failed { reason } | Self::NoAnswer { reason } => format!(
                "Its outcome is {}. It may have taken effect and will not be executed again under this key. Find \
                 out what happened before you use a new key.",
                match reason {
                    Reason::Status(_) => "an error response of the service",
                    Reason::Timeout => "unknown: the service did not answer in time",
                    Reason::Reset => "unknown: the connection to the service was reset",
                    Reason::Truncated => "unknown: the service's response was truncated",
                    Reason::ClientGone => "unknown: the client disconnected before the service had answered",
                    Reason::Intermediary => "unknown: a proxy in front of the service lost it",
                    Reason::Replaced => "unknown: the service's response was replaced on its way",
                    Reason::Redirected => "unknown: it was redirected inside the proxy",
                }
            ),
            Self::Abandoned => "The proxy that executed it stopped before the outcome was known. It may have taken \
                                effect and will not be executed again under this key. Find out what happened \
                                before you use a new key."
                .to_owned(),
            Self::ResponseNotKept { status, .. } => format!(
                "The service answered {status}; the response was too large, streamed or incomplete, or had trailers. \
                 It will not be executed again under this key. Read the result from the service."
            ),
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

    /// Builds the local reply.
    ///
    /// `key`: the key that is refused and its record, unless the request has none.
    #[must_use]
    pub fn into_reply(
        self,
        statuses: &Statuses,
        type_base: &str,
        key: Option<(&IdempotencyKey, &StoreKey)>,
    ) -> LocalReply {
        let status = self.status(statuses);
        let kind = self.kind();
        let type_uri = format!("{type_base}{kind}");
        let detail = self.detail();
        let reason = match &self {
            Self::Failed { reason } | Self::NoAnswer { reason } => Some(reason.as_str()),
            Self::Abandoned => Some("abandoned"),
            Self::MissingKey { .. }
            | Self::InvalidKey { .. }
            | Self::InvalidScope { .. }
            | Self::InvalidRequest { .. }
            | Self::GrpcNotProtected
            | Self::UpgradeNotProtected
            | Self::BodyTimeout
            | Self::PayloadTooLarge { .. }
            | Self::InFlight { .. }
            | Self::Mismatch
            | Self::ResponseNotKept { .. }
            | Self::StoreUnavailable
            | Self::StoreFull
            | Self::OverShare
            | Self::ExecutionUnavailable
            | Self::Misconfigured => None,
        };
        let original_status = if let Self::ResponseNotKept { status, .. }
        | Self::Failed { reason: Reason::Status(status @ 1..) } = &self
        {
            Some(*status)
        } else {
            None
        };
        let instance =
            key.map(|(_, record)| format!("urn:envoy-idempotency:records/{}", record.short_hex().as_str()));
        let title = self.title();
        let body =
            Body { r#type: &type_uri, title, status, detail: &detail, instance, reason, original_status };
        // Strings and numbers always serialize; an empty body would still carry the status and the type header.
        let content = serde_json::to_vec(&body).unwrap_or_default();
        let link = format!("<{type_uri}>; rel=\"describedby\"");
        let retry_after = match &self {
            Self::InFlight { retry_after } => Some(retry_after.to_string()),
            Self::StoreUnavailable | Self::ExecutionUnavailable => Some("1".to_owned()),
            Self::MissingKey { .. }
            | Self::InvalidKey { .. }
            | Self::InvalidScope { .. }
            | Self::InvalidRequest { .. }
            | Self::GrpcNotProtected
            | Self::UpgradeNotProtected
            | Self::BodyTimeout
            | Self::PayloadTooLarge { .. }
            | Self::Mismatch
            | Self::Failed { .. }
            | Self::NoAnswer { .. }
            | Self::Abandoned
            | Self::ResponseNotKept { .. }
            // Space is freed when records expire, which can take as long as `record_ttl`.
            | Self::StoreFull
            | Self::OverShare
            | Self::Misconfigured => None,
        };
        let mut pairs: Vec<(&[u8], &[u8])> = vec![
            (b"content-type", b"application/problem+json"),
            (b"cache-control", b"no-store"),
            (b"link", link.as_bytes()),
            (REFUSAL_HEADER.as_bytes(), kind.as_bytes()),
        ];
        let refused = key.map(|(key, _)| key.digits());
        if let Some(digits) = &refused {
            pairs.push((REFUSED_KEY_HEADER.as_bytes(), digits.as_str().as_bytes()));
        }
        if let Some(seconds) = &retry_after {
            pairs.push((b"retry-after", seconds.as_bytes()));
        }
        if let Self::ResponseNotKept { headers, .. } = &self {
            pairs.extend(headers.iter().map(|(name, value)| (name.as_slice(), value.as_slice())));
        }
        LocalReply {
            status,
            headers: serialize_pairs(&pairs),
            content,
            body_at: 0,
            code_details: self.code_details(),
        }
    }
}

/// Computes `Retry-After` in seconds (RFC 9110 section 10.2.3): the usual execution time minus `elapsed`, capped by
/// the remaining lease and by 30 s, and at least 1 s.
#[must_use]
pub fn retry_after_seconds(
    usual: std::time::Duration,
    elapsed: std::time::Duration,
    remaining: std::time::Duration,
) -> u64 {
    let millis =
        usual.saturating_sub(elapsed).min(remaining).min(std::time::Duration::from_secs(30)).as_millis();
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
        assert_eq!(retry_after_seconds(Duration::from_millis(2100), Duration::ZERO, SECOND * 60), 3);
    }

    fn statuses() -> Statuses {
        let json = br#"{"store": {"shared_data": {}}, "rules": [{"name": "r", "scope": "shared"}]}"#;
        crate::config::load(json).unwrap().statuses
    }

    #[test]
    fn a_refusal_is_a_problem_with_type_link_and_mark() {
        let reply = Problem::InFlight { retry_after: 3 }.into_reply(
            &statuses(),
            "https://docs.example/problems/",
            None,
        );
        let headers = HeaderBlock::parse(reply.headers.clone()).unwrap();
        assert_eq!(reply.status, 409);
        assert_eq!(headers.first("content-type"), Some(&b"application/problem+json"[..]));
        assert_eq!(headers.first("retry-after"), Some(&b"3"[..]));
        assert_eq!(headers.first("x-idempotency-refusal"), Some(&b"in-flight"[..]));
        assert_eq!(
            headers.first("link"),
            Some(&b"<https://docs.example/problems/in-flight>; rel=\"describedby\""[..])
        );
        let body: serde_json::Value = serde_json::from_slice(reply.body()).unwrap();
        assert_eq!(body["type"], "https://docs.example/problems/in-flight");
        assert_eq!(body["status"], 409);
    }

    #[test]
    fn only_what_waiting_helps_carries_retry_after() {
        for (problem, expected) in [
            (Problem::Mismatch, false),
            (Problem::Failed { reason: Reason::Timeout }, false),
            (Problem::Abandoned, false),
            (Problem::ResponseNotKept { status: 201, headers: vec![] }, false),
            (Problem::StoreUnavailable, true),
            (Problem::StoreFull, false),
            (Problem::OverShare, false),
            (Problem::ExecutionUnavailable, true),
            (Problem::NoAnswer { reason: Reason::Timeout }, false),
        ] {
            let kind = problem.kind();
            let reply = problem.into_reply(&statuses(), "https://docs.example/", None);
            let headers = HeaderBlock::parse(reply.headers).unwrap();
            assert_eq!(headers.first("retry-after").is_some(), expected, "{kind}");
        }
    }
}

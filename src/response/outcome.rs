//! How an execution ended, and what that means for its claim.
//!
//! A release lets a retry run. So it needs proof that nothing ran, the word of the service, or a
//! setting of the rule. Whatever is uncertain is a failure.

pub use super::code_details::VIA_UPSTREAM;
pub use super::doubt::{MAX_REFUSAL_TIME, is_doubted};
use super::grpc_status::{Ending, GrpcHead};
pub use super::hop::HopReply;
use super::intermediary::is_intermediary_failure;
pub use super::intermediary::{
    MAX_ERROR_PREFIX_BYTES, has_service_time, may_be_intermediary, may_become_intermediary,
    may_report_loss,
};
pub use super::source::{
    ClosingFacts, ExecutionFacts, ResponseFacts, ResponseSource, UNKNOWN_ATTEMPTS, closed_reason,
    execution_source, grpc_callout_source, response_source,
};
use super::verdict::{RecordTerms, Verdict};
use crate::config::{OnFailure, Rule, StatusMeaning};
use crate::http::grpc::Code;
use crate::http::grpc::STATUS;
use crate::http::headers::HeaderBlock;
use crate::record::Reason;

/// How an execution ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The upstream's response is kept and replayed.
    Completed,
    /// The upstream's status or header says that it did not process the request.
    NotProcessed,
    /// The upstream redirected the client to another target, with the same request.
    ClientRedirected,
    /// The request did not reach an upstream.
    NotSent,
    /// The request may have taken effect.
    Failed(Reason),
}

/// How a claim ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimEnd {
    /// A completed record.
    Complete,
    /// A failed record.
    Fail(Reason),
    Release(Released),
}

/// Why a claim was released.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Released {
    /// A status that means "not processed".
    Status,
    /// The service's control header, or the header of `not_processed`.
    Header,
    /// The request did not reach an upstream.
    NotSent,
    /// A failure under `on_failure: release` or `on_unknown: release`.
    Failure,
}

/// Classifies an upstream response whose headers say nothing of its record, and whose status is not
/// in doubt. See [`Verdict::outcome`] and [`is_doubted`].
#[must_use]
pub fn upstream_outcome(rule: &Rule, status: u16, refusal: Option<&[u8]>, body: &[u8]) -> Outcome {
    Verdict::from_status(rule, status).outcome(refusal.map(HopReply::from_kind), body)
}

/// Classifies a gRPC response that has nothing but this status.
#[must_use]
pub fn grpc_outcome(rule: &Rule, code: Code) -> Outcome {
    let head = HeaderBlock::from_pairs([(STATUS, code.number().to_string())]);
    GrpcHead::new(&head, rule, true, false)
        .classify(Ending::TrailersOnly(&head), rule)
        .outcome(None, &[])
}

impl Verdict {
    /// Decides how the execution ended, from this verdict, what another `hop` has answered and the
    /// body. `body` is the whole body or at least its first `MAX_ERROR_PREFIX_BYTES`.
    #[must_use]
    pub fn outcome(&self, hop: Option<HopReply>, body: &[u8]) -> Outcome {
        match hop {
            Some(HopReply::TemporaryRefusal) => return Outcome::NotProcessed,
            Some(HopReply::RefusalAfterFailure) => return Outcome::Failed(Reason::Intermediary),
            Some(HopReply::OtherRefusal | HopReply::EncodedError) | None => {}
        }

        if self.is_sent_elsewhere {
            return Outcome::ClientRedirected;
        }
        let may_be_lost = self.may_be_proxy_error
            && (hop == Some(HopReply::EncodedError) || is_intermediary_failure(body));
        if may_be_lost {
            return Outcome::Failed(Reason::Intermediary);
        }

        match self.meaning {
            StatusMeaning::Replay => Outcome::Completed,
            StatusMeaning::Release => Outcome::NotProcessed,
            StatusMeaning::Failure => Outcome::Failed(self.failure),
        }
    }
}

impl RecordTerms {
    /// Decides how the claim ends under these terms and the rule.
    #[must_use]
    pub fn claim_end(&self, rule: &Rule, outcome: Outcome) -> ClaimEnd {
        match (self.stated, outcome) {
            (Some(StatusMeaning::Release), Outcome::NotProcessed) => {
                ClaimEnd::Release(Released::Header)
            }
            // The service has stated that the request ran, so no policy may release it. This holds
            // even if the body looks like the error of a proxy, which the service may be quoting.
            (Some(StatusMeaning::Replay | StatusMeaning::Failure), Outcome::Failed(reason)) => {
                ClaimEnd::Fail(reason)
            }
            _ => claim_end(rule, outcome),
        }
    }
}

/// Decides how the claim ends under the rule.
#[must_use]
pub fn claim_end(rule: &Rule, outcome: Outcome) -> ClaimEnd {
    match outcome {
        Outcome::Completed => ClaimEnd::Complete,
        Outcome::NotProcessed | Outcome::ClientRedirected => ClaimEnd::Release(Released::Status),
        Outcome::NotSent => ClaimEnd::Release(Released::NotSent),
        Outcome::Failed(reason) => {
            let policy = match reason {
                Reason::Status(_) => rule.on_failure,
                Reason::Timeout
                | Reason::Reset
                | Reason::Truncated
                | Reason::ClientGone
                | Reason::Intermediary
                | Reason::Replaced
                | Reason::Redirected => rule.on_unknown,
                // A release would gain nothing: the retry is refused again, and no operator sees
                // it.
                Reason::Forgotten => OnFailure::Retain,
            };
            match policy {
                OnFailure::Retain => ClaimEnd::Fail(reason),
                OnFailure::Release => ClaimEnd::Release(Released::Failure),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::policy::fixture;

    #[test]
    #[rustfmt::skip]
    fn an_upstream_proxys_error_text_means_the_request_may_have_run() {
        let lost =
            |rest: &str| format!("upstream connect error or disconnect/reset before headers{rest}");
        let refused =
            "remote connection failure, transport failure reason: delayed connect error: 111";
        for (body, expected) in [
            (lost(". reset reason: connection termination").as_str(), true),
            (&lost(". reset reason: remote reset"), true),
            (&lost(". retried and the latest reset reason: remote connection failure"), true),
            (&lost(&format!(". reset reason: {refused}")), false),
            (&lost(". reset reason: overflow"), false),
            (&lost(". reset reason: overflowing"), true),
            (&lost(". reset reason: remote refused stream reset"), false),
            (&lost(""), true),
            ("upstream request timeout", true),
            ("upstream max stream duration reached", true),
            ("downstream duration timeout", true),
            ("no healthy upstream", false),
            ("{\"error\":\"busy\"}", false),
            ("", false),
        ] {
            let outcome = upstream_outcome(&fixture::rule(), 500, None, body.as_bytes());
            let reason = if expected {
                Reason::Intermediary
            } else {
                Reason::Status(500)
            };
            assert_eq!(outcome, Outcome::Failed(reason), "{body}");
        }
    }

    #[test]
    fn an_upstreams_status_decides_by_the_rule() {
        let rule = fixture::rule();
        let outcome = |status, refusal: Option<&str>, body: &str| {
            upstream_outcome(&rule, status, refusal.map(str::as_bytes), body.as_bytes())
        };

        assert_eq!(outcome(201, None, ""), Outcome::Completed);
        assert_eq!(outcome(302, None, ""), Outcome::Completed);
        assert_eq!(outcome(404, None, ""), Outcome::Completed);
        assert_eq!(outcome(307, None, ""), Outcome::ClientRedirected);
        assert_eq!(outcome(308, None, ""), Outcome::ClientRedirected);
        assert_eq!(outcome(429, None, ""), Outcome::NotProcessed);
        assert_eq!(outcome(503, None, "busy"), Outcome::NotProcessed);

        assert_eq!(outcome(500, None, ""), Outcome::Failed(Reason::Status(500)));
        assert_eq!(
            outcome(504, None, "upstream request timeout"),
            Outcome::Failed(Reason::Intermediary)
        );
        assert_eq!(
            outcome(
                503,
                None,
                "upstream connect error or disconnect/reset before headers. reset reason: remote reset"
            ),
            Outcome::Failed(Reason::Intermediary)
        );

        // The upstream may be another such filter, whose refusal says whether the request may have
        // run.
        for refusal in [
            "in-flight",
            "store-unavailable",
            "store-full",
            "body-timeout",
        ] {
            assert_eq!(
                outcome(503, Some(refusal), ""),
                Outcome::NotProcessed,
                "{refusal}"
            );
        }
        assert_eq!(
            outcome(424, Some("failed"), ""),
            Outcome::Failed(Reason::Intermediary)
        );
        assert_eq!(
            outcome(424, Some("abandoned"), ""),
            Outcome::Failed(Reason::Intermediary)
        );
        assert_eq!(outcome(422, Some("mismatch"), ""), Outcome::Completed);
    }

    #[test]
    fn failures_by_status_and_unknown_outcomes_have_a_policy_each() {
        use OnFailure::{Release, Retain};
        for (on_failure, on_unknown) in [(Release, Retain), (Retain, Release)] {
            let rule = Rule {
                on_failure,
                on_unknown,
                ..fixture::rule()
            };

            for reason in Reason::ALL.into_iter().chain([Reason::Status(500)]) {
                let policy = if matches!(reason, Reason::Status(_)) {
                    on_failure
                } else if reason == Reason::Forgotten {
                    Retain
                } else {
                    on_unknown
                };
                let expected = match policy {
                    Release => ClaimEnd::Release(Released::Failure),
                    Retain => ClaimEnd::Fail(reason),
                };
                assert_eq!(claim_end(&rule, Outcome::Failed(reason)), expected);
            }

            assert_eq!(
                claim_end(&rule, Outcome::NotSent),
                ClaimEnd::Release(Released::NotSent)
            );
        }
    }
}

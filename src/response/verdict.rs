//! What the status of a response means for its record: by the rule's status lists, unless the
//! service says otherwise.
//!
//! The service does so in the headers that the rule's `control` and `not_processed` name.

use std::time::Duration;

use super::control::{Directives, Malformed};
use crate::config::{Control, NotProcessed, Rule, StatusMeaning};
use crate::http::grpc::Code;
use crate::http::header_names::REFUSAL_HEADER;
use crate::http::headers::{HeaderBlock, trim_ows};
use crate::http::protocol::is_grpc;
use crate::record::Reason;

/// The meaning of a response's status. Its body or an early end can still show that the outcome is
/// unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Verdict {
    pub status: u16,
    pub meaning: StatusMeaning,
    /// The reason, if the meaning is a failure.
    pub failure: Reason,
    /// A 2xx, or gRPC's OK.
    pub is_success: bool,
    /// The client is told to send the same request to another target.
    pub is_sent_elsewhere: bool,
    /// Only the body shows whether this is the error of a proxy that lost the request.
    pub may_be_proxy_error: bool,
    /// Only a tombstone may be kept.
    pub omits_response: bool,
    pub terms: RecordTerms,
    pub objection: Option<Objection>,
}

/// What the service has asked for its record, within the limits of the rule. The default is to have
/// asked nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RecordTerms {
    /// The outcome that the service has stated in a header.
    pub stated: Option<StatusMeaning>,
    record_ttl: Option<Duration>,
    failed_ttl: Option<Duration>,
}

/// Why a control header is not obeyed as it stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Objection {
    Malformed,
    /// The header releases a success without `release_success`.
    ReleaseOfSuccess,
    TtlTooLong,
    TtlTooShort,
}

impl Verdict {
    /// Classifies a response by its status alone.
    #[must_use]
    pub fn from_status(rule: &Rule, status: u16) -> Self {
        let meaning = rule.statuses.meaning(status);
        Self {
            status,
            meaning,
            failure: Reason::Status(status),
            is_success: matches!(status, 200..300),
            is_sent_elsewhere: is_sent_elsewhere(rule, status),
            // Envoy never reports a lost request with a status that is replayed.
            may_be_proxy_error: meaning != StatusMeaning::Replay,
            omits_response: false,
            terms: RecordTerms::default(),
            objection: None,
        }
    }

    /// Classifies a response that, as far as its head shows, is the service's own.
    #[must_use]
    pub fn from_service_response(
        rule: &Rule,
        status: u16,
        headers: &HeaderBlock,
        passes_on_refusal: bool,
    ) -> Self {
        let mut verdict = Self::from_status(rule, status);
        if status < 200 {
            return verdict;
        }

        // The service has run, and passes on the refusal of a request of its own. That refusal's
        // status says nothing about what the service did before.
        let is_stored_success = status < 400 && verdict.meaning == StatusMeaning::Replay;
        if passes_on_refusal && !is_stored_success {
            verdict.meaning = StatusMeaning::Failure;
            verdict.is_sent_elsewhere = false;
        }

        verdict.apply_service_headers(rule, headers, passes_on_refusal);
        // A proxy's route can add any header to the proxy's own errors.
        verdict.may_be_proxy_error |= status >= 400 && verdict.meaning != StatusMeaning::Replay;
        verdict
    }

    /// The verdict of a gRPC response, whose HTTP status is 200 whatever has happened.
    pub(super) fn from_grpc_status(
        meaning: StatusMeaning,
        failure: Reason,
        is_success: bool,
    ) -> Self {
        Self {
            status: 200,
            meaning,
            failure,
            is_success,
            is_sent_elsewhere: false,
            may_be_proxy_error: false,
            omits_response: false,
            terms: RecordTerms::default(),
            objection: None,
        }
    }

    /// Applies what the service says with `not_processed` and `control`.
    pub(super) fn apply_service_headers(
        &mut self,
        rule: &Rule,
        headers: &HeaderBlock,
        passes_on_refusal: bool,
    ) {
        // A refusal of this filter may also ask for the retry of a request that ran.
        if !self.is_success
            && !passes_on_refusal
            && let Some(mark) = &rule.not_processed
            && says_not_processed(headers, mark)
        {
            self.set_stated_outcome(StatusMeaning::Release);
        }

        if let Some(control) = &rule.control {
            match Directives::parse(headers.lines(&control.header)) {
                Ok(directives) => self.apply_directives(directives, control, rule),
                Err(Malformed) => self.objection = Some(Objection::Malformed),
            }
        }
    }

    /// Releases the key of a request that the service has only validated, unless the service has
    /// stated another outcome.
    pub(super) fn release_as_validated(&mut self) {
        if self.terms.stated.is_none() {
            self.set_stated_outcome(StatusMeaning::Release);
        }
    }

    /// Whether the head alone shows a success that the rule replays, so that the claim is kept. The
    /// caller can then skip reading Envoy's code details and attempt count. For gRPC this assumes
    /// the status OK, and the caller must check again at the trailers.
    ///
    /// Returns `false` under `control` or `mcp`, with which the service may release even a success.
    /// `end` says that the head is the whole response.
    #[must_use]
    pub fn is_always_kept(rule: &Rule, status: u16, headers: &HeaderBlock, end: bool) -> bool {
        let is_kept = match &rule.grpc_calls {
            Some(calls) => {
                let awaits_status = status == 200 && !end && is_grpc(headers);
                awaits_status
                    && headers.first(REFUSAL_HEADER).is_none()
                    && calls.meaning(Code::Ok.number()) == StatusMeaning::Replay
            }
            None => {
                let verdict = Self::from_status(rule, status);
                verdict.is_success && verdict.meaning == StatusMeaning::Replay
            }
        };

        is_kept && rule.control.is_none() && !rule.mcp
    }

    /// Applies the directives of a control header, as far as the rule allows them. What it does not
    /// allow is noted in `objection`.
    fn apply_directives(&mut self, directives: Directives, control: &Control, rule: &Rule) {
        // A status in `release_statuses` has the operator's consent already.
        let may_release =
            !self.is_success || control.release_success || self.meaning == StatusMeaning::Release;
        match directives.outcome {
            Some(StatusMeaning::Release) if !may_release => {
                self.objection = Some(Objection::ReleaseOfSuccess)
            }
            Some(outcome) => self.set_stated_outcome(outcome),
            None => {}
        }

        self.omits_response = directives.omits_response;
        if let Some(asked) = directives.ttl {
            self.set_ttl(asked, control, rule);
        }
    }

    /// Sets the record's TTL to what the service has `asked` for, within the rule's limits.
    fn set_ttl(&mut self, asked: Duration, control: &Control, rule: &Rule) {
        let (ttl, usual) = match self.meaning {
            StatusMeaning::Replay => (&mut self.terms.record_ttl, rule.record_ttl),
            StatusMeaning::Failure => (&mut self.terms.failed_ttl, rule.failed_ttl),
            StatusMeaning::Release => return,
        };

        // This is the shortest TTL that a rule may set. A shorter one would let the service release
        // the key without the consent of the operator.
        let min_ttl = rule.lock_ttl.saturating_mul(2);
        let max_ttl = usual.max(control.max_ttl.unwrap_or_default());
        *ttl = Some(asked.max(min_ttl).min(max_ttl));

        self.objection = self
            .objection
            .or((asked > max_ttl).then_some(Objection::TtlTooLong))
            .or((asked < min_ttl).then_some(Objection::TtlTooShort));
    }

    /// Replaces the meaning of the status with the outcome that the service has stated in a header.
    fn set_stated_outcome(&mut self, outcome: StatusMeaning) {
        // A 307 or 308 releases the claim already. It stays marked as a redirect, so that it is
        // still stored for the retries.
        if self.is_sent_elsewhere && outcome == StatusMeaning::Release {
            return;
        }

        self.meaning = outcome;
        self.terms.stated = Some(outcome);
        self.is_sent_elsewhere = false;
        // A failure that the service states falls under `on_failure`, not `on_unknown`. Only a gRPC
        // response has another reason here, and it has no failing HTTP status to record.
        if !matches!(self.failure, Reason::Status(_)) {
            self.failure = Reason::FAILURE_WITHOUT_STATUS;
        }
    }
}

impl RecordTerms {
    /// The life of a completed record.
    #[must_use]
    pub fn record_ttl(&self, rule: &Rule) -> Duration {
        self.record_ttl.unwrap_or(rule.record_ttl)
    }

    /// The life of a failed record. The service has a say in its own failure, but not in an unknown
    /// outcome.
    #[must_use]
    pub fn failed_ttl(&self, rule: &Rule, reason: Reason) -> Duration {
        match self.failed_ttl {
            Some(asked) if matches!(reason, Reason::Status(_)) => asked,
            Some(_) | None => rule.failed_ttl,
        }
    }
}

/// Whether this status tells the client to send the same request to another target (RFC 9110
/// sections 15.4.8 and 15.4.9). A rule may list such a status as an answer.
#[must_use]
pub fn is_sent_elsewhere(rule: &Rule, status: u16) -> bool {
    matches!(status, 307 | 308) && !rule.statuses.replay.contains(&status)
}

/// Whether the response has the `not_processed` header, with the configured value in every line.
///
/// Lines that contradict each other prove nothing.
fn says_not_processed(headers: &HeaderBlock, mark: &NotProcessed) -> bool {
    headers.first(&mark.header).is_some()
        && headers
            .lines(&mark.header)
            .all(|line| trim_ows(line).1 == mark.value.as_bytes())
}

//! Measures the response, and ends the claim as an enforced rule would have.

use super::record::{ShadowResponse, Status};
use super::{Phase, Shadow, report};
use crate::exchange::access_log::outcome_of_end;
use crate::exchange::control::report_ignored_control_header;
use crate::exchange::{Effect, StepContext, StoreOp};
use crate::http::headers::HeaderBlock;
use crate::metrics::Counter;
use crate::record::Reason;
use crate::response::capture::{Capture, Purpose, ResponseHead};
use crate::response::outcome::{
    ClaimEnd, ClosingFacts, Outcome, ResponseFacts, ResponseSource, VIA_UPSTREAM, closed_reason,
    response_source,
};
use crate::response::verdict::RecordTerms;
use crate::store::{ClaimRef, Write};

impl Shadow {
    /// Starts measuring an upstream's response. Any other response ends the claim at once.
    pub(super) fn on_response_head(
        &mut self,
        facts: &ResponseFacts<'_>,
        headers: Option<&HeaderBlock>,
        end: bool,
        cx: &mut StepContext<'_>,
    ) {
        // This response hides those of earlier attempts, which `enforce` would have stored.
        if facts.attempts.is_some_and(|attempts| attempts > 1) {
            cx.count(Counter::ShadowSeveralAttempts);
        }

        match response_source(facts, self.rule.trust_route_retries) {
            ResponseSource::Upstream => {}
            ResponseSource::NotSent => {
                return self.end_claim(Outcome::NotSent, ShadowResponse::Nothing, cx);
            }
            ResponseSource::Failed(Reason::Timeout) if self.detached.is_some() => {
                return self.end_without_response(Status::TIMED_OUT, cx);
            }
            ResponseSource::Failed(reason) => {
                return self.end_claim(Outcome::Failed(reason), ShadowResponse::Nothing, cx);
            }
        }

        if let Some(detached) = &mut self.detached {
            detached.note_wait(cx.now);
        }
        if let Some(headers) = headers {
            cx.warn_of_unstable_scope(&self.rule, &self.client_key, headers);
        }

        let head = ResponseHead {
            status: facts.status,
            headers,
            end,
            is_from_upstream: true,
            is_from_execution_listener: false,
            service_time: self.sending.service_time(facts, cx.now),
        };
        let request = cx.refusal_context.sent_request(&self.client_key);
        let capture = Capture::start(head, &self.rule, request, Purpose::Measure);
        self.response = Some(capture);

        if end {
            self.on_response_end(cx);
        }
    }

    /// Gives the capture the next part of the body. `skipped` counts the bytes that arrived but are
    /// not in `chunk`. An event stream counts as ended at its last event, even if it stays open.
    pub(super) fn on_response_body(
        &mut self,
        chunk: &[u8],
        skipped: usize,
        end: bool,
        cx: &mut StepContext<'_>,
    ) {
        let Some(capture) = &mut self.response else {
            return;
        };

        if let Some(detached) = &mut self.detached {
            detached.note_body(chunk.len().saturating_add(skipped));
        }
        capture.on_body(chunk, skipped, &self.rule);
        if end || capture.has_last_event() {
            self.on_response_end(cx);
        }
    }

    /// Ends the claim with the outcome of the complete response.
    pub(super) fn on_response_end(&mut self, cx: &mut StepContext<'_>) {
        let Some(mut capture) = self.response.take() else {
            return;
        };

        capture.end(&self.rule);
        self.end_with_response(&capture, capture.is_whole(), cx);
    }

    fn end_with_response(&mut self, capture: &Capture, is_kept: bool, cx: &mut StepContext<'_>) {
        self.note_response(capture, cx);

        let status = Status::from_response(capture);
        let kept = if is_kept {
            ShadowResponse::Whole(status)
        } else {
            ShadowResponse::Tombstone(status)
        };
        self.end_claim(capture.outcome(), kept, cx);
    }

    fn note_response(&mut self, capture: &Capture, cx: &mut StepContext<'_>) {
        self.terms = capture.verdict().terms;
        self.response_bytes = capture.measured_bytes();
        self.temporary_error = capture.temporary_error();
        report_ignored_control_header(capture.verdict(), &self.rule, cx);
        if let Phase::HoldingLease(_) = self.phase {
            cx.remove_mark_if_declined(capture, &self.rule, self.owner);
        }
    }

    /// Ends the claim when the stream closes, unless the response has ended it already.
    pub(super) fn on_closed(&mut self, facts: &ClosingFacts<'_>, cx: &mut StepContext<'_>) {
        let has_client_left = closed_reason(facts, false) == Reason::ClientGone;

        match &self.phase {
            Phase::Hashing { .. } => {
                // `enforce` neither claims nor forwards a request whose client leaves within the
                // body. But if the service has answered, the client may have left for that reason.
                if !has_client_left || facts.code_details == VIA_UPSTREAM {
                    cx.count(Counter::ShadowUnchecked);
                }
                self.phase = Phase::Done;
            }
            Phase::AwaitingClaim { ended: None, .. }
            | Phase::HoldingLease(_)
            | Phase::Comparing(_) => {
                if has_client_left && self.detached.is_some() {
                    self.end_as_detached(cx);
                } else {
                    self.end_as_cut_off(facts, cx);
                }
            }
            Phase::AwaitingClaim { ended: Some(_), .. } | Phase::Ending | Phase::Done => {}
        }
    }

    /// Ends the claim of a request that would have outlived its client. What has not arrived of
    /// the response is assumed to come.
    fn end_as_detached(&mut self, cx: &mut StepContext<'_>) {
        match self.response.take() {
            Some(capture) => self.end_with_response(&capture, capture.is_kept_so_far(), cx),
            None => self.end_without_response(Status::CLIENT_LEFT, cx),
        }
    }

    /// Completes the record of a request that Envoy has cancelled, but that would have gone on as
    /// a detached execution. `mark` takes the place of its status.
    fn end_without_response(&mut self, mark: Status, cx: &mut StepContext<'_>) {
        if let Some(detached) = &mut self.detached {
            detached.note_wait(cx.now);
        }
        self.end_claim(Outcome::Completed, ShadowResponse::Whole(mark), cx);
    }

    /// Ends the claim of a request that would have ended with its stream.
    fn end_as_cut_off(&mut self, facts: &ClosingFacts<'_>, cx: &mut StepContext<'_>) {
        let outcome = match &mut self.response {
            Some(capture) => capture.on_closed(facts, &self.rule),
            None => Some(Outcome::Failed(closed_reason(facts, false))),
        };
        let Some(outcome) = outcome else {
            return self.on_response_end(cx);
        };

        if let Some(capture) = self.response.take() {
            self.note_response(&capture, cx);
        }
        self.end_claim(outcome, ShadowResponse::Nothing, cx);
    }

    /// Sends the claim's final write, or compares a retry with its first try. If the store has yet
    /// to answer the claim, keeps the outcome until it does.
    pub(super) fn end_claim(
        &mut self,
        outcome: Outcome,
        kept: ShadowResponse,
        cx: &mut StepContext<'_>,
    ) {
        match std::mem::replace(&mut self.phase, Phase::Ending) {
            Phase::AwaitingClaim { digests, .. } => {
                self.phase = Phase::AwaitingClaim {
                    digests,
                    ended: Some((outcome, kept)),
                };
            }
            Phase::HoldingLease(lease) => self.write_outcome(lease.claim, outcome, kept, cx),
            // The first try may have failed as its retry does, and left a failed record.
            Phase::Comparing(Status::CLIENT_LEFT) => {
                let has_failed =
                    matches!(outcome, Outcome::Failed(reason) if reason != Reason::ClientGone);
                let has_timed_out = kept.status() == Some(Status::TIMED_OUT);
                if has_failed || has_timed_out || self.detached_failure().is_some() {
                    cx.count(Counter::ShadowUnchecked);
                }
                self.phase = Phase::Done;
            }
            Phase::Comparing(first) => {
                if let Some(retry) = kept.status() {
                    report::compare(first, retry, &self.rule, &self.key, cx);
                }
                self.phase = Phase::Done;
            }
            phase @ (Phase::Hashing { .. } | Phase::Ending | Phase::Done) => {
                self.phase = phase;
            }
        }
    }

    fn detached_failure(&self) -> Option<Reason> {
        self.detached.as_ref()?.failure
    }

    /// Sends the claim's final write, and reports how it ends.
    fn write_outcome(
        &mut self,
        claim: ClaimRef,
        outcome: Outcome,
        kept: ShadowResponse,
        cx: &mut StepContext<'_>,
    ) {
        let end = match self.detached_failure() {
            // Such an execution has no response, so the service's headers set no terms.
            Some(reason) => {
                cx.count(Counter::ShadowOverLimits);
                self.terms = RecordTerms::default();
                self.terms.claim_end(&self.rule, Outcome::Failed(reason))
            }
            None => self.terms.claim_end(&self.rule, outcome),
        };
        self.log(&outcome_of_end(end), claim.attempt, cx);

        if let (ClaimEnd::Complete, Some(error)) = (end, self.temporary_error) {
            cx.count(Counter::StoredWithRetryAfter);
            report::warn_of_temporary_error(error, &self.rule, cx);
        }

        let write = match end {
            ClaimEnd::Complete => {
                let record_ttl = self.terms.record_ttl(&self.rule);
                cx.env
                    .records
                    .byte_demand
                    .add(self.response_bytes, record_ttl);
                Write::Complete {
                    response: kept.encode(&self.body_hash, &cx.refusal_context.variant),
                    record_ttl,
                }
            }
            ClaimEnd::Fail(reason) => Write::Fail {
                reason,
                failed_ttl: self.terms.failed_ttl(&self.rule, reason),
                error: None,
            },
            ClaimEnd::Release(_) => Write::Release,
        };
        cx.env.records.end(&claim, &write, &self.rule, cx.now);
        if self.mark.is_some() {
            cx.env
                .records
                .count_mark(&claim, &write, self.rule.mode, cx.now);
        }
        cx.push(Effect::Store(StoreOp::End(claim, write)));
    }
}

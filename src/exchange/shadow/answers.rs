//! Counts what `enforce` would have done with the store's answers.

use std::rc::Rc;

use super::record::{BODY_HASH, ShadowResponse, Status, stored_value};
use super::{Phase, Shadow};
use crate::exchange::lease::Lease;
use crate::exchange::{Effect, StepContext, StoreAnswer, StoreOp};
use crate::metrics::Counter;
use crate::quota::budget::QuotaError;
use crate::record::Reason;
use crate::record::codec::StoredResponse;
use crate::request::fingerprint::RequestDigests;
use crate::response::outcome::Outcome;
use crate::response::refusal::OTHER_CREDENTIAL;
use crate::store::{ClaimRef, ClaimReply, FirstRequest, StoreError, Write, WriteReply};

impl Shadow {
    /// Handles the store's answer to a claim, a renewal or the final write. The phase becomes
    /// `Done` unless an arm sets another.
    pub(super) fn on_store_answered(&mut self, answer: StoreAnswer, cx: &mut StepContext<'_>) {
        match (std::mem::replace(&mut self.phase, Phase::Done), answer) {
            (Phase::AwaitingClaim { digests, ended }, StoreAnswer::Claim(answer)) => {
                self.on_claim_answered(&digests, ended, answer, cx);
            }
            // This claim protects nothing, so its loss must not raise the alert of `claims_lost`.
            (Phase::HoldingLease(_), StoreAnswer::Renew(Ok(WriteReply::Stale))) => {
                cx.count(Counter::StaleWrites);
            }
            (Phase::HoldingLease(mut lease), StoreAnswer::Renew(answer)) => {
                lease.on_renewed(&answer, cx);
                self.phase = Phase::HoldingLease(lease);
            }
            (Phase::Ending, StoreAnswer::End(answer)) => {
                if answer.is_err() {
                    cx.count(Counter::StoreErrors);
                }
            }
            (Phase::Ending, StoreAnswer::Renew(_)) => self.phase = Phase::Ending,
            (
                phase @ (Phase::Hashing { .. }
                | Phase::AwaitingClaim { .. }
                | Phase::HoldingLease(_)
                | Phase::Comparing(_)
                | Phase::Ending
                | Phase::Done),
                StoreAnswer::Claim(_) | StoreAnswer::Renew(_) | StoreAnswer::End(_),
            ) => {
                cx.count(Counter::UnexpectedEvents);
                self.phase = phase;
            }
        }
    }

    /// Holds a granted claim, or else counts what `enforce` would have answered. `ended` is set if
    /// the response has ended already.
    fn on_claim_answered(
        &mut self,
        digests: &RequestDigests,
        ended: Option<(Outcome, ShadowResponse)>,
        answer: Result<ClaimReply, StoreError>,
        cx: &mut StepContext<'_>,
    ) {
        let protection = &cx.env.protection;
        if let Ok(reply) = &answer
            && let Some(found) = reply.fingerprint()
            && !digests.all().any(|plain| protection.is_of(found, plain))
        {
            return self.report_answer(Counter::ShadowMismatches, "mismatch", cx);
        }

        let (counter, outcome) = match answer {
            Ok(ClaimReply::Claimed { attempt }) => {
                let fingerprint = cx.env.protection.fingerprint(digests.current);
                let claim = ClaimRef {
                    key: self.key,
                    owner: self.owner,
                    fingerprint,
                    attempt,
                };
                return self.on_granted(claim, ended, cx);
            }
            Ok(
                ClaimReply::InFlight { .. }
                | ClaimReply::OtherCredential(FirstRequest::InFlight { .. }),
            ) => (Counter::ShadowConflicts, "in_flight"),
            Ok(ClaimReply::Abandoned { .. }) => (Counter::ShadowFailedReplies, "abandoned"),
            Ok(ClaimReply::Failed { .. }) => (Counter::ShadowFailedReplies, "failed"),
            Ok(ClaimReply::OtherCredential(_)) => {
                (Counter::ShadowOtherCredential, OTHER_CREDENTIAL)
            }
            Ok(ClaimReply::Completed { response, .. }) => {
                return self.on_completed(response, ended, cx);
            }
            Err(StoreError::Full) => return self.report_quota(QuotaError::Full, cx),
            Err(StoreError::OverShare) => return self.report_quota(QuotaError::OverShare, cx),
            Err(StoreError::Unreadable) => return self.report_store_error("store_unreadable", cx),
            Err(StoreError::Unavailable | StoreError::Interrupted) => {
                return self.report_store_error("store_unavailable", cx);
            }
        };

        self.report_answer(counter, outcome, cx);
    }

    /// Holds the claim, unless its record exceeds a quota. `ended` is set if the response has come
    /// first.
    fn on_granted(
        &mut self,
        claim: ClaimRef,
        ended: Option<(Outcome, ShadowResponse)>,
        cx: &mut StepContext<'_>,
    ) {
        if claim.attempt == 1
            && let Err(why) = cx.env.records.add(&claim, &self.rule, 0, cx.now)
        {
            self.phase = Phase::Ending;
            cx.push(Effect::Store(StoreOp::End(claim, Write::Release)));
            return self.report_quota(why, cx);
        }

        self.phase = Phase::HoldingLease(Lease::new(
            self.client_key.clone(),
            claim,
            Rc::clone(&self.rule),
            Rc::clone(&self.provenance),
            cx.now,
        ));

        if self
            .client_key
            .may_be_forgotten(&self.rule, cx.time_of_day())
        {
            cx.count(Counter::ShadowFailedReplies);
            return self.end_claim(
                Outcome::Failed(Reason::Forgotten),
                ShadowResponse::Nothing,
                cx,
            );
        }

        cx.count(Counter::ShadowExecuted);
        self.log("executing", claim.attempt, cx);
        if let Some((outcome, kept)) = ended {
            self.end_claim(outcome, kept, cx);
        }
    }

    /// Counts what `enforce` would have made of a completed record with this `response`, and
    /// compares its status with that of the retry's own response, once that has `ended`.
    fn on_completed(
        &mut self,
        response: Vec<u8>,
        ended: Option<(Outcome, ShadowResponse)>,
        cx: &mut StepContext<'_>,
    ) {
        let encoded = cx.env.inflate(response).unwrap_or_default();
        let Ok(stored) = StoredResponse::decode(&encoded) else {
            return self.report_store_error("store_unreadable", cx);
        };

        let (variant_header, digest) = cx.refusal_context.variant.stored_line();
        if stored_value(&stored, variant_header).unwrap_or_default() != digest {
            return self.report_answer(Counter::ShadowMismatches, "mismatch", cx);
        }
        if stored_value(&stored, BODY_HASH).is_some_and(|hash| hash != self.body_hash) {
            cx.count(Counter::ShadowMismatchByBytesOnly);
        }

        if stored.body.is_some() {
            self.report_answer(Counter::ShadowReplayed, "replayed", cx);
        } else {
            self.report_answer(Counter::ShadowNotKeptReplies, "response_not_kept", cx);
        }

        let first = Status::from_record(&stored);
        if first == Status::TIMED_OUT {
            cx.count(Counter::ShadowUnchecked);
        }

        self.phase = Phase::Comparing(first);
        if let Some((outcome, kept)) = ended {
            self.end_claim(outcome, kept, cx);
        }
    }

    fn report_store_error(&self, outcome: &str, cx: &mut StepContext<'_>) {
        cx.count(Counter::ShadowUnchecked);
        self.report_answer(Counter::StoreErrors, outcome, cx);
    }

    fn report_quota(&self, why: QuotaError, cx: &mut StepContext<'_>) {
        let outcome = match why {
            QuotaError::Full => "store_full",
            QuotaError::OverShare => "over_share",
        };
        self.report_answer(Counter::ShadowRejected, outcome, cx);
    }

    /// Reports a request that `enforce` would have answered itself after its claim.
    fn report_answer(&self, counter: Counter, outcome: &str, cx: &mut StepContext<'_>) {
        cx.count(counter);
        self.log(outcome, 0, cx);
    }
}

//! Shadow mode: counts and logs what `enforce` would have done. It never pauses or refuses a
//! request, and only removes forged copies of the filter's headers, and the headers of `control`
//! and `not_processed`.
//!
//! Shadow records use separate store keys, so `enforce` never reads them. They store only a status,
//! whether a replay would have been possible, and a hash of the raw request body. Store errors are
//! counted and otherwise ignored. Shadow mode has its own table, counter and budget, so it takes no
//! room from `enforce`.
//!
//! Envoy cancels a request whose client leaves, or whose route times out. If `enforce` would have
//! detached it, it would have gone on, so its record is completed, with a mark in place of a status.
//!
//! ```text
//! Hashing
//!  │ end of the request
//! Asking ──claimed──> Holding ──response ended, or closed──> Ending ──answered──> Done
//!  │  ├──completed: counted──> Comparing ──response ended, or closed──> Done
//!  │  └──anything else: counted──> Done
//!  └─ the response may end first: its outcome waits for the answer
//! ```

mod detached;
mod record;
mod report;

use std::fmt;
use std::rc::Rc;

use sha2::{Digest as _, Sha256};

use self::detached::Detached;
use self::record::{ShadowResponse, Status};
use self::report::UNDECIDED;
use super::access_log::outcome_of_end;
use super::call::{OpenCall, check_ended};
use super::control::report_objection;
use super::identify::{
    Identity, PartialIdentity, Unclaimed, count_ignored_key, identify, start_hasher, too_large,
};
use super::lease::Lease;
use super::replying::Rejection;
use super::{
    Body, Effect, Event, Gate, Head, LogOutcome, Needs, State, StepContext, StoreAnswer, StoreOp,
};
use crate::config::Rule;
use crate::http::headers::{HeaderBlock, RequestHead};
use crate::metrics::Counter;
use crate::quota::budget::{QuotaError, Reservation};
use crate::record::codec::StoredResponse;
use crate::record::{ClaimTerms, Owner, Provenance, Reason};
use crate::request::fingerprint::{FingerprintHasher, Plain, RequestDigests};
use crate::request::grpc::is_call;
use crate::request::key::{IdempotencyKey, StoreKey};
use crate::response::capture::{Capture, Purpose, ResponseHead};
use crate::response::outcome::{
    ClaimEnd, ClosingFacts, Outcome, ResponseFacts, ResponseSource, VIA_UPSTREAM, closed_reason,
    response_source,
};
use crate::response::temporary::TemporaryError;
use crate::response::verdict::RecordTerms;
use crate::store::{Claim, ClaimRef, ClaimReply, Store, StoreError, Write, WriteReply};

/// The embedded table of the rules in shadow mode.
pub struct ShadowTable(pub Box<dyn Store>);

impl fmt::Debug for ShadowTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ShadowTable")
    }
}

#[derive(Debug)]
pub(super) struct Shadow {
    rule: Rc<Rule>,
    owner: Owner,
    client_key: IdempotencyKey,
    key: StoreKey,
    provenance: Rc<Provenance>,
    /// Set if the key may be in the body.
    partial_identity: Option<PartialIdentity>,
    phase: Phase,
    /// Set if `enforce` would have detached the request.
    detached: Option<Detached>,
    /// A hash of the raw body if the rule compares values; otherwise empty.
    body_hash: Vec<u8>,
    response: Option<Capture>,
    terms: RecordTerms,
    /// Set if the response asks for a retry, and would be replayed.
    temporary_error: Option<TemporaryError>,
}

#[derive(Debug)]
enum Phase {
    Hashing {
        hasher: FingerprintHasher,
        body: Vec<u8>,
        held: Reservation,
        call: Option<OpenCall>,
    },
    Asking {
        digests: RequestDigests,
        ended: Option<(Outcome, ShadowResponse)>,
    },
    Holding(Lease),
    /// A retry waits for its response, to compare that with this status of the first try.
    Comparing(Status),
    Ending,
    Done,
}

impl Shadow {
    /// Identifies the request and starts hashing it. Returns `None` if `enforce` would not have
    /// claimed anything.
    pub(super) fn begin(
        rule: Rc<Rule>,
        head: &RequestHead<'_>,
        end: bool,
        owner: Owner,
        cx: &mut StepContext<'_>,
    ) -> Option<Self> {
        let is_call = is_call(&rule, head.headers);
        let (Identity { client_key, key }, partial_identity) =
            match identify(&rule, head, is_call, cx) {
                Ok(identity) => identity,
                Err(why) => {
                    count_ignored_key(&why, &rule, head, cx);
                    report::unclaimed(why, &rule, cx);
                    return None;
                }
            };

        let hasher = start_hasher(&rule, head, is_call, partial_identity.as_ref());
        let call = is_call.then(OpenCall::default);
        let is_complete = end || !hasher.takes_body();
        let held = cx.env.shadow_held.begin(key.caller());
        let mut shadow = Self {
            key,
            client_key,
            provenance: Rc::new(cx.env.provenance(&rule, head.headers).in_shadow()),
            detached: Detached::of(&rule, &cx.env.config, head),
            rule,
            owner,
            partial_identity,
            phase: Phase::Hashing {
                hasher,
                body: Vec::new(),
                held,
                call,
            },
            body_hash: Vec::new(),
            response: None,
            terms: RecordTerms::default(),
            temporary_error: None,
        };

        if is_complete {
            shadow.request_claim(cx);
        } else {
            report::log_without_key(LogOutcome::Word(UNDECIDED), &shadow.rule, cx);
        }
        Some(shadow)
    }

    pub(super) fn on_event(
        mut self: Box<Self>,
        event: Event<'_>,
        cx: &mut StepContext<'_>,
    ) -> State {
        match event {
            Event::RequestHead { .. }
            | Event::Adopted(_)
            | Event::RouteMisconfigured
            | Event::RequestCopied { .. }
            | Event::ReaderUnavailable(_)
            | Event::RequestAltered
            | Event::Executed(_) => cx.count(Counter::UnexpectedEvents),
            Event::RequestUnreadable => {
                if matches!(self.phase, Phase::Hashing { .. }) {
                    cx.count(Counter::ShadowUnchecked);
                }
                return State::Done;
            }
            Event::RequestBody { chunk, end, .. } => self.on_request_body(chunk, end, cx),
            Event::RequestTrailers { .. } => {
                // A callout can't carry trailers.
                self.detached = None;
                self.request_claim(cx);
            }
            Event::StoreAnswered(answer) => self.on_store_answered(answer, cx),
            Event::ResponseHead {
                facts,
                headers,
                end,
            } => self.on_response_head(&facts, headers, end, cx),
            Event::ResponseBody {
                chunk,
                skipped,
                end,
            } => self.on_response_body(chunk, skipped, end, cx),
            Event::ResponseTrailers { trailers, .. } => {
                if let Some(capture) = &mut self.response {
                    capture.on_trailers(trailers, &self.rule);
                }
                self.on_response_end(cx);
            }
            Event::Ticked => self.on_ticked(cx),
            Event::StreamClosed(facts) => self.on_closed(&facts, cx),
        }

        if matches!(self.phase, Phase::Done) {
            State::Done
        } else {
            State::Shadow(self)
        }
    }

    pub(super) const fn needs(&self) -> Needs {
        let is_open = matches!(
            self.phase,
            Phase::Asking { .. } | Phase::Holding(_) | Phase::Comparing(_)
        );
        let is_hashing = matches!(self.phase, Phase::Hashing { .. });
        let awaits_head = is_open && self.response.is_none();

        Needs {
            request: if is_hashing {
                Body::Bytes
            } else {
                Body::Unseen
            },
            response_head: if awaits_head {
                Head::Source
            } else {
                Head::Unseen
            },
            response: match &self.response {
                Some(capture) => Body::for_capture(capture),
                None => Body::Unseen,
            },
            end: is_open || is_hashing,
            gate: Gate::Pass,
        }
    }

    /// Hashes a chunk of the body, and requests the claim after the last one. Stops following a
    /// request that `enforce` would have refused for its body.
    fn on_request_body(&mut self, chunk: &[u8], end: bool, cx: &mut StepContext<'_>) {
        let Phase::Hashing {
            hasher,
            body,
            held,
            call,
        } = &mut self.phase
        else {
            return;
        };

        let room = held.grow(chunk.len() as u64).map_err(Rejection::no_room);
        let framing = match call {
            Some(call) => call.on_part(chunk, chunk.len(), &self.rule, cx.now),
            None => Ok(()),
        };
        if let Err(rejection) = framing.and(room) {
            return self.reject(rejection, cx);
        }
        if held.bytes() > self.rule.max_request_body_bytes {
            return self.reject(too_large(&self.rule), cx);
        }

        if hasher.takes_whole_body() {
            // Envoy doesn't buffer the body in this mode, so copy it.
            body.extend_from_slice(chunk);
        } else {
            hasher.update_body(chunk);
        }

        if end {
            self.request_claim(cx);
        }
    }

    /// Stops following a request that `enforce` would have refused before its claim.
    fn reject(&mut self, rejection: Rejection, cx: &mut StepContext<'_>) {
        report::unclaimed(Unclaimed::Refused(rejection), &self.rule, cx);
        self.phase = Phase::Done;
    }

    /// Sets the access log's line to what `enforce` would have written.
    fn log(&self, outcome: &str, attempt: u32, cx: &mut StepContext<'_>) {
        cx.log(&report::entry(outcome, &self.rule, attempt, &self.key));
    }

    /// Reports a request that `enforce` would have answered itself after its claim.
    fn report_answer(&self, counter: Counter, outcome: &str, cx: &mut StepContext<'_>) {
        cx.count(counter);
        self.log(outcome, 0, cx);
    }

    /// Finishes the fingerprint and requests the claim. The phase becomes `Done` instead if
    /// `enforce` would have refused or bypassed the request.
    fn request_claim(&mut self, cx: &mut StepContext<'_>) {
        let phase = std::mem::replace(&mut self.phase, Phase::Done);
        let Phase::Hashing {
            mut hasher,
            body,
            call,
            ..
        } = phase
        else {
            return;
        };
        if call.is_some()
            && let Err(rejection) = check_ended(&body, &self.rule)
        {
            return self.reject(rejection, cx);
        }

        hasher.update_body(&body);
        if !body.is_empty() {
            let plain = Plain::from_bytes(Sha256::digest(&body).into());
            self.body_hash = cx.env.protection.fingerprint(plain).bytes().to_vec();
        }
        let digests = hasher.finish();
        if digests.unfit.is_some() {
            cx.count(Counter::FingerprintFallback);
        }

        if let Some(partial_identity) = self.partial_identity.take() {
            match partial_identity.identify(&self.rule, &digests.found, cx.time_of_day()) {
                Ok(identity) => {
                    self.client_key = identity.client_key;
                    self.key = identity.key;
                }
                Err(why) => return report::unclaimed(why, &self.rule, cx),
            }
        }

        let fingerprint = cx.env.protection.fingerprint(digests.current);
        let terms = ClaimTerms {
            owner: self.owner,
            fingerprint,
            lock_ttl: self.rule.lock_ttl,
            record_ttl: self.rule.record_ttl,
            on_abandoned: self.rule.on_abandoned,
        };
        let claim = Claim {
            key: self.key,
            terms,
            provenance: self.provenance.clone(),
        };
        self.phase = Phase::Asking {
            digests,
            ended: None,
        };
        if let Some(detached) = &mut self.detached {
            detached.start(cx.now);
        }
        self.log(UNDECIDED, 0, cx);
        cx.push(Effect::Store(StoreOp::Claim(claim)));
    }

    /// Handles the store's answer to a claim, a renewal or the final write. The phase becomes
    /// `Done` unless an arm sets another.
    fn on_store_answered(&mut self, answer: StoreAnswer, cx: &mut StepContext<'_>) {
        match (std::mem::replace(&mut self.phase, Phase::Done), answer) {
            (Phase::Asking { digests, ended }, StoreAnswer::Claim(answer)) => {
                self.on_claim_answered(&digests, ended, answer, cx);
            }
            // This claim protects nothing, so its loss must not raise the alert of `claims_lost`.
            (Phase::Holding(_), StoreAnswer::Renew(Ok(WriteReply::Stale))) => {
                cx.count(Counter::StaleWrites);
            }
            (Phase::Holding(mut lease), StoreAnswer::Renew(answer)) => {
                lease.on_renewed(&answer, cx);
                self.phase = Phase::Holding(lease);
            }
            (Phase::Ending, StoreAnswer::End(answer)) => {
                if answer.is_err() {
                    cx.count(Counter::StoreErrors);
                }
            }
            (Phase::Ending, StoreAnswer::Renew(_)) => self.phase = Phase::Ending,
            (
                phase @ (Phase::Hashing { .. }
                | Phase::Asking { .. }
                | Phase::Holding(_)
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
            Ok(ClaimReply::InFlight { .. }) => (Counter::ShadowConflicts, "in_flight"),
            Ok(ClaimReply::Abandoned { .. }) => (Counter::ShadowFailedReplies, "abandoned"),
            Ok(ClaimReply::Failed { .. }) => (Counter::ShadowFailedReplies, "failed"),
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

        self.phase = Phase::Holding(Lease::new(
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

        // The only header of a shadow record is the hash of its request's raw body.
        let has_other_bytes = stored
            .headers
            .iter()
            .any(|(_, stored_hash)| *stored_hash != self.body_hash);
        if has_other_bytes {
            cx.count(Counter::ShadowMismatchByBytesOnly);
        }

        if stored.body.is_some() {
            self.report_answer(Counter::ShadowReplayed, "replayed", cx);
        } else {
            self.report_answer(Counter::ShadowNotKeptReplies, "response_not_kept", cx);
        }

        let first = Status::of_record(&stored);
        if first == Status::TIMED_OUT {
            cx.count(Counter::ShadowUnchecked);
        }

        self.phase = Phase::Comparing(first);
        if let Some((outcome, kept)) = ended {
            self.end_claim(outcome, kept, cx);
        }
    }

    /// Starts measuring an upstream's response. Any other response ends the claim at once.
    fn on_response_head(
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
            cx.warn_of_unstable_scope(&self.rule, headers);
        }

        let head = ResponseHead {
            status: facts.status,
            headers,
            end,
            is_from_upstream: true,
            is_from_listener: false,
        };
        let capture = Capture::start(head, &self.rule, &self.client_key, Purpose::Measure);
        self.response = Some(capture);

        if end {
            self.on_response_end(cx);
        }
    }

    /// Gives the capture the next part of the body. `skipped` counts the bytes that arrived but are
    /// not in `chunk`. An event stream counts as ended at its last event, even if it stays open.
    fn on_response_body(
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
    fn on_response_end(&mut self, cx: &mut StepContext<'_>) {
        let Some(mut capture) = self.response.take() else {
            return;
        };

        capture.end(&self.rule);
        self.end_with_response(&capture, capture.is_whole(), cx);
    }

    fn end_with_response(&mut self, capture: &Capture, is_kept: bool, cx: &mut StepContext<'_>) {
        self.note_response(capture, cx);

        let status = Status::of_response(capture);
        let kept = if is_kept {
            ShadowResponse::Whole(status)
        } else {
            ShadowResponse::Tombstone(status)
        };
        self.end_claim(capture.outcome(), kept, cx);
    }

    fn note_response(&mut self, capture: &Capture, cx: &mut StepContext<'_>) {
        self.terms = capture.verdict().terms;
        self.temporary_error = capture.temporary_error();
        report_objection(capture.verdict(), &self.rule, cx);
    }

    /// Ends the claim when the stream closes, unless the response has ended it already.
    fn on_closed(&mut self, facts: &ClosingFacts<'_>, cx: &mut StepContext<'_>) {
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
            Phase::Asking { ended: None, .. } | Phase::Holding(_) | Phase::Comparing(_) => {
                if has_client_left && self.detached.is_some() {
                    self.end_as_detached(cx);
                } else {
                    self.end_as_cut_off(facts, cx);
                }
            }
            Phase::Asking { ended: Some(_), .. } | Phase::Ending | Phase::Done => {}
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

    /// Renews the lease if that is due, or stops following a gRPC call that stays open for too
    /// long.
    fn on_ticked(&mut self, cx: &mut StepContext<'_>) {
        if let Phase::Holding(lease) = &mut self.phase {
            lease.renew_if_due(cx);
        } else if let Phase::Hashing {
            call: Some(call), ..
        } = &self.phase
            && let Err(rejection) = call.on_ticked(&self.rule, cx.now)
        {
            self.reject(rejection, cx);
        }
    }

    /// Sends the claim's final write, or compares a retry with its first try. If the store has yet
    /// to answer the claim, keeps the outcome until it does.
    fn end_claim(&mut self, outcome: Outcome, kept: ShadowResponse, cx: &mut StepContext<'_>) {
        match std::mem::replace(&mut self.phase, Phase::Ending) {
            Phase::Asking { digests, .. } => {
                self.phase = Phase::Asking {
                    digests,
                    ended: Some((outcome, kept)),
                };
            }
            Phase::Holding(lease) => self.write_outcome(lease.claim, outcome, kept, cx),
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
            ClaimEnd::Complete => Write::Complete {
                response: kept.encode(&self.body_hash),
                record_ttl: self.terms.record_ttl(&self.rule),
            },
            ClaimEnd::Fail(reason) => Write::Fail {
                reason,
                failed_ttl: self.terms.failed_ttl(&self.rule, reason),
                error: None,
            },
            ClaimEnd::Release(_) => Write::Release,
        };
        cx.env.records.end(&claim, &write, &self.rule, cx.now);
        cx.push(Effect::Store(StoreOp::End(claim, write)));
    }
}

//! Forwards a claimed request, and follows it until its response begins.
//!
//! Once any part of the request has gone on, a stream that closes leaves the outcome unknown.

use std::rc::Rc;

use super::lease::{Handover, Lease};
use super::reading::reserve_chunk;
use super::replying::Rejection;
use super::request::Request;
use super::sending::Sending;
use super::{ATTEMPT_HEADER, Effect, State, StepContext, Warning};
use crate::clock::Timestamp;
use crate::metrics::Counter;
use crate::quota::budget::Reservation;
use crate::record::Reason;
use crate::response::outcome::{ClosingFacts, Outcome, closed_reason};
use crate::response::refusal::Problem;
use crate::response::replay::PROTECTION_HEADER;
use crate::store::ClaimRef;

/// The upstream has the request.
#[derive(Debug)]
pub(super) struct Forwarded {
    pub lease: Lease,
    pub request_origin: Option<Vec<u8>>,
    pub started: Timestamp,
    pub protected: bool,
    /// The body's reservation while no part of the request has been forwarded: Envoy below 1.37.6
    /// and 1.38.4 loses a part of a body that was held and is resumed before its end (envoy#46842).
    pub held_back: Option<Reservation>,
    /// When an upload that is still streaming must be complete.
    pub upload_until: Option<Timestamp>,
    pub sending: Sending,
}

impl Request {
    /// Forwards the request upstream.
    pub fn forward(
        self,
        claim: ClaimRef,
        protected: bool,
        asked_at: Timestamp,
        cx: &mut StepContext<'_>,
    ) -> State {
        self.to_strip.remove(cx);
        cx.note_execution_start(&claim);
        // Later filters can tell from this filter state that the request is covered.
        cx.log_unfinished(&self.rule, &claim, protected);
        cx.restrict_router(&self.rule, self.is_guarded);

        if claim.attempt > 1 {
            cx.push(Effect::SetRequestHeader(
                ATTEMPT_HEADER,
                claim.attempt.to_string(),
            ));
        }
        if !protected {
            cx.push(Effect::SetRequestHeader(
                PROTECTION_HEADER,
                "none".to_owned(),
            ));
        }

        let upload_until = match self.rule.upload_deadline {
            Some(deadline) if self.upload.is_some() => Some(cx.now.after(deadline)),
            Some(_) | None => None,
        };
        State::Forwarded(Box::new(Forwarded {
            upload_until,
            sending: Sending::begin(cx.now, self.is_unfinished),
            held_back: self.is_body_open.then_some(self.held),
            lease: Lease::new(self.client_key, claim, self.rule, self.provenance, asked_at),
            request_origin: self.origin,
            started: cx.now,
            protected,
        }))
    }
}

impl Forwarded {
    /// Handles a chunk that arrives after the claim. A request that is held back reserves memory
    /// for it, and resumes at the end of its body.
    pub fn on_body(
        mut self: Box<Self>,
        arrived: usize,
        end: bool,
        cx: &mut StepContext<'_>,
    ) -> State {
        self.sending.note_part(cx.now, end);
        if end {
            self.upload_until = None;
        }

        let Some(held) = &mut self.held_back else {
            return State::Forwarded(self);
        };
        if let Err(Rejection { problem, counter }) = reserve_chunk(held, &self.lease.rule, arrived)
        {
            return self.refuse_unsent(problem, counter, cx);
        }
        if !end {
            return State::Forwarded(self);
        }

        self.held_back = None;
        self.sending = Sending::begin(cx.now, false);
        self.resume(cx)
    }

    /// Resumes the request, unless another Envoy may have taken over by now.
    pub fn resume(self: Box<Self>, cx: &mut StepContext<'_>) -> State {
        if self.protected && !self.lease.is_valid_at(cx.now) {
            return self.refuse_unsent(Problem::StoreUnavailable, Counter::StoreErrors, cx);
        }
        State::Forwarded(self)
    }

    /// Ends a request whose body or upload has missed its deadline, and otherwise renews the lease
    /// if that is due.
    pub fn on_ticked(mut self: Box<Self>, cx: &mut StepContext<'_>) -> State {
        if self.held_back.is_some() && cx.now >= self.started.after(self.lease.rule.body_deadline) {
            return self.refuse_unsent(Problem::BodyTimeout, Counter::RejectedBodyTimeout, cx);
        }
        if self.upload_until.is_some_and(|until| cx.now >= until) {
            return self.abort(Reason::Timeout, cx);
        }

        self.lease.renew_if_due(cx);
        State::Forwarded(self)
    }

    /// Ends the claim of a request of which no part was forwarded, and refuses the request.
    fn refuse_unsent(self, problem: Problem, counter: Counter, cx: &mut StepContext<'_>) -> State {
        let log_outcome = format!("refused.{}", problem.kind());
        let reply = cx.build_refusal(
            problem,
            Some((&self.lease.client_key, &self.lease.claim.key)),
        );
        cx.count(counter);

        let claim = self.lease.claim;
        let rule = Rc::clone(&self.lease.rule);
        let write = self.lease.send_final_write(Outcome::NotSent, None, cx);
        // The refusal takes the place of the release in the log.
        cx.log_with_key(&log_outcome, &rule, claim.attempt, &claim.key);

        write.refuse_at_once(reply, cx)
    }

    /// Aborts a request whose body is not the one that was hashed, so that the upstream doesn't get
    /// that body.
    pub fn on_body_altered(self, cx: &mut StepContext<'_>) -> State {
        cx.count(Counter::StopIterationMissing);
        cx.push(Effect::Warn(Warning::BodyAltered));
        self.abort(Reason::Reset, cx)
    }

    /// Ends a request of which the upstream may have a part, so the outcome is unknown.
    fn abort(self, reason: Reason, cx: &mut StepContext<'_>) -> State {
        let reply = self.lease.refusal(Problem::NoAnswer { reason }, cx);
        let write = self
            .lease
            .send_final_write(Outcome::Failed(reason), None, cx);

        write.refuse_at_once(reply, cx)
    }

    /// Ends the claim of a stream that has closed without a response, or hands it over to the next
    /// pass of an internal redirect.
    pub fn on_closed(self, facts: &ClosingFacts<'_>, cx: &mut StepContext<'_>) -> State {
        let Self {
            lease,
            request_origin,
            started,
            protected,
            held_back,
            ..
        } = self;
        let is_unsent = held_back.is_some();
        if is_unsent {
            return lease.end_stream(Outcome::NotSent, None, false, cx);
        }

        let reason = closed_reason(facts, false);
        if reason == Reason::Redirected {
            cx.push(Effect::HandOver(Handover {
                lease,
                request_origin,
                started,
                protected,
                is_guarded: false,
                variant: cx.refusal_context.variant,
            }));
            return State::Done;
        }

        lease.end_stream(Outcome::Failed(reason), None, false, cx)
    }
}

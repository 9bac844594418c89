//! Detached execution: the filter sends the claimed request itself, so that it runs to its end
//! whether or not the client stays.
//!
//! The request goes to the execution listener, an internal listener of the same Envoy with the same
//! routes. That listener reports the outcome in headers ([`DETAILS_HEADER`] and the others), which
//! this module removes. A response without them was generated before the listener. A direct rule
//! sends the request to its route's cluster instead.

mod answer;
mod classify;
mod lines;
mod reply;
mod stale_route;

use std::time::Duration;

pub use self::answer::{ExecutionAnswer, ExecutionResponse, NotDispatched};
use self::classify::{classify, outage_cause};
pub use self::lines::execution_lines;
use self::reply::{Classified, Dispatch, reply_for};
use self::stale_route::close_if;
use super::lease::{self, Lease};
use super::replying::Rejection;
use super::request::Request;
use super::reservation::ExecutionMemory;
use super::saving::restore_own_head;
use super::service_wait::{Retry, WaitingForService};
use super::target::ExecutionReport;
use super::{Effect, HeldBody, State, StepContext, Warning};
use crate::clock::Timestamp;
use crate::config::Execution;
pub use crate::http::header_names::{ATTEMPTS_HEADER, DETAILS_HEADER, REDIRECTED_HEADER};
use crate::http::headers::HeaderBlock;
use crate::metrics::Counter;
use crate::quota::budget::QuotaError;
use crate::record::Reason;
use crate::request::fingerprint::RequestDigests;
use crate::response::outcome::Outcome;
use crate::response::refusal::{Problem, retry_after_seconds};
use crate::store::ClaimRef;

/// Tolerance for callout timeouts that fire early.
const TIMER_SLACK: Duration = Duration::from_millis(50);

/// A claimed request that the filter sent itself.
#[derive(Debug)]
pub(super) struct Executing {
    pub lease: Lease,
    request_origin: Option<Vec<u8>>,
    pub started: Timestamp,
    /// The upstream's deadline.
    until: Timestamp,
    dispatch: Dispatch,
    /// The client is connected and has no response yet.
    client_waits: bool,
    /// The headers of the 504 after `respond_timeout`, until Envoy builds the response.
    pub own_head: Option<HeaderBlock>,
    memory: ExecutionMemory,
    /// Set if the request may wait for its service.
    retry: Option<Box<Retry>>,
}

impl Request {
    /// Runs a claimed request: sends it in a callout under a detached rule, and otherwise forwards
    /// it. `protected` is `false` if it runs without a claim because the store is unavailable.
    pub fn execute(
        mut self,
        claim: ClaimRef,
        digests: RequestDigests,
        protected: bool,
        asked_at: Timestamp,
        cx: &mut StepContext<'_>,
    ) -> State {
        let Execution::Detached { timeout } = self.rule.execution else {
            return self.forward(claim, protected, asked_at, cx);
        };

        let has_waited = self.service_wait.is_some();
        // The release of a takeover leaves an abandoned record, and each try would take it over
        // again.
        let may_wait = protected && claim.attempt == 1 && !self.rule.wait_for_service.is_zero();
        let mut retry = may_wait.then(|| Box::new(Retry::new(&mut self, digests, cx)));

        let Some(target) = self.target.take() else {
            cx.count(Counter::DetachedInline);
            return self.forward(claim, protected, asked_at, cx);
        };

        if let Some(untried) = retry {
            retry = match untried.wait_untried(cx) {
                Ok(waiting) => {
                    note_start(&claim, has_waited, cx);
                    return self.release_untried(claim, asked_at, waiting, cx);
                }
                Err(untried) => Some(untried),
            };
        }

        let body_bytes = self.held.bytes();
        let response_bytes = self.rule.max_response_body_bytes;
        let memory = match ExecutionMemory::reserve(
            &cx.env.detached,
            &cx.env.reserve,
            self.key.caller(),
            body_bytes,
            response_bytes,
        ) {
            Ok(memory) => memory,
            Err(why) => return self.refuse_without_room(claim, why, cx),
        };

        note_start(&claim, has_waited, cx);
        cx.log_unfinished(&self.rule, &claim, protected);

        let send_before = if protected {
            lease::valid_until(asked_at, &self.rule)
        } else {
            cx.now.after(timeout)
        };
        let body = self
            .copy
            .map_or(HeldBody::Buffered(body_bytes), HeldBody::Copied);
        let dispatch = Dispatch {
            protected,
            has_route_id: target.has_route_id(),
        };
        cx.push(Effect::Execute {
            target,
            timeout,
            before: send_before,
            attempt: claim.attempt,
            protected,
            body,
        });

        State::Executing(Box::new(Executing {
            request_origin: self.origin,
            lease: Lease::new(self.client_key, claim, self.rule, self.provenance, asked_at),
            started: cx.now,
            until: cx.now.after(timeout),
            dispatch,
            client_waits: true,
            own_head: None,
            memory,
            retry,
        }))
    }

    /// Releases the claim of a request that waits for its service without a try. The claim has
    /// shown that there is nothing to replay.
    fn release_untried(
        self,
        claim: ClaimRef,
        asked_at: Timestamp,
        waiting: Box<WaitingForService>,
        cx: &mut StepContext<'_>,
    ) -> State {
        let lease = Lease::new(self.client_key, claim, self.rule, self.provenance, asked_at);
        State::Saving(Box::new(lease.release_to_wait(waiting, cx)))
    }

    /// Releases the claim of a request for whose execution there is no memory, and refuses it.
    fn refuse_without_room(
        &self,
        claim: ClaimRef,
        why: QuotaError,
        cx: &mut StepContext<'_>,
    ) -> State {
        cx.env.records.remove(&claim, cx.now);
        self.release(claim, cx);
        cx.count(Counter::ReleasedNotSent);

        let Rejection { problem, counter } = Rejection::no_room(why);
        cx.count(counter);
        if why == QuotaError::Full {
            cx.push(Effect::Warn(Warning::NoRoomToExecute));
        }
        cx.log_with_key(counter.name(), &self.rule, 0, &self.key);
        cx.refuse_key(problem, &self.client_key, &self.key)
    }
}

/// Tells the worker that a claim is held. A request that waits for its service counts only once.
fn note_start(claim: &ClaimRef, has_waited: bool, cx: &mut StepContext<'_>) {
    if has_waited {
        cx.note_claim_held(claim);
    } else {
        cx.note_execution_start(claim);
        cx.count(Counter::Detached);
    }
}

impl Executing {
    /// Renews the lease until the execution deadline, and answers a client that has waited for
    /// `respond_timeout`.
    pub fn on_ticked(&mut self, cx: &mut StepContext<'_>) {
        if cx.now >= self.until {
            return;
        }
        self.lease.renew_if_due(cx);

        let rule = &self.lease.rule;
        let elapsed = cx.now.since(self.started);
        let first_claim = self
            .retry
            .as_ref()
            .map_or(self.started, |retry| retry.first_claim);
        let is_overdue = rule
            .respond_timeout
            .is_some_and(|limit| cx.now.since(first_claim) >= limit);
        // Only a protected request is told to retry: without a claim, the retry would run again.
        if self.client_waits && self.dispatch.protected && is_overdue {
            let remaining = self.until.since(cx.now);
            let retry_after = retry_after_seconds(cx.env.usual_time(rule), elapsed, remaining);
            cx.count(Counter::RespondTimeouts);

            let reply = self
                .lease
                .refusal(Problem::StillRunning { retry_after }, cx);
            self.client_waits = false;
            self.own_head = cx.send_and_return_headers(reply);
        }
    }

    /// Notes that the client no longer waits.
    pub fn lose_client(&mut self) {
        self.client_waits = false;
        self.own_head = None;
    }

    /// Handles a response that the client gets while the execution goes on: the filter's own 504,
    /// or a reply of Envoy, such as the 408 after its idle timeout.
    pub fn on_response_head(&mut self, headers: Option<&HeaderBlock>, cx: &mut StepContext<'_>) {
        if self.client_waits {
            cx.mark_outcome_unknown();
        }
        restore_own_head(self.own_head.take(), headers, cx);
        self.lose_client();
    }

    /// Reserves memory for a detached response body; returns `false` on failure.
    pub fn make_room(&mut self, bytes: u64) -> bool {
        self.memory.grow_to(bytes)
    }

    /// Ends the claim with the callout's result, and answers the client if it still waits.
    pub fn on_executed(self, answer: ExecutionAnswer<'_>, cx: &mut StepContext<'_>) -> State {
        let Self {
            mut lease,
            request_origin,
            started,
            until,
            dispatch,
            client_waits,
            memory,
            mut retry,
            ..
        } = self;
        if !client_waits {
            cx.count(Counter::FinishedWithoutClient);
        }

        let (outcome, response, reply) = match answer {
            ExecutionAnswer::NotDispatched(why) => {
                cx.push(Effect::Warn(Warning::for_failed_dispatch(why, &lease.rule)));
                cx.count(Counter::ExecutionUnavailable);
                let key = (&lease.client_key, &lease.claim.key);
                let refusal = cx.build_refusal(Problem::ExecutionUnavailable, Some(key));
                let reply = close_if(dispatch.has_route_id, refusal);
                (Outcome::NotSent, None, reply)
            }
            ExecutionAnswer::Unanswered => {
                // Envoy's timers count from the start of an event loop iteration, so they may fire
                // early.
                let reason = if until.since(cx.now) > TIMER_SLACK {
                    Reason::Reset
                } else {
                    Reason::Timeout
                };
                if let Some(retry) = &retry {
                    retry.report(Outcome::Failed(reason), None, cx);
                }
                let reply = lease.refusal(Problem::NoAnswer { reason }, cx);
                (Outcome::Failed(reason), None, reply)
            }
            ExecutionAnswer::Answered(answered) => {
                let elapsed = cx.now.since(started);
                cx.env.learn_time(&lease.rule, elapsed);
                let (outcome, response) = classify(
                    &mut lease,
                    &answered,
                    request_origin.as_deref(),
                    elapsed,
                    cx,
                );
                let overall = lease.overall_outcome(outcome, response.is_some());

                let outage = if overall == Outcome::NotSent {
                    outage_cause(&answered, &lease.rule)
                } else {
                    None
                };

                let mut will_wait = false;
                if let Some(retry) = &mut retry {
                    retry.report(overall, Some(answered.status()), cx);
                    will_wait =
                        client_waits && outage.is_some_and(|cause| retry.begin_wait(cause, cx));
                }

                let headers = answered.headers;
                let classified = Classified {
                    response: answered,
                    outcome,
                    end: lease.terms.claim_end(&lease.rule, overall),
                    will_wait,
                    outage,
                };
                let reply = reply_for(classified, dispatch, &lease, cx);

                if will_wait && let Some((retry, cause)) = retry.zip(outage) {
                    let sent_host = ExecutionReport::sent_target(&lease.rule, headers)
                        .and_then(|target| std::str::from_utf8(target.host).ok());
                    let waiting = retry.wait(cause, sent_host, reply, cx);
                    return State::Saving(Box::new(lease.release_to_wait(waiting, cx)));
                }
                (outcome, response, reply)
            }
        };

        let write = lease.send_final_write(outcome, response, cx);
        let saving = write.deliver_detached(client_waits.then_some(reply), memory, cx);
        State::Saving(Box::new(saving))
    }
}

//! Ends a claim with its final write, and holds the response until the store has answered.
//!
//! The steps, in the order of this file: [`Lease::send_final_write`] sends the write, its
//! [`FinalWrite`] gets a [`Delivery`] for the client, and [`Saving::on_saved`] handles the store's
//! answer. A write that fails goes to the outbox, and never frees the key.

use std::rc::Rc;
use std::time::Duration;

use super::access_log::outcome_of_end;
use super::lease::Lease;
use super::reservation::ExecutionMemory;
use super::service_wait::WaitingForService;
use super::{Effect, Gate, Head, PendingReplay, State, StepContext, StoreOp, Warning};
use crate::config::{Commit, Rule};
use crate::http::headers::HeaderBlock;
use crate::metrics::Counter;
use crate::quota::budget::Reservation;
use crate::record::Reason;
use crate::record::codec::{StoredResponse, is_tombstone};
use crate::response::capture::Captured;
use crate::response::outcome::{ClaimEnd, Outcome, Released};
use crate::response::refusal::Problem;
use crate::response::replay::EXECUTED;
use crate::response::reply::{LocalReply, restore_headers};
use crate::response::verdict::RecordTerms;
use crate::store::{ClaimRef, StoreError, Write, WriteReply, count_stale};

/// A claim's final write that has been sent. With a [`Delivery`], it becomes a [`Saving`].
#[must_use]
pub(super) struct FinalWrite {
    claim: ClaimRef,
    rule: Rc<Rule>,
    write: Write,
    has_body: bool,
    inline_memory: Option<Reservation>,
}

/// The state of an exchange that waits for the store's answer to its final write.
#[derive(Debug)]
pub(super) struct Saving {
    pub claim: ClaimRef,
    pub rule: Rc<Rule>,
    write: Write,
    pub delivery: Delivery,
    _inline_memory: Option<Reservation>,
    /// The memory reserved for the request and the response of a detached execution.
    detached_memory: Option<Rc<ExecutionMemory>>,
}

/// How the client gets the answer whose record is being written.
#[derive(Debug)]
pub(super) enum Delivery {
    /// Envoy streams the response, optionally holding its end until the record is written.
    Stream { holds_response: bool },
    /// The filter sends the reply once the record is written. With `is_body_in_write`, the reply
    /// has dropped its body to save memory, and gets it back from the write.
    ReplyAfterWrite {
        reply: LocalReply,
        is_body_in_write: bool,
    },
    /// The filter replied, and keeps its headers until Envoy builds the response.
    AlreadyReplied(Option<HeaderBlock>),
    /// The write is a release, after which the request waits for its service.
    WaitForService(Box<WaitingForService>),
    /// The client is gone.
    NoClient,
}

impl Delivery {
    /// Returns the direction that stays paused while the record is written.
    pub const fn gate(&self) -> Gate {
        match self {
            Self::Stream {
                holds_response: true,
            } => Gate::HoldResponse,
            Self::Stream {
                holds_response: false,
            } => Gate::Pass,
            // The client's own request is never forwarded after a detached execution.
            Self::ReplyAfterWrite { .. }
            | Self::AlreadyReplied(_)
            | Self::WaitForService(_)
            | Self::NoClient => Gate::HoldRequest,
        }
    }

    /// Returns what the exchange needs to see of the response's head.
    pub const fn head(&self) -> Head {
        match self {
            Self::ReplyAfterWrite { .. } | Self::WaitForService(_) => Head::Arrival,
            Self::AlreadyReplied(Some(_)) => Head::Lines,
            Self::Stream { .. } | Self::AlreadyReplied(None) | Self::NoClient => Head::Unseen,
        }
    }

    /// Stops holding back the response, although its record is not written yet.
    pub const fn stop_holding_response(&mut self) {
        if let Self::Stream { holds_response } = self {
            *holds_response = false;
        }
    }

    /// Notes that the client is gone or has another answer, so nothing more is held or sent for it.
    pub fn lose_client(&mut self) {
        *self = match self {
            Self::Stream { .. } => Self::Stream {
                holds_response: false,
            },
            Self::ReplyAfterWrite { .. }
            | Self::AlreadyReplied(_)
            | Self::WaitForService(_)
            | Self::NoClient => Self::NoClient,
        };
    }
}

impl Lease {
    /// Returns the outcome of the whole request, given that of its last attempt. They differ if a
    /// retry of the route or an internal redirect may have run it before.
    pub fn overall_outcome(&self, outcome: Outcome, has_response: bool) -> Outcome {
        let Some(reason) = self.ran_before else {
            return outcome;
        };

        // `outcome` covers only the last pass or attempt. A release would let a retry repeat an
        // earlier one that may have run.
        match outcome {
            Outcome::ClientRedirected if has_response => Outcome::Completed,
            Outcome::NotSent | Outcome::NotProcessed | Outcome::ClientRedirected => {
                Outcome::Failed(reason)
            }
            Outcome::Completed | Outcome::Failed(_) => outcome,
        }
    }

    /// Whether the client must be told that its request may have taken effect. With `on_failure:
    /// release`, the operator vouches that the service's own errors have none.
    pub fn is_outcome_unknown(&self, outcome: Outcome, terms: RecordTerms) -> bool {
        let outcome = self.overall_outcome(outcome, true);
        match outcome {
            Outcome::Failed(Reason::Status(_)) => {
                matches!(terms.claim_end(&self.rule, outcome), ClaimEnd::Fail(_))
            }
            Outcome::Failed(_) => true,
            Outcome::Completed
            | Outcome::NotProcessed
            | Outcome::ClientRedirected
            | Outcome::NotSent => false,
        }
    }

    /// Ends a forwarded request's claim. `has_response` means that a response can be held until the
    /// write completes.
    pub fn end_stream(
        self,
        outcome: Outcome,
        response: Option<Captured>,
        has_response: bool,
        cx: &mut StepContext<'_>,
    ) -> State {
        let holds_response = has_response && self.rule.commit == Commit::BeforeResponseEnd;
        let saving = self.end(outcome, response, Delivery::Stream { holds_response }, cx);
        State::Saving(Box::new(saving))
    }

    /// Releases the claim of a request that then waits for its service. The release is counted only
    /// if the wait fails, because `drain` reads each counted release as a request without a result.
    pub fn release_to_wait(
        self,
        waiting: Box<WaitingForService>,
        cx: &mut StepContext<'_>,
    ) -> Saving {
        let Self { claim, rule, .. } = self;
        let outcome = outcome_of_end(ClaimEnd::Release(Released::NotSent));

        cx.env.records.remove(&claim, cx.now);
        cx.log_with_key(&outcome, &rule, claim.attempt, &claim.key);
        cx.push(Effect::Store(StoreOp::End(claim, Write::Release)));

        Saving {
            claim,
            rule,
            write: Write::Release,
            delivery: Delivery::WaitForService(waiting),
            _inline_memory: None,
            detached_memory: None,
        }
    }

    /// Ends the claim of an inline execution.
    pub fn end(
        self,
        outcome: Outcome,
        response: Option<Captured>,
        delivery: Delivery,
        cx: &mut StepContext<'_>,
    ) -> Saving {
        self.send_final_write(outcome, response, cx)
            .into_saving(delivery, None)
    }

    /// Sends the claim's final write, which completes, fails or releases it according to `outcome`
    /// and the rule. Also updates the quotas, the counters and the access log.
    pub fn send_final_write(
        self,
        outcome: Outcome,
        mut response: Option<Captured>,
        cx: &mut StepContext<'_>,
    ) -> FinalWrite {
        let outcome = self.overall_outcome(outcome, response.is_some());
        let Self {
            claim,
            rule,
            terms,
            error,
            client_key,
            ..
        } = self;

        if outcome == Outcome::ClientRedirected
            && let Some(redirect) = response.take()
        {
            store_redirect(&claim, redirect.encoded, &rule, cx);
        }

        let mut has_body = false;
        let mut inline_memory = None;
        let end = terms.claim_end(&rule, outcome);
        let write = match end {
            ClaimEnd::Complete => {
                let Captured { encoded, memory } = response.unwrap_or_default();
                let ttl = terms.record_ttl(&rule);
                let encoded = fit_into_quota(&claim, encoded, ttl, cx);

                has_body = !is_tombstone(&encoded);
                if !has_body {
                    cx.count(Counter::Tombstones);
                }

                let write = completion_write(&claim, encoded, ttl, cx);
                inline_memory = memory.map(|memory| memory.holding(write.response_bytes()));
                write
            }
            ClaimEnd::Fail(reason) => {
                cx.count(Counter::retained(reason));
                Write::Fail {
                    reason,
                    failed_ttl: terms.failed_ttl(&rule, reason),
                    error,
                }
            }
            ClaimEnd::Release(released) => {
                cx.count(Counter::released(released));
                Write::Release
            }
        };

        cx.env.records.end(&claim, &write, &rule, cx.now);
        if client_key.is_marked(&rule) {
            cx.env.records.count_mark(&claim, &write, rule.mode, cx.now);
        }
        cx.log_with_key(&outcome_of_end(end), &rule, claim.attempt, &claim.key);
        cx.push(Effect::Store(StoreOp::End(claim, write.clone())));

        FinalWrite {
            claim,
            rule,
            write,
            has_body,
            inline_memory,
        }
    }
}

/// Stores a redirect in a separate record, where retries find it. The key's own record will belong
/// to the redirected request.
fn store_redirect(claim: &ClaimRef, redirect: Vec<u8>, rule: &Rc<Rule>, cx: &mut StepContext<'_>) {
    let claim = claim.for_redirect();
    if cx.env.records.add(&claim, rule, 0, cx.now).is_err() {
        return;
    }

    let redirect = fit_into_quota(&claim, redirect, rule.record_ttl, cx);
    let write = completion_write(&claim, redirect, rule.record_ttl, cx);

    cx.env.records.end(&claim, &write, rule, cx.now);
    cx.push(Effect::Outbox {
        claim,
        write,
        rule: Rc::clone(rule),
    });
}

/// Compresses a response, and drops its body if `max_bytes` has no room for it.
fn fit_into_quota(
    claim: &ClaimRef,
    encoded: Vec<u8>,
    ttl: Duration,
    cx: &mut StepContext<'_>,
) -> Vec<u8> {
    let had_body = !is_tombstone(&encoded);
    let compressed = cx.env.compress(claim, encoded);
    let admitted = cx
        .env
        .records
        .admit_response(claim, compressed, ttl, cx.now);

    if had_body && is_tombstone(&admitted) {
        cx.count(Counter::ResponsesDropped);
        cx.push(Effect::Warn(Warning::ResponseDropped));
    }
    admitted
}

/// Builds the write that completes `claim` with the response `encoded`, encrypted if configured.
fn completion_write(
    claim: &ClaimRef,
    encoded: Vec<u8>,
    record_ttl: Duration,
    cx: &StepContext<'_>,
) -> Write {
    let response = Rc::from(cx.env.protection.seal(claim, encoded, cx.now));
    Write::Complete {
        response,
        record_ttl,
    }
}

impl FinalWrite {
    /// Sends the filter's refusal of an inline request, without waiting for the write.
    pub fn refuse_at_once(self, refusal: LocalReply, cx: &mut StepContext<'_>) -> State {
        let delivery = Delivery::AlreadyReplied(cx.send_and_return_headers(refusal));

        State::Saving(Box::new(self.into_saving(delivery, None)))
    }

    /// Takes over the memory of a detached execution, and sends its `reply` now or after the write,
    /// as the rule's `commit` says. `reply` is `None` if no client waits.
    pub fn deliver_detached(
        self,
        reply: Option<LocalReply>,
        mut memory: ExecutionMemory,
        cx: &mut StepContext<'_>,
    ) -> Saving {
        match reply {
            None => {
                memory.shrink_to(self.write.response_bytes());
                self.into_saving(Delivery::NoClient, Some(Rc::new(memory)))
            }
            Some(reply) if self.rule.commit == Commit::BeforeResponseEnd => {
                self.reply_after_write(reply, memory)
            }
            Some(reply) => self.reply_at_once(reply, memory, cx),
        }
    }

    /// Sends `reply` without waiting for the write. `memory` shrinks to what stays in the worker:
    /// the write, and the messages of a gRPC reply.
    fn reply_at_once(
        self,
        reply: LocalReply,
        mut memory: ExecutionMemory,
        cx: &mut StepContext<'_>,
    ) -> Saving {
        let grpc_message_bytes = if reply.has_grpc_messages() {
            reply.content.len() as u64
        } else {
            0
        };
        memory.shrink_to(
            self.write
                .response_bytes()
                .saturating_add(grpc_message_bytes),
        );
        let memory = Rc::new(memory);

        keep_memory_for_grpc_messages(&reply, Some(&memory), cx);
        let delivery = Delivery::AlreadyReplied(cx.send_and_return_headers(reply));
        self.into_saving(delivery, Some(memory))
    }

    /// Keeps `reply` until the record is written.
    fn reply_after_write(self, mut reply: LocalReply, mut memory: ExecutionMemory) -> Saving {
        let mut write_bytes = self.write.response_bytes();

        // The reserved memory is sized for one copy of the body. If two copies fit, the reply keeps
        // its copy, so that the write needn't be decrypted again.
        let fits_twice = memory.fits(write_bytes.saturating_add(reply.content.len() as u64));
        let is_body_in_write = self.has_body
            && reply.code_details == EXECUTED
            && !reply.content.is_empty()
            && !fits_twice;
        if is_body_in_write {
            // A compressed write is smaller than the body that the client will get from it.
            write_bytes = write_bytes.max(reply.body().len() as u64);
            reply.content = Vec::new();
        }

        memory.shrink_to(write_bytes.saturating_add(reply.content.len() as u64));
        let delivery = Delivery::ReplyAfterWrite {
            reply,
            is_body_in_write,
        };
        self.into_saving(delivery, Some(Rc::new(memory)))
    }

    fn into_saving(
        self,
        delivery: Delivery,
        detached_memory: Option<Rc<ExecutionMemory>>,
    ) -> Saving {
        Saving {
            claim: self.claim,
            rule: self.rule,
            write: self.write,
            delivery,
            _inline_memory: self.inline_memory,
            detached_memory,
        }
    }
}

impl Saving {
    /// Handles a response head that arrives during the write: that of the filter's own reply, or of
    /// one that Envoy has sent instead.
    pub fn on_response_head(&mut self, headers: Option<&HeaderBlock>, cx: &mut StepContext<'_>) {
        match &mut self.delivery {
            Delivery::Stream { .. } => cx.count(Counter::UnexpectedEvents),
            Delivery::AlreadyReplied(own_head) => restore_own_head(own_head.take(), headers, cx),
            // Envoy has already replied to the client.
            Delivery::ReplyAfterWrite { .. } | Delivery::WaitForService(_) | Delivery::NoClient => {
                let may_have_run = self.write != Write::Release;
                if may_have_run {
                    cx.mark_outcome_unknown();
                }
                self.delivery.lose_client();
            }
        }
    }

    /// Handles the store's answer to the final write, and sends the reply that has waited for it. A
    /// failed write goes to the outbox.
    pub fn on_saved(
        self,
        answer: Result<WriteReply, StoreError>,
        cx: &mut StepContext<'_>,
    ) -> State {
        let Self {
            claim,
            rule,
            write,
            delivery,
            detached_memory,
            ..
        } = self;

        match answer {
            Ok(WriteReply::Applied) => {}
            Ok(WriteReply::AppliedAsTombstone) => cx.count(Counter::Tombstones),
            Ok(WriteReply::Stale) => count_stale(&write, &mut |counter| cx.count(counter)),
            Err(_) => {
                cx.count(Counter::StoreErrors);
                cx.push(Effect::Outbox {
                    claim,
                    write: write.clone(),
                    rule,
                });
            }
        }
        cx.push(Effect::ClaimEnded);

        match delivery {
            Delivery::Stream { .. } => State::Done,
            Delivery::ReplyAfterWrite {
                mut reply,
                is_body_in_write,
            } => {
                if is_body_in_write && let Write::Complete { response, .. } = &write {
                    reply = with_stored_body(reply, &claim, response, cx);
                }

                keep_memory_for_grpc_messages(&reply, detached_memory.as_ref(), cx);
                cx.send(reply)
            }
            Delivery::AlreadyReplied(own_head) => State::Replying(own_head),
            Delivery::WaitForService(waiting) if answer == Ok(WriteReply::Applied) => {
                State::WaitingForService(waiting)
            }
            Delivery::WaitForService(waiting) => waiting.give_up(cx),
            Delivery::NoClient => State::ClientGone,
        }
    }
}

/// Keeps an execution's memory reserved while the messages of a gRPC `reply` wait in the worker for
/// the proxy to take them.
fn keep_memory_for_grpc_messages(
    reply: &LocalReply,
    memory: Option<&Rc<ExecutionMemory>>,
    cx: &mut StepContext<'_>,
) {
    if let Some(memory) = memory
        && reply.has_grpc_messages()
    {
        let pending = PendingReplay::for_execution(memory);
        cx.push(Effect::PendingReplay(Box::new(pending)));
    }
}

/// Gives `reply` the body of the `stored` response. If that body can't be read, returns a refusal
/// instead.
fn with_stored_body(
    mut reply: LocalReply,
    claim: &ClaimRef,
    stored: &[u8],
    cx: &mut StepContext<'_>,
) -> LocalReply {
    let mut encoded = cx
        .env
        .decrypt_and_inflate(&claim.key, &claim.fingerprint, stored.to_vec())
        .unwrap_or_default();
    let body = StoredResponse::decode(&encoded).map_or(0..0, |stored| stored.body_range(&encoded));
    encoded.truncate(body.end);
    reply.content = encoded;
    reply.body_at = body.start;

    if !reply.body().is_empty() {
        return reply;
    }
    if let Some(fallback) = reply.fallback {
        return *fallback;
    }

    let problem = Problem::ResponseNotKept {
        status: reply.status,
        headers: Vec::new(),
        end: ClaimEnd::Complete,
    };
    cx.build_refusal(problem, None)
}

/// Restores the filter's own headers in the response that Envoy built from them.
pub(super) fn restore_own_head(
    own_head: Option<HeaderBlock>,
    envoy_head: Option<&HeaderBlock>,
    cx: &mut StepContext<'_>,
) {
    if let Some(own_head) = own_head
        && let Some(envoy_head) = envoy_head
        && let Some(head) = restore_headers(&own_head, envoy_head)
    {
        cx.push(Effect::ReplaceResponseHead(head));
    }
}

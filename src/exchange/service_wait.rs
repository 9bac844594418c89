//! `wait_for_service`: a detached request waits while its service is down, and is tried again.
//!
//! The request releases its key, and later claims it under a new owner. So each try is what a
//! client's retry would be, and a stop of Envoy blocks no request between its tries.

use std::rc::Rc;

use super::claiming::request_claim;
use super::outages::RETRY_INTERVAL;
use super::request::{HeadersToStrip, Request, ServiceWait};
use super::{State, StepContext};
use crate::clock::Timestamp;
use crate::metrics::Counter;
use crate::request::fingerprint::RequestDigests;
use crate::response::reply::LocalReply;

/// What an execution keeps so that its request can be claimed and sent again.
#[derive(Debug)]
pub(super) struct Retry {
    request: Request,
    digests: RequestDigests,
    body_bytes: u64,
    pub first_claim: Timestamp,
}

/// A request that holds no claim, and waits for its turn to try the service.
#[derive(Debug)]
pub(super) struct WaitingForService {
    retry: Retry,
    not_before: Timestamp,
    /// The 503 of the latest try, which the client gets if the wait ends without success.
    reply: LocalReply,
}

impl Retry {
    /// Copies a request that is about to be sent. The memory of its execution covers the copy.
    pub fn new(request: &mut Request, digests: RequestDigests, cx: &StepContext<'_>) -> Self {
        let service_wait = request.service_wait.take();

        Self {
            digests,
            body_bytes: request.held.bytes(),
            first_claim: service_wait
                .as_ref()
                .map_or(cx.now, |wait| wait.first_claim),
            request: Request {
                rule: Rc::clone(&request.rule),
                client_key: request.client_key.clone(),
                provenance: Rc::clone(&request.provenance),
                origin: request.origin.clone(),
                to_strip: HeadersToStrip::default(),
                held: cx.env.held.begin(request.key.caller()),
                copy: request.copy.clone(),
                target: request.target.clone(),
                cluster: std::mem::take(&mut request.cluster),
                service_wait,
                ..*request
            },
        }
    }

    pub fn cluster(&self) -> &[u8] {
        &self.request.cluster
    }

    /// Reserves what the request needs to wait. Returns `None` if its time is over, or there is no
    /// room.
    pub fn reserve(mut self, cx: &StepContext<'_>) -> Option<Self> {
        if cx.now >= self.deadline() {
            return None;
        }

        let caller = self.request.key.caller();
        self.request.held.grow(self.body_bytes).ok()?;
        if self.request.service_wait.is_none() {
            self.request.service_wait = Some(ServiceWait {
                first_claim: self.first_claim,
                _service_slot: cx.env.service_waiters.reserve(caller, 1).ok()?,
                _waiter_slot: cx.env.waiters.reserve(caller, 1).ok()?,
            });
        }
        Some(self)
    }

    fn deadline(&self) -> Timestamp {
        self.first_claim.after(self.request.rule.wait_for_service)
    }
}

impl WaitingForService {
    pub fn new(retry: Retry, reply: LocalReply, cx: &mut StepContext<'_>) -> Box<Self> {
        cx.env.outages.mark_down(retry.cluster(), cx.now);

        Box::new(Self {
            retry,
            not_before: cx.now.after(RETRY_INTERVAL),
            reply,
        })
    }

    pub fn on_ticked(self: Box<Self>, cx: &mut StepContext<'_>) -> State {
        let cluster = self.retry.cluster();
        if cx.now >= self.retry.deadline() {
            // A slow service may be back although it hasn't answered yet, so it gets a last try.
            if cx.env.outages.has_just_failed(cluster, cx.now) {
                return self.give_up(cx);
            }
        } else if cx.now < self.not_before || !cx.env.outages.take_turn(cluster, cx.now) {
            return State::WaitingForService(self);
        }

        // A repeated release of the last claim may still be on its way, and must not free this one.
        let mut request = self.retry.request;
        request.owner = request.owner.successor();
        request_claim(request, self.retry.digests, None, cx)
    }

    /// Answers as if the request had never waited.
    pub fn give_up(self, cx: &mut StepContext<'_>) -> State {
        cx.count(Counter::ReleasedNotSent);
        // Without an execution listener, the 503 is the filter's own refusal.
        if self.retry.request.rule.is_direct {
            cx.count(Counter::ExecutionUnavailable);
        }
        cx.send(self.reply)
    }
}

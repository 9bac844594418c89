//! `wait_for_service`: a detached request waits while its service is down, and is tried again.
//!
//! The request releases its key, and later claims it under a new owner. So each try is what a
//! client's retry would be, and a stop of Envoy blocks no request between its tries. `outages`
//! decides when a request tries.

use std::rc::Rc;

use super::claiming::request_claim;
use super::outages::{Place, Turn, Unsent};
use super::request::{HeadersToStrip, Request, ServiceWait};
use super::service_route::ServiceRoute;
use super::{Effect, State, StepContext};
use crate::clock::Timestamp;
use crate::http::header_names::PAUSED_HEADER;
use crate::metrics::Counter;
use crate::request::fingerprint::RequestDigests;
use crate::response::outage::Cause;
use crate::response::outcome::Outcome;
use crate::response::refusal::Problem;
use crate::response::reply::LocalReply;

/// The code details of the 503 for a request that was never tried. They lack the filter's prefix,
/// so that `local_reply_config` formats this reply as it formats Envoy's own.
const UNTRIED_DETAILS: &str = "service_wait_timeout";

/// What an execution keeps so that its request can be claimed and sent again.
#[derive(Debug)]
pub(super) struct Retry {
    request: Request,
    digests: RequestDigests,
    body_bytes: u64,
    has_waited: bool,
    pub first_claim: Timestamp,
}

/// A request that holds no claim, and waits for its turn to try the service.
#[derive(Debug)]
pub(super) struct WaitingForService {
    retry: Retry,
    place: Place,
    unavailable: Unavailable,
}

/// The 503 that the client gets if the wait ends without success.
#[derive(Debug)]
enum Unavailable {
    OfLatestTry(LocalReply),
    Untried(Cause),
}

impl Retry {
    /// Copies a request that is about to be sent. The memory of its execution covers the copy.
    pub fn new(request: &mut Request, digests: RequestDigests, cx: &StepContext<'_>) -> Self {
        let service_wait = request.service_wait.take();

        Self {
            digests,
            body_bytes: request.held.bytes(),
            has_waited: service_wait.is_some(),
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
                route: std::mem::take(&mut request.route),
                service_wait,
                ..*request
            },
        }
    }

    const fn route(&self) -> &ServiceRoute {
        &self.request.route
    }

    /// Lets a request without a turn wait without a try, if its cluster is known to be down and
    /// there is room. Otherwise returns it, to be sent.
    pub fn wait_untried(
        mut self: Box<Self>,
        cx: &mut StepContext<'_>,
    ) -> Result<Box<WaitingForService>, Box<Self>> {
        let service_wait = self.request.service_wait.as_ref();
        let should_queue = !service_wait.is_some_and(|wait| wait.has_turn)
            && cx.env.outages.is_queueing(&self.route().cluster, cx.now)
            && !cx.env.latest_successes.has_other_cluster(self.route());
        if !should_queue || !self.reserve(cx) {
            return Err(self);
        }

        match cx.env.outages.join_untried(&self.route().cluster, cx.now) {
            Some((place, cause)) => Ok(Box::new(WaitingForService {
                retry: *self,
                place,
                unavailable: Unavailable::Untried(cause),
            })),
            None => Err(self),
        }
    }

    /// Decides whether a request that was never sent waits, and reserves what it needs for that.
    pub fn begin_wait(&mut self, cause: Cause, cx: &mut StepContext<'_>) -> bool {
        let should_draw_again = !cause.is_pause()
            && !self.has_waited
            && cx.env.latest_successes.has_other_cluster(self.route());
        let will_wait = !should_draw_again && cx.now < self.deadline() && self.reserve(cx);

        if self.has_waited && !will_wait {
            cx.count(Counter::ServiceWaitFailures);
        }
        will_wait
    }

    /// Lets the request wait after [`Self::begin_wait`]. `sent_host` is its authority after the
    /// route's rewrites, if that is known.
    pub fn wait(
        self,
        cause: Cause,
        sent_host: Option<&str>,
        reply: LocalReply,
        cx: &mut StepContext<'_>,
    ) -> Box<WaitingForService> {
        let route = self.route();
        let unsent = Unsent {
            cause,
            authority: sent_host.unwrap_or(&route.authority),
            has_waited: self.has_waited,
        };

        Box::new(WaitingForService {
            place: cx.env.outages.join(&route.cluster, unsent, cx.now),
            retry: self,
            unavailable: Unavailable::OfLatestTry(reply),
        })
    }

    /// Tells the waiting requests how this one has ended. `status` is that of its response.
    pub fn report(&self, outcome: Outcome, status: Option<u16>, cx: &mut StepContext<'_>) {
        let route = self.route();

        // A server that is still deploying its application answers 404.
        if outcome == Outcome::Completed && status != Some(404) {
            cx.env.outages.on_success(&route.cluster, cx.now);
            cx.env.latest_successes.note(route);
        } else if self.has_waited && outcome != Outcome::NotSent {
            cx.env.outages.on_failed_try(&route.cluster, cx.now);
        }
    }

    /// Reserves what the request needs to wait. Returns `false` if there is no room.
    fn reserve(&mut self, cx: &StepContext<'_>) -> bool {
        let service_wait = self.request.service_wait.take();
        let Some(service_wait) = service_wait.or_else(|| self.reserve_slots(cx)) else {
            return false;
        };
        if self.request.held.grow(self.body_bytes).is_err() {
            return false;
        }

        self.request.service_wait = Some(service_wait);
        true
    }

    fn reserve_slots(&self, cx: &StepContext<'_>) -> Option<ServiceWait> {
        let caller = self.request.key.caller();

        Some(ServiceWait {
            first_claim: self.first_claim,
            has_turn: false,
            _service_slot: cx.env.service_waiters.reserve(caller, 1).ok()?,
            _waiter_slot: cx.env.waiters.reserve(caller, 1).ok()?,
        })
    }

    fn deadline(&self) -> Timestamp {
        self.first_claim.after(self.request.rule.wait_for_service)
    }
}

impl Request {
    /// Leaves this request's turn, if it has one, to the next that waits. Otherwise duplicates,
    /// which never reach the service, would use up the turns.
    pub fn pass_turn_on(&mut self, cx: &mut StepContext<'_>) {
        if let Some(service_wait) = &mut self.service_wait
            && std::mem::take(&mut service_wait.has_turn)
        {
            cx.env.outages.pass_turn_on(&self.route.cluster);
        }
    }
}

impl WaitingForService {
    pub fn on_ticked(self: Box<Self>, cx: &mut StepContext<'_>) -> State {
        if cx.now >= self.retry.deadline() {
            return self.give_up(cx);
        }

        let cluster = &self.retry.route().cluster;
        match cx.env.outages.take_turn(cluster, &self.place, cx.now) {
            Turn::Wait => State::WaitingForService(self),
            Turn::Probe { authority } => {
                cx.push(Effect::Probe {
                    cluster: cluster.clone(),
                    authority,
                });
                State::WaitingForService(self)
            }
            Turn::Try => {
                // A repeated release of the last claim may still be on its way, and must not free
                // this one.
                let mut request = self.retry.request;
                request.owner = request.owner.successor();
                if let Some(service_wait) = &mut request.service_wait {
                    service_wait.has_turn = true;
                }
                request_claim(request, self.retry.digests, None, cx)
            }
        }
    }

    /// Answers as if the request had never waited.
    pub fn give_up(self, cx: &mut StepContext<'_>) -> State {
        let request = &self.retry.request;
        cx.count(Counter::ServiceWaitFailures);
        cx.count(Counter::ReleasedNotSent);
        // Without an execution listener, the 503 is the filter's own refusal.
        if request.rule.is_direct {
            cx.count(Counter::ExecutionUnavailable);
        }

        match self.unavailable {
            Unavailable::OfLatestTry(reply) => cx.send(reply),
            Unavailable::Untried(_) if request.rule.is_direct => cx.refuse_key(
                Problem::ExecutionUnavailable,
                &request.client_key,
                &request.key,
            ),
            Unavailable::Untried(cause) => answer_untried(request, cause, cx),
        }
    }
}

/// Sends the 503 that Envoy would have made for a try of this request.
fn answer_untried(request: &Request, cause: Cause, cx: &mut StepContext<'_>) -> State {
    let marks = cx.refusal_context.unsent_headers(&request.client_key);
    let mut lines: Vec<(&[u8], &[u8])> = Vec::new();
    for (name, value) in &marks {
        lines.push((name.as_bytes(), value.as_bytes()));
    }
    if cause == Cause::PausedPayments {
        lines.push((PAUSED_HEADER.as_bytes(), b"true"));
    }

    let reply = LocalReply::new(503, &lines, cause.text().into(), UNTRIED_DETAILS);
    cx.push(Effect::Reply(cx.refusal_context.with_cors(reply)));
    // Envoy chooses the content type, and turns the reply into a status for a gRPC call.
    State::Replying(None)
}

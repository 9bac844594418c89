//! Applies the effects of an exchange to the host and the store.

use std::borrow::Cow;
use std::rc::Rc;

use super::ExchangeId;
use super::executions::HeldRequest;
use super::host::{HeaderMap, Host, HostError, StreamId};
use super::probes::may_probe;
use super::services::Services;
use super::staged_reply::StagedReply;
use super::store::Backend;
use crate::clock::Timestamp;
use crate::config::Rule;
use crate::exchange::{Effect, Io, PendingReplay, StoreAnswer, StoreOp, Warning};
use crate::metrics::{Counter, Gauge};
use crate::response::reply::{CLOSING_STATUS, LocalReply};
use crate::store::{ClaimRef, Store as _, Write, WriteReply};

/// The request headers that are removed only once the request has a claim. `None` if they are
/// removed at once.
pub type Withheld = Option<Vec<Cow<'static, str>>>;

/// Carries out the effects of one exchange's event.
pub struct Effects<'a, H: Host> {
    pub services: &'a mut Services<H>,
    pub id: ExchangeId,
    /// Absent once the stream has closed: nothing can be done to it any more.
    pub stream: Option<StreamId>,
    pub now: Timestamp,
    /// The stream was answered.
    pub replied: bool,
    /// Operations that were sent and whose answers come later.
    pub sent: u32,
    /// The rest of a reply that can't be sent at once, which its own response callbacks add.
    pub staged: Option<Box<StagedReply>>,
    pub withheld: Withheld,
    pending: Option<Box<PendingReplay>>,
}

impl<'a, H: Host> Effects<'a, H> {
    pub const fn new(
        services: &'a mut Services<H>,
        id: ExchangeId,
        stream: Option<StreamId>,
        now: Timestamp,
        replied: bool,
    ) -> Self {
        Self {
            services,
            id,
            stream,
            now,
            replied,
            sent: 0,
            staged: None,
            withheld: None,
            pending: None,
        }
    }

    /// Sends a local reply. If it has trailers and the host can't send those, sends only its first
    /// part and leaves the rest in `self.staged`.
    fn reply(&mut self, mut reply: LocalReply) {
        self.services.effort.add_action(reply.body().len());

        let pending = self
            .pending
            .take()
            .map(|pending| *pending)
            .unwrap_or_default();
        if H::SENDS_WHOLE_REPLIES {
            for effect in pending.if_sent {
                self.apply(effect);
            }
        } else if !reply.trailers.is_empty() {
            let (first, rest) = StagedReply::begin(reply, pending);
            reply = first;
            self.staged = Some(Box::new(rest));
        } else if reply.closes_connection() {
            // The exchange puts the real status back when Envoy shows it the head.
            reply.status = CLOSING_STATUS;
        }

        self.call_host(|host, stream| host.reply(stream, reply));
    }

    /// Whether `write` releases a claim that never reached the store.
    fn is_needless_release(&self, claim: &ClaimRef, write: &Write) -> bool {
        let Backend::Remote(remote) = &self.services.store else {
            return false;
        };
        matches!(write, Write::Release) && remote.is_unclaimed(&claim.owner)
    }

    /// Puts a write into the outbox, which sends it later.
    fn defer_write(&mut self, claim: ClaimRef, write: Write, rule: &Rc<Rule>) {
        let Services { deferred, host, .. } = &mut *self.services;
        deferred.add(host, claim, write, rule, self.now);

        // Store a redirect now: the client follows it at once, and may retry the original
        // request just as soon.
        if claim.is_of_redirect() {
            self.services.flush_deferred(false, self.now);
        }
        self.services.speed_up_ticks();
    }

    fn remove_header(&mut self, map: HeaderMap, name: &str) {
        self.call_host(|host, stream| host.remove_header(stream, map, name));
    }

    fn set_header(&mut self, map: HeaderMap, name: &str, value: &[u8]) {
        self.call_host(|host, stream| host.set_header(stream, map, name, value));
    }

    /// Makes a host call if the stream is still open, and counts its failure.
    fn call_host(&mut self, act: impl FnOnce(&mut H, StreamId) -> Result<(), HostError>) {
        if let Some(stream) = self.stream {
            let result = act(&mut self.services.host, stream);
            self.services.count_if_failed(result);
        }
    }
}

impl<H: Host> Io for Effects<'_, H> {
    fn apply(&mut self, effect: Effect) {
        match effect {
            // `settle` passes these to `ask`, up to its limit for one event.
            Effect::Store(_) => self.services.host.count(Counter::UnexpectedEvents, 1),
            Effect::Execute {
                target,
                timeout,
                before,
                attempt,
                protected,
                body,
            } => {
                let host = &self.services.host;
                let request = self.stream.and_then(|stream| {
                    HeldRequest::read(host, stream, target, attempt, protected, body)
                });

                self.services
                    .executions
                    .submit(self.id, request, timeout, before);
                self.sent = self.sent.saturating_add(1);
                self.services.host.wake();
            }
            Effect::Probe { cluster, authority } => {
                let Services { probes, host, .. } = &mut *self.services;
                if self.stream.is_some_and(|stream| may_probe(host, stream)) {
                    probes.submit(cluster, authority);
                } else {
                    probes.skip(cluster);
                }
            }
            Effect::Outbox { claim, write, .. } if self.is_needless_release(&claim, &write) => {}
            Effect::Outbox { claim, write, rule } => {
                self.defer_write(claim, write, &rule);
            }
            Effect::HandOver(handover) => {
                let owner = handover.claim().owner;
                self.call_host(|host, stream| host.offer(stream, &owner));
                self.services.deferred.hand_over(handover, self.now);
                self.services.speed_up_ticks();
            }
            Effect::Reply(reply) => {
                if !self.replied && self.stream.is_some() {
                    self.replied = true;
                    self.reply(reply);
                }
            }
            Effect::PendingReplay(pending) => self.pending = Some(pending),
            Effect::RemoveRequestHeader(name) => match &mut self.withheld {
                Some(withheld) => withheld.push(name),
                None => self.remove_header(HeaderMap::Request, &name),
            },
            Effect::RemoveResponseHeader(name) => self.remove_header(HeaderMap::Response, &name),
            Effect::RemoveResponseTrailer(name) => {
                self.remove_header(HeaderMap::ResponseTrailers, &name)
            }
            Effect::SetRequestHeader(name, value) => {
                self.set_header(HeaderMap::Request, name, value.as_bytes())
            }
            Effect::SetResponseHeader(name, value) => {
                self.set_header(HeaderMap::Response, name, &value)
            }
            Effect::ReplaceResponseHead(lines) => {
                self.call_host(|host, stream| host.replace_response_head(stream, &lines));
            }
            Effect::Publish(name, value) => {
                self.call_host(|host, stream| host.publish(stream, name, &value));
            }
            Effect::Count(counter) => self.services.host.count(counter, 1),
            Effect::CountByRule(index) => self.services.host.count_by_rule(index),
            Effect::ClaimHeld => {
                self.services.host.shift(Gauge::InFlight, 1);
                for name in self.withheld.take().into_iter().flatten() {
                    self.apply(Effect::RemoveRequestHeader(name));
                }
            }
            Effect::ClaimEnded => self.services.host.shift(Gauge::InFlight, -1),
            Effect::Warn(warning) => {
                let text = warning.as_str();
                self.services.warn(text, text, self.now);
            }
            Effect::WarnOfRule(warning, place) => {
                let text = format!("{}: {place}", warning.as_str());
                self.services.warn(warning.as_str(), &text, self.now);
            }
        }
    }

    fn ask(&mut self, op: StoreOp) -> Option<StoreAnswer> {
        let Services { host, store, .. } = &mut *self.services;
        match store {
            Backend::Embedded(store) => {
                let answer = op.apply_to(store, self.now)?;

                let events = store.take_events();
                if events.evictions > 0 {
                    host.count(Counter::Evictions, events.evictions);
                }
                if events.evicted_bodies > 0 {
                    host.count(Counter::Tombstones, events.evicted_bodies);
                }

                let was_dropped =
                    matches!(answer, StoreAnswer::End(Ok(WriteReply::AppliedAsTombstone)));
                let dropped = events.evicted_bodies + u64::from(was_dropped);
                if dropped > 0 {
                    host.count(Counter::ResponsesDropped, dropped);
                    let text = Warning::ResponseDropped.as_str();
                    self.services.warn(text, text, self.now);
                }

                Some(answer)
            }
            Backend::Remote(remote) => {
                if remote.ask(op, self.id, self.now) {
                    self.sent = self.sent.saturating_add(1);
                }
                None
            }
        }
    }
}

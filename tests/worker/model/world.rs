//! The world of the random model: simulated Envoys, their workers, their clients, an upstream and a
//! store, all driven one step at a time.
//!
//! After each callback of a worker, the world tells the oracle what happened. An action that is not
//! possible any more does nothing, so a failed run can be shrunk by removing steps. A redirected
//! request makes two passes through the filter. Times are in milliseconds.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use idempotency::config::{self, Config};
use idempotency::record::Owner;
use idempotency::request::key::StoreKey;
use idempotency::worker::host::{CalloutId, StreamId};
use serde_json::json;
use simulation::Rng;
use simulation::proxy::{Answer, Memory, Message, Proxy, Request};
use simulation::reference::ReferenceStore;

use super::link::Op;
use super::oracle::{Broken, Ending, Oracle, Rules, Verdict, Violation, broken};
use super::steps::{Action, Move, OpId, Step};
use super::store::Mistake;
use super::workers::Seat;
use crate::MORE_FOLLOWS;

pub const LOCK_TTL: u64 = 60_000;
pub const RECORD_TTL: u64 = 400_000;
const FAILED_TTL: u64 = 300_000;
/// The maximum tick delay of a busy worker.
pub const TICK: u64 = LOCK_TTL / 12;

#[derive(Debug, Clone, Default)]
pub struct Settings {
    rules: Rules,
    /// `in_flight` is `wait`.
    waits: bool,
    /// `commit` is `after_response`.
    pub after_response: bool,
    detached: bool,
    /// A detached rule has `wait_for_service`.
    waits_for_service: bool,
    /// Whether the store is remote, rather than a single Envoy's shared data.
    pub remote: bool,
    /// The remote store replies immediately unless a step overrides that.
    pub at_once: bool,
    /// The store fails often.
    pub is_unsteady: bool,
    /// The spill has no space for another response.
    pub is_spill_full: bool,
    pub envoys: usize,
    pub threads_per_envoy: usize,
    pub keys: u8,
    pub mistake: Option<Mistake>,
}

impl Settings {
    /// Draws settings under which the mistake, if there is one, can show.
    pub fn random(rng: &mut Rng, mistake: Option<Mistake>) -> Self {
        let remote = match mistake {
            Some(Mistake::NoVersions) => false,
            Some(_) => true,
            None => rng.one_in(2),
        };
        let at_once = rng.one_in(2);
        let rules = Rules {
            takeover: mistake != Some(Mistake::AlwaysTakeover) && !rng.one_in(3),
            release_unknown: mistake != Some(Mistake::ReleaseOnClientGone) && rng.one_in(4),
            release_failure: rng.one_in(4),
            allow: rng.one_in(6),
            lock_ttl: LOCK_TTL,
            record_ttl: RECORD_TTL,
            failed_ttl: FAILED_TTL,
        };

        Self {
            rules,
            waits: rng.one_in(3),
            after_response: rng.one_in(4),
            detached: rng.one_in(4),
            remote,
            at_once,
            is_unsteady: remote && at_once && rng.one_in(2),
            is_spill_full: remote && rng.one_in(2),
            envoys: if remote { 1 + rng.below(2) } else { 1 },
            threads_per_envoy: if remote {
                1 + rng.below(2)
            } else {
                2 + rng.below(2)
            },
            keys: 1 + u8::try_from(rng.below(3)).unwrap(),
            mistake,
            waits_for_service: mistake.is_none() && !rng.one_in(3),
        }
    }

    pub fn config(&self) -> Config {
        let policy = |release| if release { "release" } else { "retain" };
        let mut rule = json!({
            "name": "payments", "match": {"methods": ["POST"]}, "scope": [{"header": "x-account-id"}],
            "lock_ttl": "60s", "record_ttl": "400s", "failed_ttl": "300s", "wait_timeout": "10s",
            "max_response_body_bytes": 40,
            "on_abandoned": if self.rules.takeover { "takeover" } else { "retain" },
            "on_unknown": policy(self.rules.release_unknown),
            "on_failure": policy(self.rules.release_failure),
            "in_flight": if self.waits { "wait" } else { "reject" },
            "commit": if self.after_response { "after_response" } else { "before_response_end" },
        });
        if self.detached {
            rule["execution"] = json!("detached");
            rule["execute_timeout"] = json!("120s");
            rule["wait_for_service"] = json!(if self.waits_for_service { "30s" } else { "0s" });
        }

        let whole = json!({
            "store": {"shared_data": {"max_records": 64}}, "limits": {"waiters": 2}, "rules": [rule],
            "on_store_error": if self.rules.allow { "allow" } else { "deny" }, "execute_cluster": "executions",
        });
        config::load(whole.to_string().as_bytes()).unwrap()
    }
}

/// A request on its way, and everything that its client and its upstream know.
#[derive(Default)]
pub struct Stream {
    pub thread: usize,
    pub worker: usize,
    /// The stream of the latest pass.
    at: StreamId,
    key: u8,
    body: u8,
    pub is_open: bool,
    /// The client has sent the whole request.
    pub is_sent: bool,
    /// The request was forwarded, inline or detached.
    pub is_executed: bool,
    pub callout: Option<CalloutId>,
    /// The request has reached the upstream.
    pub has_reached: bool,
    /// An earlier attempt or pass may have run.
    ran_before: bool,
    /// The status of a response that has begun.
    pub head: Option<u16>,
    /// The response's `content-length`.
    announced: Option<usize>,
    /// What the upstream has sent of the response's body.
    sent: Vec<u8>,
    /// The execution has ended.
    pub has_ended: bool,
    /// The execution has ended without reaching the upstream.
    was_never_sent: bool,
    /// Its client may get the end of its response only once the record is written.
    pub waits_for_record: bool,
    /// Its claim waits for a pass that never arrives.
    pub is_handed_over: bool,
    /// The worker that held the claim is gone.
    pub is_lost: bool,
    /// The request has reached its final state.
    is_over: bool,
    /// The number of operations on the claim.
    pub asked: u32,
    pub store_key: Option<StoreKey>,
}

/// Event counts by name.
pub type Tally = BTreeMap<&'static str, u64>;

#[derive(Default)]
pub struct World {
    pub settings: Settings,
    /// What the workers of each Envoy share.
    pub envoys: Vec<Memory>,
    /// The living workers, by their number.
    pub seats: BTreeMap<usize, Seat>,
    pub last_seat: usize,
    pub streams: BTreeMap<u32, Stream>,
    pub store: ReferenceStore,
    /// How far the store's clock is ahead of Envoy's.
    store_offset: i64,
    /// The end of the store's outage.
    pub away_until: u64,
    /// Forces the store to reply immediately.
    pub is_prompt: bool,
    pub ops: BTreeMap<OpId, Op>,
    /// The request that each claim's owner belongs to.
    pub owners: BTreeMap<Owner, u32>,
    /// For each thread whose next operation fails, whether the store still carries it out.
    pub fails_next: BTreeMap<usize, bool>,
    /// For each Envoy, the time since which the store has replied promptly.
    pub calm_since: Vec<u64>,
    /// For each Envoy, what its ended workers have left in the gauge `outbox`. A trap makes that
    /// unknown.
    pub left_in_outbox: Vec<Option<i64>>,
    /// The action that interrupts the next callback.
    meets: Option<(usize, Action)>,
    /// No lease can be alive any more, so `in-flight` is a violation.
    is_probing: bool,
    pub oracle: Oracle,
    pub tally: Tally,
}

impl World {
    pub fn new(settings: &Settings) -> Self {
        let mut world = Self {
            settings: settings.clone(),
            oracle: Oracle::new(settings.rules.clone()),
            calm_since: vec![0; settings.envoys],
            left_in_outbox: vec![Some(0); settings.envoys],
            ..Self::default()
        };

        let config = settings.config();
        for envoy in 0..settings.envoys {
            world.envoys.push(Memory::for_process(envoy as u64));
            for thread in 0..settings.threads_per_envoy {
                let mut proxy = Proxy::open(&world.envoys[envoy], &config, settings.remote);
                if settings.mistake == Some(Mistake::NoVersions) {
                    proxy.shared_data().forget_versions();
                }
                world.seat(envoy * settings.threads_per_envoy + thread, proxy);
            }
        }
        world
    }

    pub fn now(&self) -> u64 {
        self.envoys[0].now().as_millis()
    }

    pub fn store_now(&self) -> u64 {
        self.now().saturating_add_signed(self.store_offset)
    }

    /// Takes a step, or skips it if shrinking has made it impossible.
    pub fn step(&mut self, step: Step) -> Verdict {
        self.meets = step
            .meets
            .filter(|(_, other)| self.can_meet(step.action, *other));
        self.act(step.action)?;
        // Nothing in the step looked at shared data.
        self.meets
            .take()
            .map_or(Ok(()), |(_, other)| self.act(other))
    }

    pub fn act(&mut self, action: Action) -> Verdict {
        match action {
            Action::Start {
                id,
                thread,
                key,
                body,
            } => return self.start(id, thread, key, body),
            Action::RequestEnd { id, trailers } => return self.request_end(id, trailers),
            Action::Abort(id) => return self.abort(id),
            Action::IdleTimeout(id) => return self.idle_timeout(id),
            Action::Upstream(id, to) => return self.upstream(id, to),
            Action::Redirect { id, arrives } => return self.redirect(id, arrives),
            Action::Carry(id) => return self.carry(id),
            Action::Answer { op, twice } => return self.answer(op, twice),
            Action::GiveUp(id) => return self.give_up(id),
            Action::Pass { millis, busy } => return self.pass(millis, busy),
            Action::End(thread) => return self.end_worker(thread),
            Action::Replace(thread) => return self.replace(thread),
            Action::FailNext {
                thread,
                carried_out,
            } => drop(self.fails_next.insert(thread, carried_out)),
            Action::Away(millis) => self.away_until = self.now() + millis,
            Action::StepStore(millis) => {
                self.store_offset += millis;
                (0..self.settings.envoys).for_each(|envoy| self.disturb(envoy));
            }
            Action::Trap(thread) => self.trap(thread),
            Action::Crash(envoy) => self.crash(envoy),
            Action::Push(envoy) => self.push(envoy),
        }

        Ok(())
    }

    /// Runs a worker callback, possibly interrupted by another thread's step.
    pub fn run<T>(
        &mut self,
        worker: usize,
        handle: impl FnOnce(&mut Proxy) -> T,
    ) -> Result<T, Violation> {
        let mut seat = self.seats.remove(&worker).expect("a worker that lives");
        let Some((at, other)) = self.meets.take() else {
            let result = handle(&mut seat.proxy);
            self.seats.insert(worker, seat);
            return Ok(result);
        };

        self.count("two threads met in shared data");
        // The world moves into the hook, which takes the other step before access number `at`.
        let rest = Rc::new(RefCell::new((std::mem::take(self), None)));
        let (inside, mut left) = (Rc::clone(&rest), at);
        seat.proxy.shared_data().before_each_step(move |_, _| {
            if left == 0 {
                let (world, verdict) = &mut *inside.borrow_mut();
                *verdict = Some(world.act(other));
            }
            left = left.wrapping_sub(1);
        });

        let result = handle(&mut seat.proxy);
        seat.proxy.shared_data().reset();
        let (world, met) = Rc::into_inner(rest).expect("the hook is gone").into_inner();
        *self = world;
        self.seats.insert(worker, seat);
        met.unwrap_or_else(|| self.act(other)).map(|()| result)
    }

    /// Like [`Self::run`], and applies the effects. `id` is the callback's request.
    pub fn call(
        &mut self,
        worker: usize,
        id: Option<u32>,
        handle: impl FnOnce(&mut Proxy),
    ) -> Verdict {
        self.run(worker, handle)?;
        self.observe(worker, id)
    }

    /// Runs a callback for the latest pass of the request `id`.
    fn on_stream(&mut self, id: u32, handle: impl FnOnce(&mut Proxy, StreamId)) -> Verdict {
        let Stream { worker, at, .. } = self.streams[&id];
        self.call(worker, Some(id), |proxy| handle(proxy, at))
    }

    /// A client sends the head of a request.
    fn start(&mut self, id: u32, thread: usize, key: u8, body: u8) -> Verdict {
        let worker = self.newest(thread);
        // `x-request` identifies the request to the upstream and the execution listener.
        let request = Request::post(&format!("k{key}"), [b'b', b'0' + body])
            .with("x-request", id.to_string());
        let at = self.run(worker, |proxy| proxy.begin(&request))?;
        let stream = Stream {
            thread,
            worker,
            at,
            key,
            body,
            is_open: true,
            ..Stream::default()
        };
        self.streams.insert(id, stream);
        self.observe(worker, None)
    }

    fn request_end(&mut self, id: u32, trailers: bool) -> Verdict {
        let Some(stream) = self.open(id).filter(|stream| !stream.is_sent) else {
            return Ok(());
        };
        stream.is_sent = true;
        let body = [b'b', b'0' + stream.body];
        self.on_stream(id, |proxy, at| {
            proxy.request_body(at, body, !trailers);
            if trailers {
                proxy.request_trailers(at, &[("x-checksum", "1")]);
            }
        })
    }

    /// The client leaves. That ends an inline execution, and a detached one goes on.
    pub fn abort(&mut self, id: u32) -> Verdict {
        let Some(stream) = self.open(id) else {
            return Ok(());
        };
        if stream.callout.is_none() {
            let ending = stream.cut_off();
            self.end(id, ending);
        }
        self.count("a client left");
        self.on_stream(id, Proxy::disconnect)
    }

    fn idle_timeout(&mut self, id: u32) -> Verdict {
        let is_held = |stream: &&mut Stream| {
            stream.is_sent && (!stream.is_executed || stream.callout.is_some())
        };
        let Some(stream) = self.open(id).filter(is_held) else {
            return Ok(());
        };
        stream.waits_for_record = false;
        self.on_stream(id, |proxy, at| {
            proxy.respond_as(at, ("stream_idle_timeout", None), 408)
        })
    }

    /// The upstream makes its next move, if that is possible now.
    fn upstream(&mut self, id: u32, to: Move) -> Verdict {
        let Some(stream) = self.streams.get_mut(&id) else {
            return Ok(());
        };
        if !stream.is_executed || stream.has_ended || !(stream.is_open || stream.callout.is_some())
        {
            return Ok(());
        }

        // Half of a body, unique to the stream.
        let chunk = format!("run {id:03}, {} bytes", stream.sent.len() % 7).into_bytes();
        match (to, stream.head) {
            (Move::Reach, None) => {
                stream.has_reached = true;
                self.count("the upstream ran");
                Ok(())
            }
            (Move::Whole { status, attempts }, None) if stream.has_reached => {
                stream.ran_before |= attempts > 1;
                self.respond(
                    id,
                    Ending::Whole(status),
                    ("via_upstream", Some(attempts)),
                    status,
                )
            }
            (Move::Local(details), None) if stream.has_reached => {
                self.respond(id, Ending::Unknown, (details, Some(1)), 504)
            }
            (Move::Local(details), None) => {
                let attempts = details.starts_with("upstream").then_some(1);
                self.respond(id, Ending::NotSent, (details, attempts), 503)
            }
            (Move::Head { status, announced }, None)
                if stream.has_reached && stream.callout.is_none() =>
            {
                stream.head = Some(status);
                stream.announced = announced.then_some(chunk.len() * 2);
                let length = (chunk.len() * 2).to_string();
                let lines = [("x-run", "1"), ("content-length", &length)];
                let lines = &lines[..1 + usize::from(announced)];
                self.on_stream(id, |proxy, at| {
                    proxy.response_head(at, status, lines, MORE_FOLLOWS)
                })
            }
            (Move::Chunk { end }, Some(status)) => {
                let left = stream.announced.map(|length| length - stream.sent.len());
                if left == Some(0) && !end {
                    return Ok(());
                }

                let chunk = if left == Some(0) { Vec::new() } else { chunk };
                // The body ends exactly at the declared length.
                let end = end && left.is_none_or(|left| left == chunk.len());
                stream.sent.extend_from_slice(&chunk);
                if end {
                    self.end_response(id, Ending::Whole(status));
                }
                self.on_stream(id, |proxy, at| proxy.response_body(at, chunk, end))
            }
            (Move::Trailers, Some(status)) => {
                if stream
                    .announced
                    .is_some_and(|length| length != stream.sent.len())
                {
                    return Ok(());
                }
                self.end_response(id, Ending::Whole(status));
                self.on_stream(id, |proxy, at| {
                    proxy.response_trailers(at, &[("x-checksum", "1")])
                })
            }
            (Move::CutOff, Some(_)) => {
                let ending = stream.cut_off();
                self.end(id, ending);
                let details = "upstream_reset_after_response_started{connection_termination}";
                self.on_stream(id, |proxy, at| proxy.cut(at, details, 0))
            }
            (_, Some(_) | None) => Ok(()),
        }
    }

    /// A whole response without a body, made by the upstream or in its place; or the execution
    /// listener's answer to a callout.
    fn respond(
        &mut self,
        id: u32,
        ending: Ending,
        made: (&str, Option<u64>),
        status: u16,
    ) -> Verdict {
        self.end_response(id, ending);
        let Stream {
            worker, callout, ..
        } = self.streams[&id];
        let Some(callout) = callout else {
            return self.on_stream(id, |proxy, at| proxy.respond_as(at, made, status));
        };

        let (status, attempts) = (
            status.to_string(),
            made.1.map_or("-".to_owned(), |made| made.to_string()),
        );
        let lines = [
            (":status", status.as_str()),
            ("x-idempotency-execution-details", made.0),
            ("x-idempotency-execution-attempts", &attempts),
        ];
        // A callout may also just fail.
        let answer = (made.0 != "response_timeout").then(|| Answer::new(&lines, ""));
        self.call(worker, Some(id), |proxy| proxy.end_callout(callout, answer))
    }

    fn redirect(&mut self, id: u32, arrives: bool) -> Verdict {
        let can_redirect = |stream: &&mut Stream| {
            stream.is_executed
                && !stream.has_ended
                && stream.head.is_none()
                && stream.callout.is_none()
        };
        let Some(stream) = self.open(id).filter(can_redirect) else {
            return Ok(());
        };
        (stream.ran_before, stream.has_reached) = (true, false);
        self.count("a claim was handed over");

        if !arrives {
            self.end(id, Ending::Unknown);
            self.stream(id).is_handed_over = true;
            return self.on_stream(id, |proxy, at| drop(proxy.redirect(at)));
        }

        let Stream { worker, at, .. } = self.streams[&id];
        self.stream(id).at = self.run(worker, |proxy| {
            let next = proxy.redirect(at);
            proxy.send(&next)
        })?;
        self.observe(worker, Some(id))
    }

    /// Processes the effects of a worker's callback.
    pub fn observe(&mut self, worker: usize, acting: Option<u32>) -> Verdict {
        let of_worker = self
            .streams
            .iter()
            .filter(|(_, stream)| stream.worker == worker && !stream.is_over);
        let ids: Vec<u32> = of_worker.map(|(id, _)| *id).collect();

        for &id in &ids {
            let Stream {
                callout, has_ended, ..
            } = self.streams[&id];
            let callouts = &self.proxy(worker).host().callouts;
            if callout.is_some_and(|callout| {
                !has_ended && callouts.iter().all(|running| running.id != callout)
            }) {
                // The callout timed out.
                self.end(id, Ending::Unknown);
            }
        }

        self.take_operations(worker, acting)?;
        ids.into_iter().try_for_each(|id| self.look_at(id))?;
        self.end_probe(worker)
    }

    /// A probe of the service is no step of the model, so it ends at once. The probes of some
    /// workers fail, so that new requests wait there without a try.
    fn end_probe(&mut self, worker: usize) -> Verdict {
        let callouts = &self.proxy(worker).host().callouts;
        let Some(probe) = callouts.iter().find(|callout| callout.is_probe()) else {
            return Ok(());
        };

        let probe = probe.id;
        let status = if worker % 3 == 1 { "503" } else { "405" };
        let answer = Answer::new(&[(":status", status)], "");
        self.call(worker, None, |proxy| proxy.end_callout(probe, Some(answer)))
    }

    /// Checks a request's progress.
    fn look_at(&mut self, id: u32) -> Verdict {
        let at = self.store_now();
        let Stream {
            worker,
            at: stream_id,
            key,
            body,
            ..
        } = self.streams[&id];

        // The model doesn't see the embedded store's claim, but only the callout that follows.
        let Stream {
            callout, has_ended, ..
        } = self.streams[&id];
        let is_sent_again = self.proxy(worker).host().callouts.iter().any(|sent| {
            Some(sent.id) != callout
                && sent.lines.first("x-request") == Some(id.to_string().as_bytes())
        });
        if has_ended && is_sent_again {
            self.try_again(id)?;
        }

        // The request may have newly left for the upstream, detached or inline.
        if !self.streams[&id].is_executed {
            let proxy = self.proxy(worker);
            let is_its = |lines: &idempotency::http::headers::HeaderBlock| {
                lines.first("x-request") == Some(id.to_string().as_bytes())
            };
            let callout = proxy
                .host()
                .callouts
                .iter()
                .find(|callout| is_its(&callout.lines))
                .cloned();
            let forwarded = proxy
                .forwarded
                .get(&stream_id)
                .map(|request| request.lines.clone());

            if let Some(lines) = callout
                .as_ref()
                .map(|callout| callout.lines.clone())
                .or(forwarded)
            {
                let stream = self.stream(id);
                (stream.is_executed, stream.callout) = (true, callout.map(|callout| callout.id));
                let attempt = lines
                    .first("x-idempotency-attempt")
                    .map_or(1, |line| u32::from(line[0] - b'0'));
                let is_protected = lines.first("idempotency-protection").is_none();

                self.count(if is_protected {
                    "executed"
                } else {
                    "executed unprotected"
                });
                *self.tally.entry("a takeover ran").or_default() += u64::from(attempt > 1);

                // The model sees no operations of the embedded store, so it infers the claim.
                if !self.settings.remote {
                    self.oracle.claimed(id, (key, body), attempt, at)?;
                }
                self.oracle.forwarded(id, (key, body), is_protected)?;
            }
        }

        let Stream {
            is_open,
            has_ended,
            is_handed_over,
            callout,
            ..
        } = self.streams[&id];
        if callout.is_some() && self.proxy(worker).forwarded.contains_key(&stream_id) {
            return broken(
                Broken::RanAgain,
                format!("{id} was executed detached, and went on by itself"),
            );
        }

        if !self.settings.remote && has_ended && !is_handed_over {
            // Written in the same callback.
            self.oracle.cared_for(id, at, true);
        }
        if !is_open {
            let stream = self.stream(id);
            stream.is_over = (stream.has_ended || !stream.is_executed) && !is_handed_over;
            return Ok(());
        }

        // The client may have its whole response by now.
        let proxy = self.proxy(worker);
        let received = proxy
            .received
            .get(&stream_id)
            .filter(|response| response.is_whole)
            .cloned();
        let is_open = proxy.is_open(stream_id);
        self.stream(id).is_open = is_open;
        received.map_or(Ok(()), |response| self.answered(id, &response))
    }

    /// Begins the next try of a request that has waited for the service.
    pub fn try_again(&mut self, id: u32) -> Verdict {
        let may_wait = self.settings.waits_for_service;
        let stream = self.stream(id);
        let has_not_run = stream.was_never_sent || !stream.is_executed;
        if !(may_wait && has_not_run && stream.is_open) {
            return broken(Broken::RanAgain, format!("{id} was tried again"));
        }

        stream.is_executed = false;
        stream.has_ended = false;
        stream.was_never_sent = false;
        stream.callout = None;
        self.count("a request waited for the service");
        self.oracle.tried_again(id, self.settings.remote)
    }

    /// Checks a client's complete response.
    fn answered(&mut self, id: u32, response: &Message) -> Verdict {
        let Stream {
            key,
            body,
            waits_for_record,
            ..
        } = self.streams[&id];

        if response.line("idempotent-replayed").is_some() {
            self.count("a replay");
            return self.oracle.replayed(
                (key, body),
                response.status,
                &response.body,
                self.store_now(),
            );
        }

        let refusal = response.line("x-idempotency-refusal");
        if refusal.is_none()
            && waits_for_record
            && self.settings.remote
            && !self.settings.after_response
        {
            return broken(
                Broken::SeenBeforeStored,
                format!("{id} ended before its record was stored"),
            );
        }

        match refusal {
            Some("in-flight") if self.is_probing => {
                return broken(
                    Broken::Wedged,
                    format!("{key} is in flight, and nothing executes it"),
                );
            }
            Some("in-flight") => self.count("refused: in flight"),
            Some("mismatch") => self.count("refused: mismatch"),
            Some("failed") => self.count("refused: failed"),
            Some("abandoned") => self.count("refused: abandoned"),
            Some("response-not-kept") => self.count("refused: response not kept"),
            Some("store-unavailable") => self.count("refused: store unavailable"),
            Some(_) | None => {}
        }
        Ok(())
    }

    /// Stops the faults and checks that all requests finish without leaks.
    pub fn settle(&mut self) -> Verdict {
        self.fails_next.clear();
        self.away_until = 0;
        for round in 0..40 {
            self.settle_once()?;
            if round > 2
                && self.ops.is_empty()
                && !self.streams.values().any(|stream| stream.is_open)
            {
                break;
            }
        }

        if let Some((id, _)) = self.streams.iter().find(|(_, stream)| stream.is_open) {
            return broken(
                Broken::LeftWaiting,
                format!("the client of {id} still waits"),
            );
        }

        let workers: Vec<usize> = self.seats.keys().copied().collect();
        workers
            .into_iter()
            .try_for_each(|worker| self.is_at_rest(worker))?;
        (0..self.settings.envoys).try_for_each(|envoy| self.is_drained(envoy))
    }

    /// Moves each request and each operation towards its end, and lets a second pass.
    fn settle_once(&mut self) -> Verdict {
        for id in self.streams.keys().copied().collect::<Vec<_>>() {
            self.request_end(id, false)?;
            for to in [
                Move::Reach,
                Move::Whole {
                    status: 200,
                    attempts: 1,
                },
                Move::Chunk { end: true },
            ] {
                self.upstream(id, to)?;
            }
        }

        for id in self.ops.keys().copied().collect::<Vec<_>>() {
            self.carry(id)?;
            self.answer(id, false)?;
        }

        (0..self.threads()).try_for_each(|thread| self.end_worker(thread))?;
        self.pass(1_000, None)
    }

    /// After all leases expire, checks that no key is stuck and no record is lost.
    pub fn probe(&mut self) -> Verdict {
        let alive = self.oracle.last_lease.saturating_sub(self.store_now());
        self.pass(alive.max(LOCK_TTL) + TICK, None)?;

        // The worker may have to find out first that the store answers.
        for is_probing in [false, true] {
            self.is_probing = is_probing;
            // These requests take their IDs from the top, where no step has any.
            let first = u32::MAX - u32::from(is_probing) * 256;
            (0..self.settings.keys)
                .try_for_each(|key| self.start(first - u32::from(key), 0, key, 0))?;
            self.settle()?;
            self.pass(TICK, None)?;
        }

        let is_owed = |(id, stream): &(&u32, &Stream)| {
            !stream.is_lost && self.oracle.is_owed(**id, self.store_now())
        };
        let owed = self
            .streams
            .iter()
            .find(is_owed)
            .filter(|_| self.settings.remote);
        owed.map_or(Ok(()), |(id, _)| {
            broken(
                Broken::LeftWaiting,
                format!("the end of {id} was never written"),
            )
        })
    }

    fn end_response(&mut self, id: u32, ending: Ending) {
        self.end(id, ending);
        self.stream(id).waits_for_record = true;
    }

    /// Tells the oracle how an execution ended, unless it has ended before.
    pub fn end(&mut self, id: u32, ending: Ending) {
        let at = self.store_now();
        let stream = self.streams.get_mut(&id).expect("a known stream");
        if stream.is_executed && !stream.has_ended {
            stream.has_ended = true;
            stream.was_never_sent = ending == Ending::NotSent;
            self.oracle
                .ended(id, ending, stream.ran_before, &stream.sent, at);
        }
    }

    fn open(&mut self, id: u32) -> Option<&mut Stream> {
        self.streams.get_mut(&id).filter(|stream| stream.is_open)
    }

    pub fn stream(&mut self, id: u32) -> &mut Stream {
        self.streams.get_mut(&id).expect("a known stream")
    }

    pub fn key_and_body(&self, id: u32) -> (u8, u8) {
        (self.streams[&id].key, self.streams[&id].body)
    }

    pub fn count(&mut self, what: &'static str) {
        *self.tally.entry(what).or_default() += 1;
    }

    /// Returns the highest execution count of any key.
    pub fn most_executions(&self) -> usize {
        (0..self.settings.keys)
            .map(|key| self.oracle.executions(key))
            .max()
            .unwrap_or(0)
    }
}

impl Stream {
    /// Returns the outcome if the stream ends now.
    fn cut_off(&self) -> Ending {
        match self.head {
            None => Ending::Unknown,
            Some(status) if !self.sent.is_empty() && self.announced == Some(self.sent.len()) => {
                Ending::Whole(status)
            }
            Some(status) => Ending::CutOff(status),
        }
    }
}

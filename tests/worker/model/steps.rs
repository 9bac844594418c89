//! The steps that a run of the random model consists of, and which of them can be taken next.
//!
//! Each `offer_` function adds the actions that are possible now, with a weight: the higher, the
//! likelier, and 0 for never. Times are in milliseconds.

use simulation::Rng;

use super::world::{LOCK_TTL, RECORD_TTL, TICK, World};

/// An operation's request and sequence number, stable under shrinking.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct OpId(pub u32, pub u32);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Start {
        id: u32,
        thread: usize,
        key: u8,
        body: u8,
    },
    RequestEnd {
        id: u32,
        trailers: bool,
    },
    // The client leaves.
    Abort(u32),
    // Envoy answers a request that is held.
    IdleTimeout(u32),
    Upstream(u32, Move),
    // Envoy follows a redirect. The next pass arrives, or never does.
    Redirect {
        id: u32,
        arrives: bool,
    },
    // The store carries an operation out, perhaps for the second time.
    Carry(OpId),
    // Its answer arrives, perhaps twice.
    Answer {
        op: OpId,
        twice: bool,
    },
    // The operation or its reply is lost, and the worker sees an unavailable store.
    GiveUp(OpId),
    // The next reply to this thread is lost, whether or not the operation was applied.
    FailNext {
        thread: usize,
        carried_out: bool,
    },
    // A store outage, in milliseconds.
    Away(u64),
    // The store's clock jumps.
    StepStore(i64),
    // Time passes. A busy thread does nothing meanwhile.
    Pass {
        millis: u64,
        busy: Option<usize>,
    },
    // A VM traps: the workers of its thread are gone.
    Trap(usize),
    // An Envoy is gone, with its shared data.
    Crash(usize),
    // An Envoy gets another configuration: new workers take the new requests.
    Push(usize),
    // A replaced worker of the thread ends, once its streams have closed.
    End(usize),
    // A push without time to drain: the thread's streams are cut, and its replaced workers end.
    Replace(usize),
}

/// What the upstream does next, or Envoy on the way there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Move {
    // The request reaches the upstream.
    Reach,
    // The whole response, to the route's first attempt or to a later one.
    Whole { status: u16, attempts: u64 },
    // The head of a response, perhaps with its length.
    Head { status: u16, announced: bool },
    Chunk { end: bool },
    Trailers,
    // The response breaks off.
    CutOff,
    // Envoy's own reply, with these details. The request may have reached the upstream, or surely
    // has not.
    Local(&'static str),
}

/// An action, optionally interrupted by another thread before its nth access to shared data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    pub action: Action,
    pub meets: Option<(usize, Action)>,
}

/// Envoy's details for its own reply to a request that may have reached the upstream.
const DETAILS: [&str; 4] = [
    "response_timeout",
    "upstream_reset_before_response_started{connection_termination}",
    "lua_response",
    "upstream_per_try_timeout",
];
/// Envoy's details for its own reply to a request that has not.
const DETAILS_NOT_SENT: [&str; 2] = [
    "no_healthy_upstream",
    "upstream_reset_before_response_started{remote_connection_failure}",
];
const MAX_OPEN_STREAMS: usize = 6;
const STATUSES: [u16; 8] = [200, 201, 204, 302, 404, 429, 500, 503];

impl World {
    /// Picks an enabled step. Up to two new requests take ids from `next_id`.
    pub fn choose(&self, rng: &mut Rng, next_id: u32) -> Step {
        let action = self.choose_action(rng, next_id);
        let other = (rng.below(8), self.choose_action(rng, next_id + 1));
        Step {
            action,
            meets: Some(other).filter(|(_, other)| self.can_meet(action, *other)),
        }
    }

    /// Whether two steps are callbacks of streams on two threads.
    pub fn can_meet(&self, action: Action, other: Action) -> bool {
        let threads = self.thread_of(action).zip(self.thread_of(other));
        threads.is_some_and(|(one, other)| one != other)
    }

    fn thread_of(&self, action: Action) -> Option<usize> {
        match action {
            Action::Start { thread, .. } => Some(thread),
            Action::RequestEnd { id, .. }
            | Action::Abort(id)
            | Action::IdleTimeout(id)
            | Action::Upstream(id, _)
            | Action::Redirect { id, .. } => self.streams.get(&id).map(|stream| stream.thread),
            Action::Carry(_)
            | Action::Answer { .. }
            | Action::GiveUp(_)
            | Action::FailNext { .. }
            | Action::Away(_)
            | Action::StepStore(_)
            | Action::Pass { .. }
            | Action::Trap(_)
            | Action::Crash(_)
            | Action::Push(_)
            | Action::Replace(_)
            | Action::End(_) => None,
        }
    }

    fn choose_action(&self, rng: &mut Rng, next_id: u32) -> Action {
        let mut choices = Choices::default();
        self.offer_streams(rng, next_id, &mut choices);
        self.offer_operations(rng, &mut choices);
        self.offer_workers(rng, &mut choices);

        // Time can always pass, from a moment to more than a lease, and rarely until records
        // expire.
        let thread = rng.below(self.threads());
        let pass = |millis| Action::Pass { millis, busy: None };
        choices.add(
            7,
            pass(rng.pick(&[5, 30, 400, 1_500, 6_000, 21_000, LOCK_TTL + 1_000])),
        );
        choices.add(usize::from(rng.one_in(8)), pass(RECORD_TTL));
        // This ends an outage exactly, so that claims come as soon as the store is back.
        let left = self.away_until.saturating_sub(self.now());
        choices.add(if left > 0 { 2 } else { 0 }, pass(left));
        let millis = rng.pick(&[1_000, LOCK_TTL / 2, LOCK_TTL + TICK]);
        choices.add(
            usize::from(rng.one_in(2)),
            Action::Pass {
                millis,
                busy: Some(thread),
            },
        );
        choices.pick(rng)
    }

    fn offer_streams(&self, rng: &mut Rng, next_id: u32, choices: &mut Choices) {
        let open = self.streams.values().filter(|stream| stream.is_open);
        if open.count() < MAX_OPEN_STREAMS {
            let (thread, key) = (
                rng.below(self.threads()),
                rng.below(usize::from(self.settings.keys)),
            );
            // One request in six has another body, which is a mismatch.
            let (key, body) = (u8::try_from(key).unwrap(), u8::from(rng.one_in(6)));
            choices.add(
                8,
                Action::Start {
                    id: next_id,
                    thread,
                    key,
                    body,
                },
            );
        }

        for (&id, stream) in &self.streams {
            let is_held = stream.is_sent && (!stream.is_executed || stream.callout.is_some());
            if stream.is_open {
                choices.add(1, Action::Abort(id));
                let end = Action::RequestEnd {
                    id,
                    trailers: rng.one_in(4),
                };
                choices.add(if stream.is_sent { 0 } else { 6 }, end);
                choices.add(
                    usize::from(is_held && rng.one_in(3)),
                    Action::IdleTimeout(id),
                );
            }

            // Where the store often fails, the upstream is slow: its leases have to be renewed
            // meanwhile.
            if !stream.is_executed
                || stream.has_ended
                || (self.settings.is_unsteady && !rng.one_in(8))
            {
                continue;
            }

            let mut offer = |weight, to| choices.add(weight, Action::Upstream(id, to));
            if stream.head.is_some() {
                offer(5, Move::Chunk { end: rng.one_in(2) });
                offer(1, Move::Trailers);
                offer(1, Move::CutOff);
                continue;
            }

            if stream.has_reached {
                let status = rng.pick(&STATUSES);
                offer(
                    2,
                    Move::Whole {
                        status,
                        attempts: if rng.one_in(3) { 2 } else { 1 },
                    },
                );
                offer(
                    4,
                    Move::Head {
                        status,
                        announced: rng.one_in(2),
                    },
                );
                offer(1, Move::Local(rng.pick(&DETAILS)));
            } else {
                offer(6, Move::Reach);
                offer(1, Move::Local(rng.pick(&DETAILS_NOT_SENT)));
            }

            choices.add(
                usize::from(rng.one_in(2)),
                Action::Redirect {
                    id,
                    arrives: !rng.one_in(3),
                },
            );
        }
    }

    fn offer_operations(&self, rng: &mut Rng, choices: &mut Choices) {
        for (&id, op) in &self.ops {
            choices.add(if op.answer.is_some() { 1 } else { 6 }, Action::Carry(id));
            if op.answer.is_some() {
                choices.add(
                    8,
                    Action::Answer {
                        op: id,
                        twice: rng.one_in(8),
                    },
                );
            }
            choices.add(usize::from(op.is_awaited), Action::GiveUp(id));
        }

        if self.settings.remote {
            let often = if self.settings.is_unsteady { 6 } else { 1 };
            let fail = Action::FailNext {
                thread: rng.below(self.threads()),
                carried_out: rng.one_in(2),
            };
            choices.add(if self.settings.at_once { often } else { 0 }, fail);
            let away = Action::Away(rng.pick(&[500, 15_000, 40_000, 3 * LOCK_TTL]));
            choices.add(usize::from(rng.one_in(3)), away);
            // A reply in transit does not reflect the clock jump.
            let set = Action::StepStore(rng.pick(&[-70_000, -2_000, 2_000, 70_000]));
            choices.add(usize::from(self.settings.at_once && rng.one_in(4)), set);
        }
    }

    fn offer_workers(&self, rng: &mut Rng, choices: &mut Choices) {
        let thread = rng.below(self.threads());
        let envoy = self.envoy_of(thread);
        choices.add(usize::from(rng.one_in(2)), Action::Push(envoy));
        for seat in self.seats.values().filter(|seat| seat.is_replaced) {
            choices.add(3, Action::End(seat.thread));
        }

        // A worker is often replaced just while it owes the store a response.
        let owes =
            |id: u32| self.settings.remote && self.oracle.is_response_owed(id, self.store_now());
        for (_, stream) in self.streams.iter().filter(|(id, _)| owes(**id)) {
            choices.add(
                if self.seats.contains_key(&stream.worker) {
                    4
                } else {
                    0
                },
                Action::Replace(stream.thread),
            );
        }

        if !self.settings.is_unsteady {
            choices.add(usize::from(rng.one_in(6)), Action::Trap(thread));
            choices.add(
                usize::from(self.settings.remote && rng.one_in(8)),
                Action::Crash(envoy),
            );
        }
    }
}

/// Actions with their weights.
#[derive(Default)]
struct Choices(Vec<(usize, Action)>);

impl Choices {
    fn add(&mut self, weight: usize, action: Action) {
        if weight > 0 {
            self.0.push((weight, action));
        }
    }

    /// Draws an action, with a chance in proportion to its weight.
    fn pick(&self, rng: &mut Rng) -> Action {
        let mut left = rng.below(self.0.iter().map(|(weight, _)| weight).sum());
        let chosen = self.0.iter().find(|(weight, _)| {
            let is_chosen = left < *weight;
            left = left.saturating_sub(*weight);
            is_chosen
        });
        chosen.expect("a weight was chosen").1
    }
}

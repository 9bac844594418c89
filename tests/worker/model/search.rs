//! Checks the guarantees in every state that a few requests with the same key can reach. A
//! [`Budget`] limits how often each kind of fault may happen.
//!
//! Each request has its own worker, so the order of events across workers does not affect the
//! state. Workers cannot be cloned or compared, so a state stores their event logs and rebuilds
//! them by replay. Time is discrete and budgets are finite, so every path ends, and "eventually" is
//! checked at its end.
//!
//! The model checker `stateright` tries every [`Action`] in every [`State`], and the oracle checks
//! the guarantees. A configuration push replaces a worker. Times are in milliseconds.

mod credentials;

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::config::{self, Config};
use idempotency::metrics::Gauge;
use idempotency::response::refusal::OTHER_CREDENTIAL;
use idempotency::store::redis::{Answer, Operation};
use idempotency::store::{Write, WriteReply};
use idempotency::worker::host::StreamId;
use serde_json::json;
use simulation::proxy::{Memory, Message, Proxy, Request};
use simulation::reference::ReferenceStore;
use stateright::{Checker, HasDiscoveries, Model, Property};

use super::oracle::{Broken, Ending, Oracle, Rules, Verdict, broken};
use super::store::{Mistake, carry_out_with, unavailable};
use crate::{LAST_PIECE, MORE_FOLLOWS};

const LOCK_TTL: u64 = 60_000;
const DAY: u64 = 24 * 3_600_000;
/// Just over a third of the lease, when it is renewed.
const RENEWED: u64 = 21_000;
/// Longer than an outbox waits before it tries again.
const PAUSE: u64 = 1_500;
/// A search with fewer states has become trivial.
const MIN_STATES: usize = 1_000;

/// The remaining count of each event.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Budget {
    crashes: u8,
    /// Worker replacements after the request has ended, with store operations pending.
    pushes: u8,
    /// Store outages, which fail all pending operations.
    outages: u8,
    lost_replies: u8,
    late_replies: u8,
    lease_ends: u8,
    renewals: u8,
    clients_gone: u8,
    resets: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Phase {
    NotStarted,
    /// Its request is held.
    Held,
    Forwarded,
    /// The head of the upstream's response has gone through.
    Responding,
    /// All of the response is there; its end may be held.
    Ended,
    /// The client is answered, or gone.
    Over,
}

/// An event delivered to a worker.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Told {
    Request,
    Answered(u8, Answer),
    /// The upstream's whole response, without a body.
    Status(u16),
    /// The head of a response whose body follows.
    Head,
    Body,
    Reset,
    Ticked,
    ClientGone,
    /// Another worker of the same Envoy replaces it.
    Replaced,
}

/// Each worker's only stream.
const STREAM: StreamId = StreamId(1);

/// Identifies a worker's timed event log.
type LogId = u64;

/// A worker's state after an event log.
struct Known {
    log: Vec<(u64, Told)>,
    /// The worker's store operations, in order.
    operations: Vec<Operation>,
    /// If the request was forwarded, whether it was protected.
    forwarded: Option<bool>,
    /// The response that the client received.
    response: Option<Message>,
    /// The worker has no exchange and no write left.
    is_at_rest: bool,
}

thread_local!(static KNOWN: RefCell<HashMap<LogId, Rc<Known>>> = RefCell::default());

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Client {
    phase: Phase,
    log: Option<LogId>,
    is_crashed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Op {
    answer: Option<Answer>,
    /// The worker waits for the answer.
    is_awaited: bool,
}

/// An operation's client and sequence number.
type OpId = (u8, u8);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State {
    now: u64,
    store: Arc<ReferenceStore>,
    clients: Vec<Client>,
    ops: BTreeMap<OpId, Op>,
    budget: Budget,
    oracle: Arc<Oracle>,
    broken: Option<Broken>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Action {
    Start(u8),
    /// The store applies the operation and replies at once. Other actions in between commute with
    /// it, and [`Action::Delay`] covers the clock.
    Serve(OpId),
    /// The operation is applied, but the worker sees an unavailable store.
    LoseReply(OpId),
    /// The operation is applied, and its reply arrives later.
    Delay(OpId),
    /// The operation is lost, and the worker sees an unavailable store.
    GiveUp(OpId),
    Respond(u8, u16),
    Body(u8),
    Reset(u8),
    ClientGone(u8),
    Tick(u8),
    Crash(u8),
    Push(u8),
    Outage,
    TimeToRenew,
    LeaseEnd,
}

/// A configuration and its fault budget.
#[derive(Debug, Clone)]
struct Search {
    name: &'static str,
    rules: Rules,
    /// The body of each request.
    bodies: Vec<u8>,
    /// The token of each request, if the scope is a credential. To the oracle, each is another key.
    tokens: Option<Vec<u8>>,
    /// The upstream's statuses.
    statuses: Vec<u16>,
    budget: Budget,
    mistake: Option<Mistake>,
    /// Event counts, kept outside the states to avoid multiplying them.
    seen: Arc<Mutex<BTreeMap<String, u64>>>,
}

thread_local!(static CONFIGS: RefCell<HashMap<&'static str, Rc<Config>>> = RefCell::default());

/// The upstream's whole body for a request.
fn response(client: u8) -> Vec<u8> {
    format!("paid by {client}").into_bytes()
}

impl Search {
    fn key_and_body(&self, client: u8) -> (u8, u8) {
        let at = usize::from(client);
        (
            self.tokens.as_ref().map_or(0, |tokens| tokens[at]),
            self.bodies[at],
        )
    }

    fn request(&self, client: u8) -> Request {
        let (token, body) = self.key_and_body(client);
        match self.tokens {
            Some(_) => crate::marks::payment(&token.to_string()),
            None => Request::post("k", [body]),
        }
    }

    fn config(&self) -> Rc<Config> {
        let load = || {
            let policy = |release| if release { "release" } else { "retain" };
            let scope = match self.tokens {
                Some(_) => json!({"authorization": true}),
                None => json!({"header": "x-account-id"}),
            };
            let rule = json!({
                "name": "payments", "match": {"methods": ["POST"]}, "scope": [scope],
                "lock_ttl": "60s", "record_ttl": "24h", "failed_ttl": "24h",
                "on_abandoned": if self.rules.takeover { "takeover" } else { "retain" },
                "on_unknown": policy(self.rules.release_unknown),
            });
            let whole = json!({"store": {"shared_data": {"max_records": 64}}, "rules": [rule]});
            Rc::new(config::load(whole.to_string().as_bytes()).unwrap())
        };
        CONFIGS.with_borrow_mut(|configs| Rc::clone(configs.entry(self.name).or_insert_with(load)))
    }

    /// Appends an event to a worker's log, and returns the new log's ID. Each new log is replayed
    /// once, and the result is cached.
    fn told(&self, client: u8, before: Option<LogId>, at: u64, told: Told) -> LogId {
        let mut hasher = DefaultHasher::new();
        (self.name, client, before, at, &told).hash(&mut hasher);
        let id = hasher.finish();
        if !KNOWN.with_borrow(|known| known.contains_key(&id)) {
            let mut log = before.map_or_else(Vec::new, |before| known(before).log.clone());
            log.push((at, told));
            let now_known = Rc::new(self.replay(client, log));
            KNOWN.with_borrow_mut(|known| known.insert(id, now_known));
        }
        id
    }

    /// Rebuilds a worker from its event log.
    fn replay(&self, client: u8, log: Vec<(u64, Told)>) -> Known {
        let memory = Memory::for_process(client.into());
        memory.pass(Duration::from_millis(log[0].0 - memory.now().as_millis()));
        memory.know_store();
        let mut proxy = Proxy::open(&memory, &self.config(), true);

        let (mut tickets, mut operations) = (Vec::new(), Vec::new());
        let mut ticks = 0;
        let mut forwarded = None;
        let mut response = None;
        let mut outbox = 0;
        for (at, told) in &log {
            // Each earlier tick has moved this worker's own clock by a pause.
            memory.pass(Duration::from_millis(
                (at + ticks * PAUSE).saturating_sub(memory.now().as_millis()),
            ));

            match told {
                Told::Request => {
                    assert_eq!(proxy.send(&self.request(client)), STREAM)
                }
                Told::Answered(nth, answer) => {
                    proxy.answer(tickets[usize::from(*nth)], answer.clone())
                }
                Told::Status(status) => proxy.respond(STREAM, *status, ""),
                Told::Head => proxy.response_head(STREAM, 200, &[], MORE_FOLLOWS),
                Told::Body => proxy.response_body(STREAM, self::response(client), LAST_PIECE),
                Told::Reset => {
                    let details = "upstream_reset_before_response_started{connection_termination}";
                    proxy.respond_as(STREAM, (details, Some(1)), 503);
                }
                Told::Ticked => {
                    ticks += 1;
                    // Work found in one tick may be sent in the next.
                    for _ in 0..2 {
                        memory.pass(Duration::from_millis(PAUSE / 2));
                        proxy.pass(Duration::ZERO);
                    }
                }
                Told::ClientGone => proxy.disconnect(STREAM),
                Told::Replaced => {
                    proxy.end();
                    outbox += proxy.gauge(Gauge::Outbox);
                    proxy = proxy.another();
                }
            }

            // A probe only asks whether the store answers, so it is no part of the state.
            while let Some(request) = proxy.next_request() {
                if let Operation::Probe(..) = request.operation {
                    proxy.answer(request.ticket, Answer::Write(Ok(WriteReply::Applied)));
                    continue;
                }
                tickets.push(request.ticket);
                operations.push(request.operation);
            }

            let request = proxy.forwarded.get(&STREAM);
            forwarded = forwarded
                .or(request.map(|request| request.line("idempotency-protection").is_none()));
            response = proxy
                .received
                .get(&STREAM)
                .filter(|response| response.is_whole)
                .cloned();
        }

        outbox += proxy.gauge(Gauge::Outbox);
        let is_at_rest = proxy.worker.exchanges() == 0 && outbox == 0 && !has_spill(&mut proxy);
        Known {
            log,
            operations,
            forwarded,
            response,
            is_at_rest,
        }
    }

    /// Delivers an event to a client's worker and applies its effects.
    fn tell(&self, state: &mut State, id: u8, told: Told) -> Verdict {
        let client = &mut state.clients[usize::from(id)];
        let before = client.log.map_or(0, |log| known(log).operations.len());
        let log = self.told(id, client.log, state.now, told);
        client.log = Some(log);
        let (phase, known) = (client.phase, known(log));

        // The worker's new operations are now on their way.
        for nth in before..known.operations.len() {
            state.ops.insert(
                (id, u8::try_from(nth).unwrap()),
                Op {
                    answer: None,
                    is_awaited: true,
                },
            );
        }

        // The oracle learns what the client or the upstream has seen.
        let key_and_body = self.key_and_body(id);
        let oracle = Arc::make_mut(&mut state.oracle);
        match (phase, &known.response) {
            (Phase::Held, Some(response)) => {
                client.phase = Phase::Over;
                let refusal = response.line("x-idempotency-refusal");
                self.saw(refusal.unwrap_or("a replay"));
                if String::from_utf8_lossy(&response.body).contains(OTHER_CREDENTIAL) {
                    self.saw(OTHER_CREDENTIAL);
                }
                if refusal.is_none() {
                    return oracle.replayed(
                        key_and_body,
                        response.status,
                        &response.body,
                        state.now,
                    );
                }
            }
            (Phase::Held, None) => {
                if let Some(is_protected) = known.forwarded {
                    client.phase = Phase::Forwarded;
                    if oracle.executions(0) > 0 {
                        self.saw("the upstream runs again");
                    }
                    oracle.check_other_credentials(id.into(), key_and_body.0)?;
                    return oracle.forwarded(id.into(), key_and_body, is_protected);
                }
            }
            // A client must not have its whole response while the final write is unanswered.
            (Phase::Ended, Some(_)) => {
                client.phase = Phase::Over;
                let is_end = |nth: u8| match &known.operations[usize::from(nth)] {
                    Operation::Write(_, write) => !matches!(write, Write::Renew { .. }),
                    Operation::Claim(_)
                    | Operation::Probe(..)
                    | Operation::Mark(..)
                    | Operation::LookUp(..) => false,
                };
                if state
                    .ops
                    .iter()
                    .any(|((of, nth), op)| *of == id && op.is_awaited && is_end(*nth))
                {
                    return broken(Broken::SeenBeforeStored, format!("client {id}"));
                }
            }
            (_, Some(_) | None) => {}
        }
        Ok(())
    }

    /// Counts an event, which a test can then demand as a witness.
    fn saw(&self, what: &str) {
        *self
            .seen
            .lock()
            .unwrap()
            .entry(what.to_owned())
            .or_default() += 1;
    }

    /// Applies an operation to the store.
    fn carry(&self, state: &mut State, id: OpId) -> Verdict {
        let log = state.clients[usize::from(id.0)].log.expect("it asked");
        let operation = &known(log).operations[usize::from(id.1)];
        let op = state.ops.get_mut(&id).expect("an operation that is out");
        let client = u32::from(id.0);
        let store = Arc::make_mut(&mut state.store);

        let answer = carry_out_with(
            self.mistake,
            store,
            operation,
            Timestamp::from_millis(state.now),
        );

        let key_and_body = self.key_and_body(id.0);
        let told = if operation.store_key() == known(log).operations[0].store_key() {
            Arc::make_mut(&mut state.oracle).carried_out(
                client,
                key_and_body,
                operation,
                &answer,
                state.now,
            )
        } else {
            // This looks for a redirect, or for the record that a mark names.
            Ok(())
        };

        if op.is_awaited {
            op.answer = Some(answer);
        } else {
            state.ops.remove(&id);
        }
        told
    }

    /// Tells the worker that the store has not answered an operation.
    fn give_up(&self, state: &mut State, id: OpId) -> Verdict {
        let log = state.clients[usize::from(id.0)].log.expect("it asked");
        state.ops.remove(&id);
        if self.mistake == Some(Mistake::Silence) {
            return Ok(());
        }
        self.tell(
            state,
            id.0,
            Told::Answered(id.1, unavailable(&known(log).operations[usize::from(id.1)])),
        )
    }

    /// Tells the oracle how a request's execution ended.
    fn end(&self, state: &mut State, id: u8, ending: Ending) {
        let body = if state.clients[usize::from(id)].phase == Phase::Responding {
            response(id)
        } else {
            Vec::new()
        };
        Arc::make_mut(&mut state.oracle).ended(id.into(), ending, false, &body, state.now);
        state.clients[usize::from(id)].phase = Phase::Ended;
    }

    /// Orphans a worker's operations. The store may still apply some.
    fn orphan(state: &mut State, client: u8) {
        state
            .ops
            .retain(|(of, _), op| *of != client || op.answer.is_none());
        state
            .ops
            .iter_mut()
            .filter(|((of, _), _)| *of == client)
            .for_each(|(_, op)| op.is_awaited = false);
    }

    fn step(&self, state: &mut State, action: Action) -> Verdict {
        let budget = &mut state.budget;
        match action {
            Action::Start(id) => {
                state.clients[usize::from(id)].phase = Phase::Held;
                self.tell(state, id, Told::Request)
            }
            Action::Serve(id) => {
                if state.ops[&id].answer.is_none() {
                    self.carry(state, id)?;
                }
                match state.ops.get(&id).and_then(|op| op.answer.clone()) {
                    Some(answer) => {
                        state.ops.remove(&id);
                        self.tell(state, id.0, Told::Answered(id.1, answer))
                    }
                    None => Ok(()),
                }
            }
            Action::LoseReply(id) => {
                budget.lost_replies -= 1;
                self.carry(state, id)?;
                self.give_up(state, id)
            }
            Action::Delay(id) => {
                budget.late_replies -= 1;
                self.carry(state, id)
            }
            Action::GiveUp(id) => {
                budget.late_replies -= 1;
                self.give_up(state, id)
            }
            Action::Respond(id, 200) => {
                state.clients[usize::from(id)].phase = Phase::Responding;
                self.tell(state, id, Told::Head)
            }
            Action::Respond(id, status) => {
                self.end(state, id, Ending::Whole(status));
                self.tell(state, id, Told::Status(status))
            }
            Action::Body(id) => {
                self.end(state, id, Ending::Whole(200));
                self.tell(state, id, Told::Body)
            }
            Action::Reset(id) => {
                budget.resets -= 1;
                self.end(state, id, Ending::Unknown);
                self.tell(state, id, Told::Reset)
            }
            Action::ClientGone(id) => {
                budget.clients_gone -= 1;
                let is_responding = state.clients[usize::from(id)].phase == Phase::Responding;
                self.end(
                    state,
                    id,
                    if is_responding {
                        Ending::CutOff(200)
                    } else {
                        Ending::Unknown
                    },
                );
                state.clients[usize::from(id)].phase = Phase::Over;
                self.tell(state, id, Told::ClientGone)
            }
            Action::Tick(id) => {
                // The pause exceeds the operation timeout.
                state.ops.retain(|(of, _), op| *of != id || op.is_awaited);
                self.tell(state, id, Told::Ticked)
            }
            Action::Crash(id) => {
                budget.crashes -= 1;
                let client = &mut state.clients[usize::from(id)];
                (client.phase, client.is_crashed) = (Phase::Over, true);
                Self::orphan(state, id);
                Ok(())
            }
            Action::Push(id) => {
                budget.pushes -= 1;
                Self::orphan(state, id);
                self.saw("a worker left something behind");
                self.tell(state, id, Told::Replaced)
            }
            Action::Outage => {
                budget.outages -= 1;
                let out: Vec<OpId> = state
                    .ops
                    .iter()
                    .filter(|(_, op)| op.is_awaited)
                    .map(|(id, _)| *id)
                    .collect();
                out.into_iter().try_for_each(|id| {
                    state.ops.remove(&id);
                    self.tell(state, id.0, Told::Answered(id.1, Answer::NotSent))
                })
            }
            Action::TimeToRenew => {
                budget.renewals -= 1;
                Self::pass(state, RENEWED)
            }
            Action::LeaseEnd => {
                budget.lease_ends -= 1;
                Self::pass(state, LOCK_TTL)
            }
        }
    }

    fn pass(state: &mut State, millis: u64) -> Verdict {
        state.now += millis;
        // The store ignores timed-out operations.
        state.ops.retain(|_, op| op.is_awaited);
        Ok(())
    }

    /// Adds the actions that are possible in `state` and within its budget.
    fn offer(&self, state: &State, actions: &mut Vec<Action>) {
        let budget = &state.budget;
        // An action is offered if its budget has something left. A budget of 1 means always.
        let mut may = |left: u8, action| actions.extend((left > 0).then_some(action));

        for (id, client) in (0..).zip(&state.clients) {
            let is_open = !matches!(client.phase, Phase::NotStarted | Phase::Over);
            match client.phase {
                // Identical requests need only one ordering.
                Phase::NotStarted => {
                    let at = usize::from(id);
                    let is_next = at == 0
                        || self.key_and_body(id - 1) != self.key_and_body(id)
                        || state.clients[at - 1].phase != Phase::NotStarted;
                    may(u8::from(is_next), Action::Start(id));
                }
                Phase::Forwarded => {
                    self.statuses
                        .iter()
                        .for_each(|status| may(1, Action::Respond(id, *status)));
                    may(budget.resets, Action::Reset(id));
                }
                Phase::Responding => may(1, Action::Body(id)),
                Phase::Held | Phase::Ended | Phase::Over => {}
            }

            let Some(log) = client.log.filter(|_| !client.is_crashed) else {
                continue;
            };
            may(u8::from(self.would_ask(state, id, log)), Action::Tick(id));
            may(budget.crashes, Action::Crash(id));
            if is_open {
                may(budget.clients_gone, Action::ClientGone(id));
            } else {
                may(budget.pushes, Action::Push(id));
            }
        }

        let is_out = state
            .ops
            .values()
            .any(|op| op.is_awaited && op.answer.is_none());
        for (id, op) in &state.ops {
            may(1, Action::Serve(*id));
            if op.is_awaited && op.answer.is_none() {
                may(budget.lost_replies, Action::LoseReply(*id));
                may(budget.late_replies, Action::Delay(*id));
                may(budget.late_replies, Action::GiveUp(*id));
            }
        }

        may(if is_out { budget.outages } else { 0 }, Action::Outage);
        if !is_out && !state.store.0.is_empty() {
            may(budget.renewals, Action::TimeToRenew);
            may(budget.lease_ends, Action::LeaseEnd);
        }
    }

    /// Whether a tick makes a worker ask the store.
    fn would_ask(&self, state: &State, id: u8, log: LogId) -> bool {
        let ticked = self.told(id, Some(log), state.now, Told::Ticked);
        known(ticked).operations.len() > known(log).operations.len()
    }
}

/// Returns the cached state of the worker with this log.
fn known(log: LogId) -> Rc<Known> {
    KNOWN.with_borrow(|known| Rc::clone(&known[&log]))
}

/// Whether a stopped worker left a spill that is not yet adopted.
fn has_spill(proxy: &mut Proxy) -> bool {
    let shared_data = proxy.shared_data();
    let mut spills = shared_data
        .names()
        .into_iter()
        .filter(|name| name.starts_with("idem:outbox:"));
    spills.any(|name| {
        shared_data
            .get(&name)
            .is_some_and(|bytes| !bytes.is_empty())
    })
}

impl Model for Search {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let client = Client {
            phase: Phase::NotStarted,
            log: None,
            is_crashed: false,
        };
        vec![State {
            now: Memory::default().now().as_millis(),
            store: Arc::default(),
            clients: vec![client; self.bodies.len()],
            ops: BTreeMap::new(),
            budget: self.budget,
            oracle: Arc::new(Oracle::new(self.rules.clone())),
            broken: None,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.broken.is_none() {
            self.offer(state, actions);
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        if let Err(violation) = self.step(&mut state, action) {
            state.broken = Some(violation.broken);
        }

        // Drop irrelevant data to reduce the number of states.
        for (id, client) in (0..).zip(&mut state.clients) {
            let is_out = state.ops.keys().any(|(of, _)| *of == id);
            let is_over = client.is_crashed || client.log.is_some_and(|log| known(log).is_at_rest);
            if client.phase == Phase::Over && is_over && !is_out {
                client.log = None;
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no guarantee is broken", |_, state: &State| {
                state.broken.is_none()
            }),
            Property::always(
                "where nothing can happen any more, nothing waits",
                |model: &Self, state: &State| {
                    let mut actions = Vec::new();
                    model.actions(state, &mut actions);
                    let clients = || (0..).zip(&state.clients);
                    let is_owed = |(id, client): (u32, &Client)| {
                        !client.is_crashed && state.oracle.is_owed(id, state.now)
                    };
                    let is_at_rest = clients().all(|(_, client)| client.log.is_none())
                        && !clients().any(is_owed);
                    state.broken.is_some() || !actions.is_empty() || is_at_rest
                },
            ),
            Property::eventually("every client is answered", |_, state: &State| {
                state.broken.is_some()
                    || state
                        .clients
                        .iter()
                        .all(|client| client.phase == Phase::Over)
            }),
        ]
    }
}

/// A search with one client for each of `bodies`. Equal numbers stand for the same request.
/// `on_abandoned` is the rule's setting, and `name` identifies the search in output and caches.
fn search(name: &'static str, on_abandoned: &str, bodies: &[u8], budget: Budget) -> Search {
    let takeover = on_abandoned == "takeover";
    let rules = Rules {
        takeover,
        lock_ttl: LOCK_TTL,
        record_ttl: DAY,
        failed_ttl: DAY,
        ..Rules::default()
    };
    Search {
        name,
        rules,
        bodies: bodies.to_vec(),
        tokens: None,
        statuses: vec![200],
        budget,
        mistake: None,
        seen: Arc::default(),
    }
}

/// Visits every state, and asserts the guarantees in each. Every event or refusal in `witnesses`
/// must occur in some state, so that the search can't become trivial unnoticed.
fn assert_every_state(search: Search, witnesses: &[&str]) {
    let (name, seen) = (search.name, Arc::clone(&search.seen));
    let checker = search.checker().spawn_bfs().join();
    let (states, steps) = (checker.unique_state_count(), checker.state_count());
    println!(
        "{name}: {states} states, {steps} steps, depth {}, seen {:?}",
        checker.max_depth(),
        seen.lock().unwrap()
    );

    checker.assert_properties();
    assert!(checker.is_done());
    assert!(states >= MIN_STATES, "only {states} states");
    for witness in witnesses {
        assert!(
            seen.lock().unwrap().contains_key(*witness),
            "never seen: {witness}"
        );
    }
}

const TWO_DUPLICATES: [u8; 2] = [0; 2];
const THREE_DUPLICATES: [u8; 3] = [0; 3];
const TWO_DUPLICATES_AND_ANOTHER_BODY: [u8; 3] = [0, 1, 0];

const NO_FAULTS: Budget = Budget {
    crashes: 0,
    pushes: 0,
    outages: 0,
    lost_replies: 0,
    late_replies: 0,
    lease_ends: 0,
    renewals: 0,
    clients_gone: 0,
    resets: 0,
};

const CRASH_AND_REPLY_FAULTS: Budget = Budget {
    crashes: 1,
    lost_replies: 1,
    late_replies: 1,
    lease_ends: 1,
    ..NO_FAULTS
};

#[test]
fn every_state_under_takeover() {
    let search = search(
        "takeover",
        "takeover",
        &THREE_DUPLICATES,
        CRASH_AND_REPLY_FAULTS,
    );
    assert_every_state(
        search,
        &[
            "a replay",
            "in-flight",
            "store-unavailable",
            "the upstream runs again",
        ],
    );
}

#[test]
fn every_state_under_retain() {
    let search = search(
        "retain",
        "retain",
        &THREE_DUPLICATES,
        CRASH_AND_REPLY_FAULTS,
    );
    assert_every_state(search, &["a replay", "in-flight", "abandoned"]);
}

#[test]
fn every_state_with_another_request_among_them() {
    let budget = Budget {
        crashes: 1,
        lease_ends: 1,
        lost_replies: 1,
        ..NO_FAULTS
    };
    let search = search(
        "mismatch",
        "takeover",
        &TWO_DUPLICATES_AND_ANOTHER_BODY,
        budget,
    );
    assert_every_state(search, &["a replay", "mismatch", "the upstream runs again"]);
}

#[test]
fn every_state_with_a_push_and_an_outage() {
    let budget = Budget {
        pushes: 1,
        outages: 1,
        clients_gone: 1,
        lease_ends: 1,
        ..NO_FAULTS
    };
    let search = search("push", "takeover", &TWO_DUPLICATES, budget);
    assert_every_state(
        search,
        &["a replay", "a worker left something behind", "failed"],
    );
}

#[test]
fn every_state_with_a_renewal_and_a_failing_upstream() {
    let budget = Budget {
        renewals: 1,
        lease_ends: 1,
        resets: 1,
        pushes: 1,
        ..NO_FAULTS
    };
    let search = Search {
        statuses: vec![200, 500],
        ..search("renewal", "takeover", &TWO_DUPLICATES, budget)
    };
    assert_every_state(search, &["a replay", "failed"]);
}

#[test]
fn every_state_with_a_client_that_leaves() {
    let budget = Budget {
        clients_gone: 1,
        lease_ends: 1,
        lost_replies: 1,
        crashes: 1,
        ..NO_FAULTS
    };
    let search = Search {
        statuses: vec![200, 503],
        ..search("client gone", "retain", &TWO_DUPLICATES, budget)
    };
    assert_every_state(search, &["a replay", "failed", "abandoned"]);
}

#[test]
fn every_state_where_an_unknown_outcome_is_released() {
    let budget = Budget {
        clients_gone: 1,
        resets: 1,
        lease_ends: 1,
        late_replies: 1,
        ..NO_FAULTS
    };
    let mut search = search("release", "takeover", &TWO_DUPLICATES, budget);
    search.rules.release_unknown = true;
    assert_every_state(search, &["a replay", "the upstream runs again"]);
}

/// Builds a deliberate bug into the model, and asserts that the search finds the broken guarantee.
/// `None` expects a client that is never answered, which the oracle itself doesn't report.
fn assert_is_found(search: Search, mistake: Mistake, expected: Option<Broken>) {
    let search = Search {
        mistake: Some(mistake),
        ..search
    };

    let checker = search
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    let (property, path) = checker
        .discoveries()
        .into_iter()
        .next()
        .expect("something breaks");

    let found = path.last_state().broken;
    println!(
        "{mistake:?} breaks {property:?} ({found:?}): {:?}",
        path.into_actions()
    );
    assert_eq!(found, expected);
}

#[test]
fn a_store_that_does_not_fence_is_found() {
    let search = search(
        "no fencing",
        "takeover",
        &THREE_DUPLICATES,
        CRASH_AND_REPLY_FAULTS,
    );
    assert_is_found(search, Mistake::NoFencing, Some(Broken::RanAgain));
}

#[test]
fn a_release_when_the_client_leaves_is_found() {
    let search = search(
        "early release",
        "retain",
        &TWO_DUPLICATES,
        Budget {
            clients_gone: 1,
            ..NO_FAULTS
        },
    );
    assert_is_found(search, Mistake::ReleaseOnClientGone, Some(Broken::RanAgain));
}

#[test]
fn a_client_that_waits_for_ever_is_found() {
    let search = search(
        "silence",
        "takeover",
        &TWO_DUPLICATES,
        Budget {
            lost_replies: 1,
            ..NO_FAULTS
        },
    );
    assert_is_found(search, Mistake::Silence, None);
}

//! Two workers between impatient clients and a service with an outage, on the virtual clock.

use std::collections::BTreeMap;
use std::ops::AddAssign;
use std::time::Duration;

use idempotency::http::header_names::{PAUSED_HEADER, ROUTE_CLUSTER_HEADER, ROUTE_ID_HEADER};
use idempotency::worker::host::{CalloutId, StreamId};
use serde_json::json;
use simulation::Rng;
use simulation::proxy::{Answer, Callout, Memory, Proxy, Request};

use super::{REFUSED, REFUSED_TEXT, RESET, RESET_TEXT};
use crate::detached::{ATTEMPTS, DETAILS, Kind, SERVICE_TIME};

const WORKERS: usize = 2;
const STEP_MILLIS: u64 = 10;
/// A client retries after these delays, but only this soon after it has begun its order.
const RETRY_DELAYS_MILLIS: [u64; 2] = [500, 900];
const PATIENCE_MILLIS: u64 = 2000;

/// The orders, and what the service does with them.
pub struct Outage {
    pub orders: u64,
    pub order_interval_millis: u64,
    /// One in this many requests is routed to the cluster `canary`.
    pub canary_odds: Option<usize>,
    pub service: fn(&Arrival) -> Reaction,
}

/// A request that Envoy tries to send to the service.
pub struct Arrival {
    pub millis: u64,
    pub is_probe: bool,
    pub is_for_canary: bool,
    /// Whether it is from the second of the two callers.
    pub is_from_bob: bool,
    /// Counts the arrivals from this worker, as a round robin does.
    pub number: usize,
}

#[derive(Clone, Copy)]
pub enum Reaction {
    Refuse,
    Pause,
    /// The request is dropped from the listen queue at this time.
    ResetAt(u64),
    /// The service sends this status at this time. Only 201 means that it has charged.
    RespondAt(u64, u16),
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Tally {
    pub paid: usize,
    /// The client gave up, and a later retry would run.
    pub lost: usize,
    /// A retry gets 424, although the order was never charged.
    pub blocked: usize,
    /// Those of the blocked that the filter had sent after a wait.
    pub blocked_after_wait: usize,
    pub ran_twice: usize,
}

struct Order {
    begin_millis: u64,
    client: Client,
    retries: usize,
    charges: usize,
    has_waited: bool,
}

#[derive(Clone, Copy)]
enum Client {
    SendsAt(u64),
    Waits {
        worker: usize,
        stream: StreamId,
        since: u64,
    },
    Done,
}

struct Worker {
    proxy: Proxy,
    arrivals: usize,
    /// The answer to each running callout, and its time.
    answers: BTreeMap<CalloutId, (u64, Answer)>,
}

pub struct Shop<'a> {
    outage: &'a Outage,
    memory: Memory,
    workers: Vec<Worker>,
    orders: Vec<Order>,
    rng: Rng,
    millis: u64,
}

impl<'a> Shop<'a> {
    pub fn new(outage: &'a Outage, kind: Kind, wait: Duration, seed: u64) -> Self {
        let wait = format!("{}ms", wait.as_millis());
        let rule = json!({"wait_for_service": wait, "respond_timeout": "30s", "in_flight": "wait"});
        let mut settings = kind.configuration(&json!({}), &rule);
        settings["rules"][0]["execute_timeout"] = json!("2m");

        let memory = Memory::default();
        let workers = (0..WORKERS)
            .map(|_| Worker {
                proxy: Proxy::new(&memory, &settings),
                arrivals: 0,
                answers: BTreeMap::new(),
            })
            .collect();

        let mut rng = Rng::new(seed);
        let mut orders = Vec::new();
        for number in 0..outage.orders {
            let jitter = rng.next() % outage.order_interval_millis;
            let begin_millis = number * outage.order_interval_millis + jitter;
            orders.push(Order {
                begin_millis,
                client: Client::SendsAt(begin_millis),
                retries: 0,
                charges: 0,
                has_waited: false,
            });
        }

        Self {
            outage,
            memory,
            workers,
            orders,
            rng,
            millis: 0,
        }
    }

    /// Runs until each client has its last answer.
    pub fn run(mut self) -> Tally {
        while self.has_clients() {
            assert!(self.millis < 120_000, "a client never got an answer");
            self.millis += STEP_MILLIS;
            self.memory.pass(Duration::from_millis(STEP_MILLIS));

            for number in 0..self.orders.len() {
                self.act_as_client(number);
            }
            for worker in 0..WORKERS {
                self.workers[worker].proxy.pass(Duration::ZERO);
                self.act_as_service(worker);
            }
        }

        self.tally()
    }

    fn has_clients(&self) -> bool {
        let is_done = |order: &Order| matches!(order.client, Client::Done);
        !self.orders.iter().all(is_done)
    }

    fn act_as_client(&mut self, number: usize) {
        match self.orders[number].client {
            Client::SendsAt(due) if due <= self.millis => {
                let request = self.route(payment(number));
                let worker = self.rng.below(WORKERS);
                self.orders[number].client = Client::Waits {
                    worker,
                    stream: self.workers[worker].proxy.send(&request),
                    since: self.millis,
                };
            }
            Client::Waits { worker, stream, .. } => {
                if let Some(response) = self.workers[worker].proxy.received.get(&stream) {
                    self.orders[number].on_response(response.status, self.millis);
                }
            }
            Client::SendsAt(_) | Client::Done => {}
        }
    }

    /// Draws the cluster of a pinned route, as Envoy does for each request.
    fn route(&mut self, request: Request) -> Request {
        let odds = self.outage.canary_odds;
        let is_for_canary = odds.is_some_and(|odds| self.rng.one_in(odds));
        let cluster = if is_for_canary { "canary" } else { "service" };

        request
            .attribute("xds/cluster_name", cluster)
            .with(ROUTE_CLUSTER_HEADER, cluster)
            .with(ROUTE_ID_HEADER, "payments")
    }

    fn act_as_service(&mut self, index: usize) {
        for callout in self.workers[index].proxy.host().callouts.clone() {
            if !self.workers[index].answers.contains_key(&callout.id) {
                let answer = self.react(index, &callout);
                self.workers[index].answers.insert(callout.id, answer);
            }

            let Worker { proxy, answers, .. } = &mut self.workers[index];
            if answers[&callout.id].0 <= self.millis {
                let (_, answer) = answers.remove(&callout.id).unwrap();
                proxy.end_callout(callout.id, Some(answer));
            }
        }
    }

    /// Lets the service see a callout. Returns its answer, with the time at which that is due.
    fn react(&mut self, worker: usize, callout: &Callout) -> (u64, Answer) {
        self.workers[worker].arrivals += 1;
        let pinned_cluster = callout.lines.first(ROUTE_CLUSTER_HEADER);
        let reaction = (self.outage.service)(&Arrival {
            millis: self.millis,
            is_probe: callout.is_probe(),
            is_for_canary: callout.cluster == "canary" || pinned_cluster == Some(b"canary"),
            is_from_bob: callout.lines.first("x-account-id") == Some(b"bob"),
            number: self.workers[worker].arrivals,
        });

        if let Some(number) = callout.lines.number("x-order") {
            let order = &mut self.orders[usize::try_from(number).unwrap()];
            order.charges += usize::from(matches!(reaction, Reaction::RespondAt(_, 201)));
            order.has_waited =
                matches!(order.client, Client::Waits { since, .. } if since < self.millis);
        }

        let due = match reaction {
            Reaction::Refuse | Reaction::Pause => self.millis,
            Reaction::ResetAt(due) | Reaction::RespondAt(due, _) => due,
        };
        (due, answer(reaction, callout))
    }

    /// Asks for each order once more, to learn whether it is blocked.
    fn tally(mut self) -> Tally {
        let mut tally = Tally::default();
        let proxy = &mut self.workers[0].proxy;

        for (number, order) in self.orders.iter().enumerate() {
            let retry = proxy.send(&payment(number));
            match (order.charges, proxy.outcome(retry).as_str()) {
                (2.., _) => tally.ran_twice += 1,
                (1, "replayed 201") => tally.paid += 1,
                (0, "held") => tally.lost += 1,
                (0, "424 failed") => {
                    tally.blocked += 1;
                    tally.blocked_after_wait += usize::from(order.has_waited);
                }
                other => panic!("order {number} has these charges and this answer: {other:?}"),
            }
        }
        tally
    }
}

impl Order {
    fn on_response(&mut self, status: u16, millis: u64) {
        let next_retry = RETRY_DELAYS_MILLIS
            .get(self.retries)
            .map(|delay| millis + delay)
            .filter(|due| *due <= self.begin_millis + PATIENCE_MILLIS);

        self.retries += 1;
        self.client = match next_retry {
            Some(due) if status >= 500 => Client::SendsAt(due),
            _ => Client::Done,
        };
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.paid += other.paid;
        self.lost += other.lost;
        self.blocked += other.blocked;
        self.blocked_after_wait += other.blocked_after_wait;
        self.ran_twice += other.ran_twice;
    }
}

fn payment(number: usize) -> Request {
    let caller = if number % 4 == 3 { "bob" } else { "alice" };

    Request::post(&format!("order-{number}"), "amount=1")
        .with("x-order", number.to_string())
        .with("x-account-id", caller)
}

/// Builds what Envoy reports of a reaction, through the execution listener or without it.
fn answer(reaction: Reaction, callout: &Callout) -> Answer {
    let (status, details, body) = match reaction {
        Reaction::Refuse => (503, REFUSED, REFUSED_TEXT),
        Reaction::Pause => (503, "direct_response", "the service is restarting"),
        Reaction::ResetAt(_) => (503, RESET, RESET_TEXT),
        Reaction::RespondAt(_, status) => (status, "via_upstream", ""),
    };

    let status = status.to_string();
    let mut lines = vec![(":status", status.as_str())];
    match reaction {
        Reaction::RespondAt(..) => lines.push((SERVICE_TIME, "3")),
        Reaction::Pause => lines.push((PAUSED_HEADER, "true")),
        Reaction::Refuse | Reaction::ResetAt(_) => {}
    }
    if callout.cluster == "execute" {
        lines.extend([(DETAILS, details), (ATTEMPTS, "1")]);
    }
    Answer::new(&lines, body)
}

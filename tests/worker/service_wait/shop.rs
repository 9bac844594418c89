//! Two workers between impatient clients and a service with an outage, on the virtual clock.

use std::collections::BTreeMap;
use std::ops::AddAssign;
use std::time::Duration;

use idempotency::http::header_names::{PAUSED_HEADER, ROUTE_CLUSTER_HEADER, ROUTE_ID_HEADER};
use idempotency::http::probe_mark;
use idempotency::worker::host::{CalloutId, StreamId};
use serde_json::json;
use simulation::Rng;
use simulation::proxy::{Answer, Callout, Memory, Proxy, Request};

use super::{REFUSED, REFUSED_TEXT, RESET, RESET_TEXT};
use crate::detached::{ATTEMPTS, DETAILS, Kind, SERVICE_TIME};

pub const WORKERS: usize = 2;
const STEP_MILLIS: u64 = 10;
/// A client retries after these delays, but only this soon after it has begun its order.
const RETRY_DELAYS_MILLIS: [u64; 2] = [500, 900];
const PATIENCE_MILLIS: u64 = 2000;

/// The orders, and what the service does with them.
#[derive(Clone, Copy)]
pub struct Outage {
    pub cluster: Cluster,
    pub orders: u64,
    pub order_interval_millis: u64,
    /// One in this many requests is routed to the cluster `canary`.
    pub canary_odds: Option<usize>,
    pub service: fn(&Arrival) -> Reaction,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cluster {
    Plain,
    /// It has the mark that forbids probes.
    Marked,
    /// Envoy has no host for a probe.
    OriginalDst,
}

/// A request that Envoy tries to send to the service.
pub struct Arrival {
    pub millis: u64,
    /// The time since the latest [`Reaction::Crash`].
    pub millis_since_crash: Option<u64>,
    pub is_probe: bool,
    /// Whether it has the headers of a browser's preflight.
    pub is_preflight: bool,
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
    /// The request kills the service, which resets all that are running.
    Crash,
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
    pub crashes: usize,
    /// The probes that got a connection.
    pub probes: usize,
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
    /// The reaction to each running callout.
    reactions: BTreeMap<CalloutId, Reaction>,
}

pub struct Shop<'a> {
    outage: &'a Outage,
    memory: Memory,
    workers: Vec<Worker>,
    orders: Vec<Order>,
    rng: Rng,
    millis: u64,
    latest_crash: Option<u64>,
    tally: Tally,
}

impl<'a> Shop<'a> {
    pub fn new(outage: &'a Outage, kind: Kind, wait: Duration, seed: u64) -> Self {
        let wait = format!("{}ms", wait.as_millis());
        let rule = json!({"wait_for_service": wait, "respond_timeout": "30s", "in_flight": "wait"});
        let mut settings = kind.configuration(&json!({}), &rule);
        settings["rules"][0]["execute_timeout"] = json!("2m");

        let memory = Memory::default();
        let mut workers = Vec::new();
        for _ in 0..WORKERS {
            let mut proxy = Proxy::new(&memory, &settings);
            proxy.host().has_no_host_for_probes = outage.cluster == Cluster::OriginalDst;
            workers.push(Worker {
                proxy,
                arrivals: 0,
                reactions: BTreeMap::new(),
            });
        }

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
            latest_crash: None,
            tally: Tally::default(),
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
    fn route(&mut self, mut request: Request) -> Request {
        let odds = self.outage.canary_odds;
        let is_for_canary = odds.is_some_and(|odds| self.rng.one_in(odds));
        let cluster = if is_for_canary { "canary" } else { "service" };
        if self.outage.cluster == Cluster::Marked {
            request = request.attribute(&probe_mark::ATTRIBUTE.join("/"), [1]);
        }

        request
            .attribute("xds/cluster_name", cluster)
            .with(ROUTE_CLUSTER_HEADER, cluster)
            .with(ROUTE_ID_HEADER, "payments")
    }

    fn act_as_service(&mut self, index: usize) {
        for callout in self.workers[index].proxy.host().callouts.clone() {
            if !self.workers[index].reactions.contains_key(&callout.id) {
                let reaction = self.react(index, &callout);
                self.workers[index].reactions.insert(callout.id, reaction);
            }

            let reaction = self.workers[index].reactions[&callout.id];
            if reaction.is_due(self.millis) {
                self.finish(index, &callout, reaction);
            }
        }
    }

    fn finish(&mut self, worker: usize, callout: &Callout, reaction: Reaction) {
        if let Some(number) = order_of(callout) {
            self.orders[number].charges +=
                usize::from(matches!(reaction, Reaction::RespondAt(_, 201)));
        }

        let worker = &mut self.workers[worker];
        worker.reactions.remove(&callout.id);
        let answer = answer(reaction, callout);
        worker.proxy.end_callout(callout.id, Some(answer));
    }

    fn crash(&mut self) {
        self.tally.crashes += 1;
        self.latest_crash = Some(self.millis);

        for worker in &mut self.workers {
            for reaction in worker.reactions.values_mut() {
                *reaction = Reaction::ResetAt(self.millis);
            }
        }
    }

    /// Lets the service see a callout.
    fn react(&mut self, worker: usize, callout: &Callout) -> Reaction {
        self.workers[worker].arrivals += 1;
        let pinned_cluster = callout.lines.first(ROUTE_CLUSTER_HEADER);
        let reaction = (self.outage.service)(&Arrival {
            millis: self.millis,
            millis_since_crash: self.latest_crash.map(|crash| self.millis - crash),
            is_probe: callout.is_probe(),
            is_preflight: ["origin", "access-control-request-method"]
                .iter()
                .all(|name| callout.lines.first(name).is_some()),
            is_for_canary: callout.cluster == "canary" || pinned_cluster == Some(b"canary"),
            is_from_bob: callout.lines.first("x-account-id") == Some(b"bob"),
            number: self.workers[worker].arrivals,
        });

        if let Some(number) = order_of(callout) {
            let order = &mut self.orders[number];
            order.has_waited =
                matches!(order.client, Client::Waits { since, .. } if since < self.millis);
        }

        if callout.is_probe() && !matches!(reaction, Reaction::Refuse) {
            self.tally.probes += 1;
        }
        if matches!(reaction, Reaction::Crash) {
            self.crash();
        }
        reaction
    }

    /// Asks for each order once more, to learn whether it is blocked.
    fn tally(mut self) -> Tally {
        let mut tally = self.tally;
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

impl Reaction {
    const fn is_due(self, millis: u64) -> bool {
        match self {
            Self::Refuse | Self::Pause | Self::Crash => true,
            Self::ResetAt(due) | Self::RespondAt(due, _) => due <= millis,
        }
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
        self.crashes += other.crashes;
        self.probes += other.probes;
    }
}

fn order_of(callout: &Callout) -> Option<usize> {
    usize::try_from(callout.lines.number("x-order")?).ok()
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
        Reaction::ResetAt(_) | Reaction::Crash => (503, RESET, RESET_TEXT),
        Reaction::RespondAt(_, status) => (status, "via_upstream", ""),
    };

    let status = status.to_string();
    let mut lines = vec![(":status", status.as_str())];
    match reaction {
        Reaction::RespondAt(..) => lines.push((SERVICE_TIME, "3")),
        Reaction::Pause => lines.push((PAUSED_HEADER, "true")),
        Reaction::Refuse | Reaction::ResetAt(_) | Reaction::Crash => {}
    }
    if callout.cluster == "execute" {
        lines.extend([(DETAILS, details), (ATTEMPTS, "1")]);
    }
    Answer::new(&lines, body)
}

//! The clients, which retry each key until they have a final answer, and record its history for the
//! audit. A `proxy` is 0 or 1, the index of one of the two addresses.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::stream::{self, FuturesUnordered};
use testkit::storm::history::{Got, History, Rule, Scenario, millis};
use testkit::storm::ledger::{Ledger, TRY_HEADER};
use testkit::storm::payment::{execute, received};
use testkit::{
    Behaviour, FakeService, PATIENCE, Protocol, Request, eventually, send_once, unique_key,
};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::proxies::LEASE;

const NEW_KEY_EVERY: Duration = Duration::from_millis(25);
const HANDLER_TIME: Duration = Duration::from_millis(400);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// The rules, which differ in `on_abandoned`.
pub const RULES: [Rule; 2] = [Rule::Retain, Rule::Takeover];
/// The sizes of the responses in bytes, which the keys take in turn. Most are small.
const SIZES: [usize; 7] = [100, 100, 100, 100, 100, 4_000, 40_000];

pub struct Clients {
    pub ledger: Arc<Ledger>,
    addrs: Cell<[SocketAddr; 2]>,
    /// By proxy: the keys that it may have run, and whose replay nobody has seen.
    unconfirmed: RefCell<[HashSet<String>; 2]>,
    /// The keys without a final answer, and when each began.
    open: RefCell<HashMap<String, Instant>>,
    /// By proxy: when the latest key began that it has run at the first attempt.
    served: Cell<[Option<Instant>; 2]>,
}

/// What an attempt says about its key.
#[derive(PartialEq)]
enum End {
    Replay,
    /// 424, or 409 `response-not-kept`.
    Lost,
    /// No final answer yet, so the client retries.
    Open,
}

impl Clients {
    /// Also makes `service` the service, which enters each execution in the ledger.
    pub fn new(service: &FakeService, addrs: [SocketAddr; 2]) -> Self {
        let ledger = Arc::new(Ledger::default());
        for rule in RULES {
            let ledger = Arc::clone(&ledger);
            let handler = Behaviour::func(move |seen, nth| {
                std::future::ready(execute(&ledger, &seen, nth).after(HANDLER_TIME))
            });
            service.on(&format!("/{}/", rule.name()), handler);
        }
        Self {
            ledger,
            addrs: Cell::new(addrs),
            unconfirmed: RefCell::default(),
            open: RefCell::default(),
            served: Cell::default(),
        }
    }

    pub fn move_to(&self, addrs: [SocketAddr; 2]) {
        self.addrs.set(addrs);
    }

    /// Tells the audit that a kill has interrupted the unconfirmed keys of these proxies, so their
    /// responses may be lost. Under `retain` these keys must still not run twice.
    pub fn excuse(&self, proxies: impl Iterator<Item = usize>) {
        let keys: HashSet<_> = proxies
            .flat_map(|proxy| std::mem::take(&mut self.unconfirmed.borrow_mut()[proxy]))
            .collect();
        for key in keys {
            self.ledger.key(&key, |it| it.interruptions += 1);
        }
    }

    /// Waits until both proxies have run a key that is new from now on, and returns how long that
    /// took.
    pub async fn wait_served(&self) -> Duration {
        let began = Instant::now();
        eventually("new keys run", async || {
            self.served.get().iter().all(|at| *at > Some(began))
        })
        .await;
        began.elapsed()
    }

    /// Waits for the final answer of each key that is older than `time`. It skips the keys of a
    /// killed Envoy, which get none until their lease has ended.
    pub async fn wait_answered(&self, time: Instant) {
        let is_owed = |(key, began): (&String, &Instant)| {
            *began < time && self.ledger.keys()[key].interruptions == 0
        };
        eventually("the earlier keys are answered", async || {
            !self.open.borrow().iter().any(is_owed)
        })
        .await;
    }

    /// Sends new keys until `faults` is over, waits for the final answer of each, and asks for each
    /// replay again.
    pub async fn send_during(&self, faults: impl Future<Output = ()>) -> History {
        let (mut faults, mut open, mut ends) =
            (std::pin::pin!(faults), FuturesUnordered::new(), Vec::new());
        let mut pace = interval(NEW_KEY_EVERY);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = &mut faults => break,
                _ = pace.tick() => open.push(self.follow(ends.len() + open.len())),
                Some(end) = open.next() => ends.push(end),
            }
        }
        ends.extend(open.collect::<Vec<_>>().await);

        // Each key that was replayed must still be replayed now, after all faults.
        stream::iter(ends.iter().enumerate())
            .for_each_concurrent(8, async |(number, (key, request, end))| {
                if *end == End::Replay {
                    self.attempt(key, request, number % 2, false).await;
                }
            })
            .await;
        History::new(Scenario::Outages, self.ledger.keys().clone())
    }

    /// Sends a new key to both proxies in turn, until it is replayed or refused for good. Every
    /// fifth has two clients at once.
    async fn follow(&self, number: usize) -> (String, Request, End) {
        let key = unique_key();
        // The first proxy changes with each key, and the rule with every second, so all four pairs
        // occur.
        let rule = RULES[number / 2 % 2];
        self.ledger.register(&key, rule);
        let path = format!("/{}/{}", rule.name(), SIZES[number % SIZES.len()]);
        let request = Request::post(&path).key(&key).body("amount=1");

        let twin = async {
            if number.is_multiple_of(5) {
                self.attempt(&key, &request, (number + 1) % 2, false).await;
            }
        };
        let retries = async {
            let (began, mut pause, mut turn) = (Instant::now(), Duration::from_millis(200), number);
            loop {
                let end = self.attempt(&key, &request, turn % 2, turn == number).await;
                if end != End::Open || began.elapsed() > LEASE + PATIENCE * 2 {
                    return end;
                }
                sleep(pause).await;
                (pause, turn) = ((pause * 2).min(MAX_PAUSE), turn + 1);
            }
        };
        self.open.borrow_mut().insert(key.clone(), Instant::now());
        let (end, ()) = tokio::join!(retries, twin);
        let began = self.open.borrow_mut().remove(&key).unwrap();
        // A key is wedged if its client gave up without a final answer.
        let wedged = (end == End::Open).then(|| millis(began.elapsed()));
        self.ledger.key(&key, |it| it.wedged = wedged);
        for keys in self.unconfirmed.borrow_mut().iter_mut() {
            keys.remove(&key);
        }
        (key, request, end)
    }

    async fn attempt(&self, key: &str, request: &Request, proxy: usize, is_first: bool) -> End {
        let began = Instant::now();
        self.unconfirmed.borrow_mut()[proxy].insert(key.to_owned());
        // The 0 is the variant of the body, of which these clients have only one.
        let begun = self.ledger.begin_try(proxy, 0);
        let request = request.clone().header(TRY_HEADER, begun.id.to_string());
        let answer = send_once(self.addrs.get()[proxy], Protocol::Http1, &request);
        let Ok(Ok(answer)) = timeout(PATIENCE, answer).await else {
            self.ledger.end_try(key, begun, Got::Lost);
            return End::Open;
        };
        self.ledger.end_try(key, begun, received(&answer));

        // A new key has run at its first attempt, which tells `wait_served` that this proxy works.
        if answer.ran() && is_first {
            let mut served = self.served.get();
            served[proxy] = served[proxy].max(Some(began));
            self.served.set(served);
        }
        match (answer.status, answer.problem_type().as_deref()) {
            (200, _) if answer.is_replay() => End::Replay,
            (424, _) | (409, Some("response-not-kept")) => End::Lost,
            (200 | 409 | 503, _) => End::Open,
            _ => panic!("{answer:?}"),
        }
    }
}

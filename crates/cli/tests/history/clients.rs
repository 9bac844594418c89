//! The clients, which retry each key until they have a final answer, and the count of what went wrong.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::stream::{self, FuturesUnordered};
use testkit::{Origin, PATIENCE, Protocol, Reply, Request, Rng, eventually, send_once, unique_key};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::proxies::LEASE;

const NEW_KEY_EVERY: Duration = Duration::from_millis(25);
const HANDLER_TIME: Duration = Duration::from_millis(400);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// The rules, which differ in `on_abandoned`.
pub const RULES: [&str; 2] = ["retain", "takeover"];
const SIZES: [usize; 7] = [100, 100, 100, 100, 100, 4_000, 40_000];

pub struct Clients<'a> {
    origin: &'a Origin,
    addrs: Cell<[SocketAddr; 2]>,
    /// What was going on when a key was new.
    label: RefCell<String>,
    /// By proxy: the keys that it may have run, and whose replay nobody has seen.
    unconfirmed: RefCell<[HashSet<String>; 2]>,
    /// The keys that were unconfirmed when their Envoy was killed, and how often: a kill can also meet a takeover.
    orphans: RefCell<HashMap<String, usize>>,
    /// The keys without a final answer, and when each began.
    open: RefCell<HashMap<String, Instant>>,
    /// By proxy: when the latest key began that it has run at the first attempt.
    served: Cell<[Option<Instant>; 2]>,
}

#[derive(PartialEq)]
enum End {
    Replay,
    /// 424, or 409 `response-not-kept`.
    Lost,
    Open,
}

/// Each entry is the label of a key.
#[derive(Debug, Default)]
pub struct Findings {
    keys: usize,
    orphans: usize,
    ran_twice: Vec<String>,
    without_answer: Vec<String>,
    lost_responses: Vec<String>,
    /// They were replayed once, and no longer are at the end.
    forgotten: Vec<String>,
}

impl<'a> Clients<'a> {
    pub fn new(origin: &'a Origin, addrs: [SocketAddr; 2]) -> Self {
        for (rule, size) in RULES.iter().flat_map(|rule| SIZES.map(|size| (rule, size))) {
            origin.respond(
                &format!("/{rule}/{size}/"),
                Reply::ok(Rng::new(1).bytes(size)).after(HANDLER_TIME),
            );
        }
        Self {
            origin,
            addrs: Cell::new(addrs),
            label: RefCell::new("the start".to_owned()),
            unconfirmed: RefCell::default(),
            orphans: RefCell::default(),
            open: RefCell::default(),
            served: Cell::default(),
        }
    }

    pub fn label(&self, label: String) {
        self.label.replace(label);
    }

    pub fn move_to(&self, addrs: [SocketAddr; 2]) {
        self.addrs.set(addrs);
    }

    /// Excuses what a killed Envoy took with it. Under `retain` these keys must still not run twice.
    pub fn excuse(&self, proxies: impl Iterator<Item = usize>) {
        let keys: HashSet<_> = proxies
            .flat_map(|proxy| std::mem::take(&mut self.unconfirmed.borrow_mut()[proxy]))
            .collect();
        for key in keys {
            *self.orphans.borrow_mut().entry(key).or_default() += 1;
        }
    }

    /// Waits until both proxies have run a key that is new from now on, and returns how long that took.
    pub async fn wait_served(&self) -> Duration {
        let began = Instant::now();
        eventually("new keys run", async || {
            self.served.get().iter().all(|at| *at > Some(began))
        })
        .await;
        began.elapsed()
    }

    /// Waits for the final answer of each key that is older than `time`. Those of a killed Envoy need a whole lease.
    pub async fn wait_answered(&self, time: Instant) {
        let is_owed = |(key, began): (&String, &Instant)| {
            *began < time && !self.orphans.borrow().contains_key(key)
        };
        eventually("the earlier keys are answered", async || {
            !self.open.borrow().iter().any(is_owed)
        })
        .await;
    }

    /// Sends new keys until `faults` is over, waits for the final answer of each, and asks for each replay again.
    pub async fn send_during(&self, faults: impl Future<Output = ()>) -> Findings {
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

        // An orphan's first replay was acknowledged too, so nothing excuses its loss.
        let replayed = ends
            .iter()
            .enumerate()
            .filter(|(_, it)| it.3 == End::Replay);
        let again = stream::iter(replayed).map(async |(number, (key, _, label, _, request))| {
            (self.attempt(key, request, number % 2, false).await != End::Replay)
                .then(|| label.clone())
        });
        let forgotten = again
            .buffer_unordered(8)
            .filter_map(std::future::ready)
            .collect()
            .await;

        let mut runs = HashMap::<Vec<u8>, usize>::new();
        for seen in self.origin.requests() {
            *runs.entry(seen.key().unwrap().to_vec()).or_default() += 1;
        }
        let orphans = self.orphans.borrow();
        let mut findings = Findings {
            keys: ends.len(),
            orphans: orphans.len(),
            forgotten,
            ..Findings::default()
        };
        for (key, rule, label, end, _) in ends {
            let runs = runs.get(key.as_bytes()).copied().unwrap_or(0);
            let kills = orphans.get(&key).copied().unwrap_or(0);
            let label = || format!("{rule}, {runs} runs: {label}");
            findings
                .ran_twice
                .extend((runs > 1 + if rule == "takeover" { kills } else { 0 }).then(label));
            findings
                .without_answer
                .extend((end == End::Open).then(label));
            findings
                .lost_responses
                .extend((end == End::Lost && kills == 0).then(label));
        }
        findings
    }

    /// Sends a new key to both proxies in turn, until it is replayed or refused for good. Every fifth has two clients at once.
    async fn follow(&self, number: usize) -> (String, &'static str, String, End, Request) {
        let (key, rule, label) = (
            unique_key(),
            RULES[number / 2 % 2],
            self.label.borrow().clone(),
        );
        let request = Request::post(&format!("/{rule}/{}/", SIZES[number % SIZES.len()]))
            .key(&key)
            .body("amount=1");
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
        self.open.borrow_mut().remove(&key);
        for keys in self.unconfirmed.borrow_mut().iter_mut() {
            keys.remove(&key);
        }
        (key, rule, label, end, request)
    }

    async fn attempt(&self, key: &str, request: &Request, proxy: usize, is_first: bool) -> End {
        let began = Instant::now();
        self.unconfirmed.borrow_mut()[proxy].insert(key.to_owned());
        let Ok(Ok(answer)) = timeout(
            PATIENCE,
            send_once(self.addrs.get()[proxy], Protocol::Http1, request),
        )
        .await
        else {
            return End::Open;
        };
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

impl Findings {
    pub fn are_none(&self) -> bool {
        self.keys > 0
            && self.ran_twice.is_empty()
            && self.without_answer.is_empty()
            && self.lost_responses.is_empty()
            && self.forgotten.is_empty()
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            keys,
            orphans,
            ran_twice,
            without_answer,
            lost_responses,
            forgotten,
        } = self;
        let [twice, open, lost, forgotten] =
            [ran_twice, without_answer, lost_responses, forgotten].map(Vec::len);
        write!(
            f,
            "{keys} keys, {orphans} at a killed Envoy; {twice} ran twice, {open} without a final answer, {lost} lost responses, {forgotten} forgotten"
        )
    }
}

//! Clients that pay without a break, and retry each payment until its answer is final or they give
//! up.
//!
//! An answer is final unless it is 409 or a 5xx. At the end, the service's ledger shows how often
//! each payment ran.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use testkit::{Protocol, eventually, send_once, unique_key};
use tokio::task::JoinSet;

use crate::restart::front::payment;
use crate::restart::shop::Shop;

/// More than the service has workers, so that its listen queue is never empty.
const CLIENTS: usize = 8;
const BACK_OFF: Duration = Duration::from_millis(200);

const ORDER_INTERVAL: Duration = Duration::from_millis(100);
/// The delays before the only two retries of an impatient client.
const QUICK_RETRIES: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(1)];

pub struct Load {
    clients: JoinSet<Vec<Payment>>,
    progress: Arc<Progress>,
}

/// Orders that are placed at once, each by a client that gives up after two quick retries.
pub struct Orders(JoinSet<Payment>);

#[derive(Default)]
struct Progress {
    begun: AtomicUsize,
    finished: AtomicUsize,
    is_over: AtomicBool,
}

struct Payment {
    key: String,
    final_status: u16,
    retries: usize,
    duration: Duration,
}

/// How many payments ended in which way.
#[derive(Debug, Default)]
pub struct Tally {
    /// They got 201, and ran once.
    pub paid: usize,
    /// They got 424, and never ran.
    pub blocked: usize,
    /// They got 424, and ran once.
    pub interrupted: usize,
    /// Their clients gave up after a 503, and they never ran.
    pub failed: usize,
    pub ran_twice: usize,
    /// Those of all the above that needed a retry.
    pub retried: usize,
    /// The longest that a payment took, with its retries.
    pub slowest: Duration,
}

impl Load {
    pub fn start(front: SocketAddr) -> Self {
        let progress = Arc::<Progress>::default();
        let mut clients = JoinSet::new();
        for _ in 0..CLIENTS {
            clients.spawn(keep_paying(front, progress.clone()));
        }

        Self { clients, progress }
    }

    /// Starts ten orders a second, each from a client that gives up after two quick retries.
    pub fn impatient(front: SocketAddr) -> Self {
        let progress = Arc::<Progress>::default();
        let mut clients = JoinSet::new();
        clients.spawn(keep_ordering(front, progress.clone()));

        Self { clients, progress }
    }

    /// Waits until the clients have finished what they began, and some more payments.
    pub async fn go_on(&self) {
        let finished = || self.progress.finished.load(Ordering::Relaxed);
        let goal = self.progress.begun.load(Ordering::Relaxed) + CLIENTS;

        eventually("payments go on", async || finished() >= goal).await;
    }

    /// Stops the clients, and compares their answers with the ledgers of these instances.
    pub async fn finish(self, instances: &[&Shop]) -> Tally {
        self.go_on().await;
        self.progress.is_over.store(true, Ordering::Relaxed);
        let payments = self.clients.join_all().await;

        Tally::new(payments.iter().flatten(), instances)
    }
}

impl Orders {
    pub fn place(front: SocketAddr, count: usize) -> Self {
        let mut orders = JoinSet::new();
        for _ in 0..count {
            orders.spawn(pay(front, QUICK_RETRIES.into_iter(), Arc::default()));
        }

        Self(orders)
    }

    /// Waits for the last answers, and compares them with the ledger.
    pub async fn finish(self, shop: &Shop) -> Tally {
        Tally::new(self.0.join_all().await.iter(), &[shop])
    }
}

impl Tally {
    fn new<'a>(payments: impl Iterator<Item = &'a Payment>, instances: &[&Shop]) -> Self {
        let ledger: Vec<String> = instances.iter().flat_map(|shop| shop.ledger()).collect();
        let mut tally = Self::default();
        for payment in payments {
            let runs = ledger.iter().filter(|key| **key == payment.key).count();
            tally.count(payment, runs);
        }

        println!("{tally:?}");
        tally
    }

    #[track_caller]
    pub fn assert_all_paid_once(&self) {
        let harmed = self.failed + self.blocked + self.interrupted + self.ran_twice;
        assert!(self.paid > 0 && harmed == 0, "{self:?}");
    }

    fn count(&mut self, payment: &Payment, runs: usize) {
        match (payment.final_status, runs) {
            (_, 2..) => self.ran_twice += 1,
            (201, 1) => self.paid += 1,
            (424, 0) => self.blocked += 1,
            (424, 1) => self.interrupted += 1,
            (503, 0) => self.failed += 1,
            (status, _) => panic!("a payment ended with {status}, and ran {runs} times"),
        }
        self.retried += usize::from(payment.retries > 0);
        self.slowest = self.slowest.max(payment.duration);
    }
}

async fn keep_paying(front: SocketAddr, progress: Arc<Progress>) -> Vec<Payment> {
    let mut payments = Vec::new();

    while !progress.is_over.load(Ordering::Relaxed) {
        payments.push(pay(front, std::iter::repeat(BACK_OFF), progress.clone()).await);
    }
    payments
}

/// New orders keep arriving while earlier ones wait, as they do in a real shop.
async fn keep_ordering(front: SocketAddr, progress: Arc<Progress>) -> Vec<Payment> {
    let mut orders = JoinSet::new();
    let mut arrivals = tokio::time::interval(ORDER_INTERVAL);

    while !progress.is_over.load(Ordering::Relaxed) {
        arrivals.tick().await;
        orders.spawn(pay(front, QUICK_RETRIES.into_iter(), progress.clone()));
    }
    orders.join_all().await
}

async fn pay(
    front: SocketAddr,
    mut retry_delays: impl Iterator<Item = Duration>,
    progress: Arc<Progress>,
) -> Payment {
    let key = unique_key();
    let request = payment(&key);
    let start = Instant::now();
    let mut retries = 0;
    progress.begun.fetch_add(1, Ordering::Relaxed);

    let final_status = loop {
        let response = send_once(front, Protocol::Http1, &request).await.unwrap();
        match (response.status, retry_delays.next()) {
            (409 | 500.., Some(delay)) => tokio::time::sleep(delay).await,
            (status, _) => break status,
        }
        retries += 1;
    };

    progress.finished.fetch_add(1, Ordering::Relaxed);
    Payment {
        key,
        final_status,
        retries,
        duration: start.elapsed(),
    }
}

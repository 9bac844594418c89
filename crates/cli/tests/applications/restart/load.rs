//! Clients that pay without a break, and retry each payment until its answer is final.
//!
//! An answer is final unless it is 409 or a 5xx. At the end, the service's ledger shows how often
//! each payment ran.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use testkit::{Protocol, eventually, send_once, unique_key};
use tokio::task::JoinSet;

use crate::restart::front::payment;
use crate::restart::shop::Shop;

/// More than the service has workers, so that its listen queue is never empty.
const CLIENTS: usize = 8;
const BACK_OFF: Duration = Duration::from_millis(200);

pub struct Load {
    clients: JoinSet<Vec<Payment>>,
    progress: Arc<Progress>,
}

#[derive(Default)]
struct Progress {
    finished: AtomicUsize,
    is_over: AtomicBool,
}

struct Payment {
    key: String,
    final_status: u16,
    retries: usize,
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
    pub ran_twice: usize,
    /// Those of all the above that needed a retry.
    pub retried: usize,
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

    /// Waits until the clients have finished what they began, and as many payments again.
    pub async fn go_on(&self) {
        let finished = || self.progress.finished.load(Ordering::Relaxed);
        let goal = finished() + 2 * CLIENTS;

        eventually("payments go on", async || finished() >= goal).await;
    }

    /// Stops the clients, and compares their answers with the ledgers of these instances.
    pub async fn finish(self, instances: &[&Shop]) -> Tally {
        self.go_on().await;
        self.progress.is_over.store(true, Ordering::Relaxed);
        let payments = self.clients.join_all().await;

        let ledger: Vec<String> = instances.iter().flat_map(|shop| shop.ledger()).collect();
        let mut tally = Tally::default();
        for payment in payments.iter().flatten() {
            let runs = ledger.iter().filter(|key| **key == payment.key).count();
            tally.count(payment, runs);
        }

        println!("{tally:?}");
        tally
    }
}

impl Tally {
    #[track_caller]
    pub fn assert_all_paid_once(&self) {
        let harmed = self.blocked + self.interrupted + self.ran_twice;
        assert!(self.paid > 0 && harmed == 0, "{self:?}");
    }

    fn count(&mut self, payment: &Payment, runs: usize) {
        match (payment.final_status, runs) {
            (_, 2..) => self.ran_twice += 1,
            (201, 1) => self.paid += 1,
            (424, 0) => self.blocked += 1,
            (424, 1) => self.interrupted += 1,
            (status, _) => panic!("a payment ended with {status}, and ran {runs} times"),
        }
        self.retried += usize::from(payment.retries > 0);
    }
}

async fn keep_paying(front: SocketAddr, progress: Arc<Progress>) -> Vec<Payment> {
    let mut payments = Vec::new();

    while !progress.is_over.load(Ordering::Relaxed) {
        payments.push(pay(front).await);
        progress.finished.fetch_add(1, Ordering::Relaxed);
    }
    payments
}

async fn pay(front: SocketAddr) -> Payment {
    let key = unique_key();
    let request = payment(&key);
    let mut retries = 0;

    loop {
        let response = send_once(front, Protocol::Http1, &request).await.unwrap();
        if !matches!(response.status, 409 | 500..) {
            return Payment {
                key,
                final_status: response.status,
                retries,
            };
        }

        retries += 1;
        tokio::time::sleep(BACK_OFF).await;
    }
}

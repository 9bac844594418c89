//! The checks after any load: recovery, records and memory, and the audit that all storms share.
//!
//! A check doesn't panic: it reports a finding to the clients' log, and the test asserts at its end
//! that there are no findings.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use testkit::process::peak_resident_bytes;
use testkit::storm::audit::audit;
use testkit::storm::history::{History, Rest, Scenario, millis};
use testkit::*;

use super::clients::{Clients, Connection, Outcome};
use super::overload_testbed::OverloadTestbed;
use super::service::{Payment, SMALL};

/// Service must be normal this long after the load has ended and its backlog could have been sent.
pub const RECOVERY: Duration = Duration::from_secs(5);
pub const MIB: usize = 1 << 20;
/// The defaults of `limits.captured_bytes` and `limits.detached_bytes` together.
const MAX_FILTER_BYTES: usize = 128 * MIB;
/// Longer than any shortened lease, and than the grace after it.
const RETRY_TIME: Duration = Duration::from_secs(12);
const RETRY_CONNECTIONS: usize = 8;

/// What the limits allow after a load.
#[derive(Clone, Copy, Default)]
pub struct Allowance {
    /// Memory beside the filter's budgets: Envoy's own for connections, and the embedded table.
    pub bytes: usize,
    /// Whether the responses were more than the filter may keep.
    pub drops_responses: bool,
}

impl OverloadTestbed {
    /// Waits until nothing is pending and a new payment is executed and replayed. Returns how long
    /// after `due` that was.
    pub async fn recover(&self, due: Instant) -> Duration {
        loop {
            let asked = Instant::now();
            let Err(symptom) = self.check_service().await else {
                return asked.saturating_duration_since(due);
            };
            if asked > due + RECOVERY {
                self.clients
                    .report("service did not return to normal", symptom);
                return asked - due;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Checks the records, and retries every key on each Envoy. Returns by how many bytes the
    /// front's memory has grown.
    pub async fn audit(&self, allowance: Allowance) -> usize {
        let growth = peak_resident_bytes(self.front.pid()).saturating_sub(self.idle_bytes) as usize;
        let bound = MAX_FILTER_BYTES + allowance.bytes;
        if growth > bound {
            let seen = format!(
                "by {} MiB, and {} MiB are allowed",
                growth / MIB,
                bound / MIB
            );
            self.clients.report("memory grew beyond its bounds", seen);
        }

        let payments: Vec<Payment> = self
            .clients
            .log()
            .payments
            .values()
            .map(|it| it.payment.clone())
            .collect();
        self.check_records(&payments).await;

        // The wire stays slow while the second Envoy is asked, unless that uses it too: missing
        // writes get no help.
        if self.storage.nodes.len() > 1 {
            self.wire.set_speed(Speed::UNLIMITED);
        }
        for envoy in self.second.iter().chain([&self.front]) {
            self.retry_all(envoy.addr(), &payments).await;
            self.wire.set_speed(Speed::UNLIMITED);
        }

        let verdict = audit(&self.history(allowance).await);
        if !verdict.findings.is_empty() {
            self.clients.report("the audit failed", verdict.report());
        }
        growth
    }

    /// One line for each kind of violation.
    pub fn findings(&self) -> String {
        self.clients.log().findings.iter().fold(
            String::new(),
            |mut text, (kind, (count, example))| {
                writeln!(text, "{count} x {kind}: {example}").unwrap();
                text
            },
        )
    }

    /// Returns the first sign that service is not normal yet.
    async fn check_service(&self) -> Result<(), String> {
        for gauge in ["in_flight", "outbox", "detached_bytes"] {
            let value = self.front.metric(gauge).await;
            if value > 0 {
                return Err(format!("the gauge {gauge} is {value}"));
            }
        }

        // No gauge counts the writes that a replaced configuration has left for its successor.
        let in_flight = self.storage.in_flight().await.len();
        if in_flight > 0 {
            return Err(format!("{in_flight} records are in flight"));
        }

        let payment = Payment::new("newcomer", SMALL);
        for expected in [Outcome::Ran, Outcome::Replayed] {
            let outcome = self.clients.pay(self.front.addr(), &payment).await;
            if outcome != expected {
                return Err(format!(
                    "a new caller got {outcome:?} in place of {expected:?}"
                ));
            }
        }
        Ok(())
    }

    /// Reports each executed payment whose record is still in flight. A retry can't show that a
    /// default lease will lapse, but the record does.
    async fn check_records(&self, payments: &[Payment]) {
        let deadline = Instant::now() + RECOVERY;
        let mut in_flight = self.storage.in_flight().await;
        // The last payments may have ended a moment ago.
        while !in_flight.is_empty() && Instant::now() < deadline && self.findings().is_empty() {
            tokio::time::sleep(Duration::from_millis(50)).await;
            in_flight = self.storage.in_flight().await;
        }

        if in_flight.is_empty() {
            return;
        }
        for payment in payments
            .iter()
            .filter(|payment| self.service.executions_of(payment) > 0)
        {
            if let Some(left) = in_flight.get(&self.storage.name_of(payment)) {
                let seen = format!("{payment:?}: {left} ms of its lease are left");
                self.clients
                    .report("a finished execution is in flight in Redis", seen);
            }
        }
    }

    /// Retries all payments on this Envoy, over `RETRY_CONNECTIONS` connections.
    async fn retry_all(&self, envoy: SocketAddr, payments: &[Payment]) {
        let shares = payments.chunks(payments.len().div_ceil(RETRY_CONNECTIONS));
        let retries =
            shares.map(|share| tokio::spawn(retry(self.clients.clone(), envoy, share.to_vec())));
        for retried in all_at_once(retries).await {
            retried.expect("a client");
        }
    }

    /// Collects what the audit judges: the ledger, and each Envoy's crashes and counters of
    /// anomalies.
    async fn history(&self, allowance: Allowance) -> History {
        let drops_responses = allowance.drops_responses;
        let keys = self.clients.ledger.keys().clone();
        let mut history = History::new(Scenario::Overload { drops_responses }, keys);
        for (number, envoy) in [&self.front].into_iter().chain(&self.second).enumerate() {
            if envoy.has_trapped() {
                let log = envoy.log_text();
                let is_cause =
                    |line: &&str| line.contains("Function: ") || line.contains("panicked at");
                let cause = log.lines().find(is_cause).unwrap_or("see the access log");
                history.crashes.push(cause.to_owned());
            }

            let mut rest = Rest {
                envoy: number,
                ..Rest::default()
            };
            for name in [
                "unexpected_events",
                "host_errors",
                "claims_lost",
                "takeovers",
                "unprotected",
            ] {
                rest.anomalies.insert(name.into(), envoy.metric(name).await);
            }
            history.rests.push(rest);
        }
        history
    }
}

/// Sends each payment until it gets a final response.
async fn retry(clients: Clients, envoy: SocketAddr, mut payments: Vec<Payment>) {
    // The time for all further passes begins with the last progress of the first.
    let mut deadline = None;
    loop {
        let (mut connection, mut undecided) = (Connection::to(envoy).await, Vec::new());
        let mut last_progress = Instant::now();
        for payment in payments {
            // An Envoy that refuses everything slowly would take minutes.
            let is_hopeless = last_progress.elapsed() > RETRY_TIME;
            if is_hopeless
                || clients
                    .pay_on(&mut connection, &payment)
                    .await
                    .asks_for_retry()
            {
                undecided.push(payment);
            } else {
                last_progress = Instant::now();
            }
        }

        payments = undecided;
        if payments.is_empty()
            || Instant::now() > *deadline.get_or_insert(last_progress + RETRY_TIME)
        {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    // The audit reports a key that is marked as wedged: it never got a final response.
    for payment in payments {
        let wedged = Some(millis(RETRY_TIME));
        clients.ledger.key(&payment.key, |it| it.wedged = wedged);
    }
}

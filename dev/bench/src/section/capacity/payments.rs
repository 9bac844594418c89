//! Sends numbered payments, and checks that each runs once and is replayed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use testkit::{Client, Protocol, Request};

use crate::load::{self, Setting, Shot, paced};
use crate::{Fallible, upstream, wait};

pub const CALLER_HEADER: &str = "x-account-id";

const CALLERS: u64 = 1_000;
/// Enough for payments to keep arriving while the store stalls for a moment.
const CONNECTIONS: u32 = 256;
const RETRIES_PER_CHECK: usize = 200;
const RESPONSE: &[u8] = include_bytes!("../../../samples/payment.json");

pub struct Payments {
    port: u16,
    clients: Vec<Client>,
    sent: Arc<AtomicU64>,
    executed_before: u64,
}

impl Payments {
    pub fn connect(port: u16) -> Self {
        Self {
            port,
            clients: wait(load::connect(port, Protocol::Http1, CONNECTIONS)),
            sent: Arc::default(),
            executed_before: upstream::executed(),
        }
    }

    /// Returns the payments per second of a closed loop.
    pub fn measure_max_rate(&mut self, time: Duration) -> Fallible<u32> {
        let connections = Setting::USUAL.connections;
        let mut clients = wait(load::connect(self.port, Protocol::Http1, connections));

        let start = Instant::now();
        let shots = wait(load::shoot(&mut clients, time, self.generator()))?;
        let rate = shots.len() as f64 / start.elapsed().as_secs_f64();

        self.check_outcomes(&shots)?;
        Ok(rate as u32)
    }

    /// Keeps all connections busy, so that buffers reach their full size before memory is measured.
    /// Otherwise the first stall of the disk would look like a leak.
    pub fn saturate(&mut self, time: Duration) -> Fallible<()> {
        let generator = self.generator();
        let shots = wait(load::shoot(&mut self.clients, time, generator))?;
        self.check_outcomes(&shots)
    }

    /// Sends new payments in an open loop.
    pub fn send_at_rate(&mut self, rate: u32, time: Duration) -> Fallible<Vec<Shot>> {
        let generator = self.generator();
        let shots = paced::shoot(&mut self.clients, time, rate, generator)?;
        self.check_outcomes(&shots)?;
        Ok(shots)
    }

    /// Retries a random sample of all payments so far.
    pub fn check_replays(&self) -> Fallible<()> {
        for _ in 0..RETRIES_PER_CHECK {
            let number = fastrand::u64(..self.sent.load(Ordering::Relaxed));
            let retry = load::send(self.port, &payment(number))?;
            if retry.status != 200 || !retry.is_replay() || retry.body != RESPONSE {
                return Err(format!("payment {number} was not replayed: {retry:?}").into());
            }
        }
        self.check_outcomes(&[])
    }

    fn generator(&self) -> impl Fn() -> Request + Clone + Send + use<> {
        let sent = Arc::clone(&self.sent);
        move || payment(sent.fetch_add(1, Ordering::Relaxed))
    }

    /// Fails unless all `shots` succeeded, and the service has run once for each payment so far.
    fn check_outcomes(&self, shots: &[Shot]) -> Fallible<()> {
        let mut refusals = BTreeMap::<_, u64>::new();
        for shot in shots.iter().filter(|shot| shot.status != Some(200)) {
            *refusals.entry(shot.status).or_default() += 1;
        }

        let sent = self.sent.load(Ordering::Relaxed);
        let executed = upstream::executed() - self.executed_before;
        if executed == sent && refusals.is_empty() {
            return Ok(());
        }
        Err(
            format!("{sent} payments, {executed} executions, refusals by status: {refusals:?}")
                .into(),
        )
    }
}

pub fn payment(number: u64) -> Request {
    Request::post(upstream::PAYMENT)
        .without(CALLER_HEADER)
        .header("content-type", "application/json")
        .header(CALLER_HEADER, format!("account-{}", number % CALLERS))
        .key(format!("payment-{number:028}"))
        .body(format!(
            r#"{{"order":"{number}","amount":1200,"currency":"EUR"}}"#
        ))
}

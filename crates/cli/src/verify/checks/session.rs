//! What the checks share: the way to send, and the means to recognise an execution.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::verify::counter::Counter;
use crate::verify::evidence::Evidence;
use crate::verify::exchange::{self, Exchange, Response, Step, Timing};

const LONGEST_PAUSE: Duration = Duration::from_secs(2);

pub struct Session {
    pub evidence: Evidence,
    /// `None` once it has proved unreliable.
    pub counter: Option<Counter>,
    pub timeout: Duration,
    pub notes: Vec<String>,
    pub requests_sent: usize,
}

/// What the first checks learned about a request that succeeded and did not run twice.
pub struct Baseline {
    pub first: Exchange,
    pub result: Response,
    /// How much longer an execution takes than a replay.
    pub work: Duration,
}

impl Session {
    pub async fn send(&mut self, step: &Step, timing: Timing) -> Exchange {
        self.requests_sent += 1;
        exchange::send(step.clone(), timing).await
    }

    /// Sends a retry, and again for as long as the server refuses it because the first request is in flight.
    ///
    /// A bare 409 may also come from a service that ran, so it ends the wait when it has come `most_bare` times.
    pub async fn retry(&mut self, step: &Step, mut most_bare: usize) -> Exchange {
        let (deadline, mut pause) = (Instant::now() + self.timeout, Duration::from_millis(100));
        loop {
            let exchange = self.send(step, Timing::Plain).await;
            most_bare = most_bare.saturating_sub(exchange.is(|response| response.refusal().is_none()).into());
            if !exchange.is(Response::is_in_flight) || most_bare == 0 || Instant::now() + pause > deadline {
                return exchange;
            }
            sleep(pause).await;
            pause = LONGEST_PAUSE.min(pause * 2);
        }
    }

    /// Sends a request whose key is new, so that a result is an execution, and counts.
    pub async fn send_new(&mut self, step: &Step) -> (Exchange, Option<u64>) {
        let exchange = self.send(step, Timing::Plain).await;
        let counted = self.count(&exchange, exchange.result().is_some().into()).await;
        (exchange, counted)
    }

    /// Sends a request whose key is known, and counts.
    pub async fn send_known(&mut self, step: &Step) -> (Exchange, Option<u64>) {
        let exchange = self.send(step, Timing::Plain).await;
        let counted = self.count(&exchange, 0).await;
        (exchange, counted)
    }

    /// The executions since the last call, up to the end of `last`.
    pub async fn count(&mut self, last: &Exchange, expected: u64) -> Option<u64> {
        let counter = self.counter.as_mut()?;
        let rise = match last.response {
            Ok(_) => counter.rise(expected).await,
            Err(_) => Err("a request without a response may still run".to_owned()),
        };
        rise.inspect_err(|why| self.distrust_counter(why)).ok()
    }

    pub fn distrust_counter(&mut self, why: &str) {
        self.notes.push(format!("--count was given up: {why}."));
        self.counter = None;
    }
}

//! What the checks share: how they send requests, and how they recognise an execution.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::causes;
use crate::counter::Counter;
use crate::evidence::Evidence;
use crate::exchange::{self, Exchange, Response, Step, Timing};
use crate::outcome::Outcome;

const MAX_PAUSE: Duration = Duration::from_secs(2);

/// The state that the checks of one run share.
pub struct Session {
    pub evidence: Evidence,
    /// `None` once the counter has proved unreliable.
    pub counter: Option<Counter>,
    pub timeout: Duration,
    pub notes: Vec<String>,
    pub requests_sent: usize,
    /// Set when a single request was counted more than once. This outcome overrules the verdict of
    /// the check that sent it.
    pub repeated_run: Option<Outcome>,
}

/// What the checks `retry` and `new-key` learned about the first request, which succeeded and did
/// not run twice. Later checks compare their responses with its `result`.
pub struct Baseline {
    pub first: Exchange,
    pub result: Response,
    /// How much longer an execution takes than a replay.
    pub execution_time: Duration,
    /// Whether a new key got a result. If not, the service may refuse the request whatever its key.
    pub accepts_new_keys: bool,
}

impl Session {
    pub async fn send(&mut self, step: &Step, timing: Timing) -> Exchange {
        self.requests_sent += 1;
        exchange::send(step.clone(), timing).await
    }

    /// Sends a retry, and again for as long as its response `asks_again`.
    ///
    /// Returns the last exchange, and the executions counted meanwhile. Any response but the
    /// filter's `in-flight` may come from a service that ran. So the loop ends after
    /// `max_ambiguous` of those, or when the count rises by more than `uncounted_runs`, the
    /// executions of this key that have yet to be counted.
    pub async fn send_retries(
        &mut self,
        step: &Step,
        mut max_ambiguous: usize,
        uncounted_runs: u64,
        asks_again: fn(&Response) -> bool,
    ) -> (Exchange, Option<u64>) {
        let deadline = Instant::now() + self.timeout;
        let mut pause = Duration::from_millis(100);
        // The executions counted in earlier rounds.
        let mut total = 0;

        loop {
            let exchange = self.send(step, Timing::Plain).await;
            let is_ambiguous =
                exchange.response_is(|response| response.filter_refusal() != Some("in-flight"));
            max_ambiguous = max_ambiguous.saturating_sub(is_ambiguous.into());
            let is_last = !exchange.response_is(asks_again)
                || max_ambiguous == 0
                || Instant::now() + pause > deadline;

            if is_ambiguous || is_last {
                let expected = if exchange.result().is_some() {
                    uncounted_runs.saturating_sub(total)
                } else {
                    0
                };
                let counted = self
                    .count_runs_after(&exchange, expected)
                    .await
                    .map(|rise| rise.saturating_add(total));
                if is_last || counted > Some(uncounted_runs) {
                    return (exchange, counted);
                }
                total = counted.unwrap_or(total);
            }

            sleep(pause).await;
            pause = MAX_PAUSE.min(pause * 2);
        }
    }

    /// Sends a request with a new key, and returns the exchange and the executions that `--count`
    /// saw. A result is expected to count as one.
    pub async fn send_with_new_key(&mut self, step: &Step) -> (Exchange, Option<u64>) {
        self.send_counted(step, true).await
    }

    /// Sends a request with a key that was used before, and returns the exchange and the executions
    /// that `--count` saw.
    pub async fn send_with_used_key(&mut self, step: &Step) -> (Exchange, Option<u64>) {
        self.send_counted(step, false).await
    }

    /// Sends a request and counts its executions. More than one is recorded in `self.repeated_run`.
    async fn send_counted(&mut self, step: &Step, is_new: bool) -> (Exchange, Option<u64>) {
        let exchange = self.send(step, Timing::Plain).await;

        let expected_runs = u64::from(is_new && exchange.result().is_some());
        let counted = self.count_runs_after(&exchange, expected_runs).await;
        if let Some(runs @ 2..) = counted {
            let detail = format!("the {} ran {runs} times", step.label);
            self.repeated_run = Some(Outcome::double_execution(
                detail,
                causes::PROXY_RETRIES,
                &[&exchange],
            ));
        }

        (exchange, counted)
    }

    /// Counts the executions since the last reading, up to the end of `last`. If `last` got no
    /// response, it may still run, so the counter is given up. `None` without a counter.
    pub async fn count_runs_after(&mut self, last: &Exchange, expected: u64) -> Option<u64> {
        if self.counter.is_some() && last.response.is_err() {
            self.give_up_counter("a request without a response may still run");
        }
        self.count_new_runs(expected).await
    }

    /// Counts the executions since the last reading, and waits longer for the `expected` ones.
    /// `None` without a counter, or if it fails, in which case it is given up.
    pub async fn count_new_runs(&mut self, expected: u64) -> Option<u64> {
        match self.counter.as_mut()?.wait_for_rise(expected).await {
            Ok(rise) => Some(rise),
            Err(why) => {
                self.give_up_counter(&why);
                None
            }
        }
    }

    pub fn give_up_counter(&mut self, why: &str) {
        self.notes.push(format!("--count was given up: {why}."));
        self.counter = None;
    }
}

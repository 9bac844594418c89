//! Says what a drain waits for, and what has gone wrong during it.

#![allow(clippy::disallowed_methods, reason = "a drain waits in real time")]

use std::time::{Duration, Instant};

use envoy_admin::drain::Report;

use crate::output::Output;

/// The least time between two lines.
const PAUSE: Duration = Duration::from_secs(1);

pub struct Progress<'a> {
    output: &'a Output,
    last_report: Option<(String, Instant)>,
}

impl<'a> Progress<'a> {
    pub const fn new(output: &'a Output) -> Self {
        Self {
            output,
            last_report: None,
        }
    }

    pub fn report(&mut self, awaited: &str, time_left: Duration) {
        let text = awaited.to_owned();
        let is_news = self
            .last_report
            .as_ref()
            .is_none_or(|(last, at)| *last != text && at.elapsed() >= PAUSE);
        if !is_news {
            return;
        }

        let seconds = time_left.as_secs_f64().ceil();
        self.output
            .print_error(&format!("waiting up to {seconds} s for {text}"));
        self.last_report = Some((text, Instant::now()));
    }
}

/// These also hold for a drain that has not finished, and the next one would not repeat them.
pub fn warnings(report: &Report) -> Vec<String> {
    let outcomes = &report.outcomes;
    let mut warnings = Vec::new();

    if outcomes.failed_records > 0 {
        warnings.push(format!(
            "{} failed during the drain. The retries of such a payment get 424 until you resolve its \
             record. If the record expires first, a retry runs again\n  \
             -> find the records with `idempotency list --state failed`. One possible cause is \
             that your service sends its own calls, for example to its ledger, through a listener that the \
             drain has closed. If so, send those calls through an OUTBOUND listener",
            count(outcomes.failed_records, "record")
        ));
    }
    if outcomes.released_claims > 0 {
        warnings.push(format!(
            "{} ended without a result during the drain, and will run again if retried",
            count(outcomes.released_claims, "request")
        ));
    }
    if outcomes.dropped_writes > 0 {
        warnings.push(format!(
            "the filter gave up on {} to the store during the drain\n  -> wait until the claims of those \
             requests have expired, and then find their records with `idempotency list --state abandoned`",
            count(outcomes.dropped_writes, "write")
        ));
    }
    if let Ok(rest) = &report.rest
        && rest.releases > 0
    {
        warnings.push(format!(
            "the store did not release the keys of {} that Envoy refused or that left no result. The keys \
             that the store had claimed count as abandoned after lock_ttl",
            count(rest.releases, "request")
        ));
    }
    for listener in &report.busy_listeners {
        warnings.push(format!(
            "the listener {listener} may still be receiving requests that don't belong to a running \
             payment, for example from a background worker. Stopping Envoy can cut off such a request, and \
             then its retries are blocked\n  -> stop the clients of this listener before you drain"
        ));
    }

    warnings
}

pub fn count(number: u64, noun: &str) -> String {
    let ending = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{ending}")
}

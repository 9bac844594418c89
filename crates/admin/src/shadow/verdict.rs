//! Judges the metrics of one proxy.

use serde::Serialize;

use super::counters::{CLAIMED, CRASHES, Counter, OBJECTIONS};
use super::metrics::Metrics;

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Pass,
    NotYet,
    NoEvidence,
    Unreadable,
}

#[derive(Serialize)]
pub struct Report {
    pub proxy: String,
    pub verdict: Verdict,
    pub claimed: u64,
    pub counters: Vec<Counted>,
    pub missing: Vec<&'static str>,
    pub error: Option<String>,
}

/// A counter that should be 0, and isn't.
#[derive(Serialize)]
pub struct Counted {
    pub name: String,
    pub value: u64,
    pub under_enforce: &'static str,
    pub advice: &'static str,
}

impl Report {
    pub fn new(proxy: String, metrics: Result<Metrics, String>) -> Self {
        let mut report = Self {
            proxy,
            verdict: Verdict::Unreadable,
            claimed: 0,
            counters: Vec::new(),
            missing: Vec::new(),
            error: None,
        };

        match metrics {
            Ok(metrics) => report.judge(&metrics),
            Err(error) => report.error = Some(error),
        }
        report
    }

    fn judge(&mut self, metrics: &Metrics) {
        match metrics.get(CLAIMED) {
            Some(claimed) => self.claimed = claimed,
            None => self.missing.push(CLAIMED),
        }

        for counter in &OBJECTIONS {
            match metrics.get(counter.name) {
                Some(value) => self.note(counter, counter.name, value),
                None => self.missing.push(counter.name),
            }
        }

        let crashes = metrics.crashes();
        if crashes.is_empty() {
            self.missing.push(CRASHES.name);
        }
        for (name, value) in crashes {
            self.note(&CRASHES, name, value);
        }

        self.verdict = if self.claimed == 0 {
            Verdict::NoEvidence
        } else if self.counters.is_empty() && self.missing.is_empty() {
            Verdict::Pass
        } else {
            Verdict::NotYet
        };
    }

    fn note(&mut self, counter: &Counter, name: &str, value: u64) {
        if value > 0 {
            self.counters.push(Counted {
                name: name.to_owned(),
                value,
                under_enforce: counter.under_enforce,
                advice: counter.advice,
            });
        }
    }
}

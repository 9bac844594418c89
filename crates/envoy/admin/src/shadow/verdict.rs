//! Judges the metrics of each proxy.

use serde::Serialize;

use super::accepted::Accepted;
use super::capacity::Capacity;
use super::counters::{
    CAPACITY, CLAIMED, CRASHES, Counter, DUPLICATES, OBJECTIONS, OTHER_CREDENTIAL, WITHOUT_KEY,
};
use super::metrics::Metrics;
use super::source::Source;

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Pass,
    NotYet,
    NoEvidence,
    Unreadable,
}

/// A number is `None` if the metrics lack it.
#[derive(Serialize)]
pub struct Report {
    pub proxy: String,
    pub verdict: Verdict,
    pub claimed: u64,
    /// The retries that would not have reached the service.
    pub duplicates: Option<u64>,
    pub without_key: Option<u64>,
    /// For how long the proxy has been counting.
    pub uptime_seconds: Option<u64>,
    pub capacity: Option<Capacity>,
    pub counters: Vec<Counted>,
    /// The counters that would be in `counters`, had the user not accepted them.
    pub accepted: Vec<Counted>,
    pub missing: Vec<&'static str>,
    /// The missing counters that a pass doesn't need.
    pub not_counted: Vec<&'static str>,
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

impl Counted {
    /// What to print after the value.
    pub fn unit(&self) -> &'static str {
        if self.name == CAPACITY.name { "%" } else { "" }
    }
}

impl Report {
    /// Judges each proxy by its own metrics, and by what it needs of a store together with the
    /// others.
    pub fn for_all(sources: &[Source], accepted: &Accepted) -> Vec<Self> {
        let all_metrics: Vec<_> = sources.iter().map(Source::read).collect();
        let readable = all_metrics.iter().flatten();
        let capacities: Vec<Capacity> = readable.filter_map(Capacity::project).collect();

        sources
            .iter()
            .zip(all_metrics)
            .map(|(source, metrics)| Self::new(source.to_string(), metrics, &capacities, accepted))
            .collect()
    }

    fn new(
        proxy: String,
        metrics: Result<Metrics, crate::Error>,
        capacities: &[Capacity],
        accepted: &Accepted,
    ) -> Self {
        let mut report = Self {
            proxy,
            verdict: Verdict::Unreadable,
            claimed: 0,
            duplicates: None,
            without_key: None,
            uptime_seconds: None,
            capacity: None,
            counters: Vec::new(),
            accepted: Vec::new(),
            missing: Vec::new(),
            not_counted: Vec::new(),
            error: None,
        };

        match metrics {
            Ok(metrics) => {
                report.read_numbers(&metrics, capacities);
                report.judge(&metrics, accepted);
            }
            Err(error) => report.error = Some(error.message),
        }
        report
    }

    fn read_numbers(&mut self, metrics: &Metrics, capacities: &[Capacity]) {
        let marked = metrics.get(OTHER_CREDENTIAL).unwrap_or(0);
        self.duplicates = DUPLICATES.iter().try_fold(marked, |sum: u64, name| {
            Some(sum.saturating_add(metrics.get(name)?))
        });
        self.without_key = metrics.get(WITHOUT_KEY);
        if self.without_key.is_none() {
            self.not_counted.push(WITHOUT_KEY);
        }
        self.uptime_seconds = metrics.uptime_seconds;
        self.capacity = Capacity::project(metrics).map(|own| own.with_shared_store(capacities));
    }

    fn judge(&mut self, metrics: &Metrics, accepted: &Accepted) {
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

        if let Some(capacity) = &self.capacity
            && capacity.is_exceeded()
        {
            self.note(&CAPACITY, CAPACITY.name, capacity.percent());
        }

        let crashes = metrics.crashes();
        if crashes.is_empty() {
            self.missing.push(CRASHES.name);
        }
        for (name, value) in crashes {
            self.note(&CRASHES, name, value);
        }

        self.accepted = self
            .counters
            .extract_if(.., |counted| accepted.contains(&counted.name))
            .collect();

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

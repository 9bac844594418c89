//! The metrics, in the text format that Envoy uses, so that `run` can serve both as one page.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use idempotency_records::clock;
use idempotency_store_service::HealthSource;
use prometheus_client::encoding::prometheus_text::{CONTENT_TYPE, encode};
use prometheus_client::metrics::{counter::Counter, family::Family, gauge::ConstGauge};
use prometheus_client::registry::Registry;

pub const PROMETHEUS: &str = CONTENT_TYPE;

/// How a status query has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Completed,
    Open,
    Declined,
    Error,
    /// The record has changed since the status query, or the store has failed.
    NotStored,
}

const OUTCOMES: [(Outcome, &str); 5] = [
    (Outcome::Completed, "completed"),
    (Outcome::Open, "open"),
    (Outcome::Declined, "declined"),
    (Outcome::Error, "error"),
    (Outcome::NotStored, "not_stored"),
];

/// The open records of one pass.
#[derive(Clone, Copy, Default)]
pub struct Census {
    pub open: u64,
    /// The age of the oldest one at the end of the pass.
    pub oldest: Option<Duration>,
}

#[derive(Default)]
pub struct Metrics(Mutex<Values>);

#[derive(Clone, Copy, Default)]
struct Values {
    /// The census of the latest whole pass, and when it ended.
    census: Option<(Census, Instant)>,
    is_store_up: Option<bool>,
    questions: [u64; OUTCOMES.len()],
}

impl Metrics {
    pub fn text(&self) -> String {
        let values = *self.values();
        let mut registry = Registry::with_prefix("idempotency_settle");

        // Before the first pass, 0 would say that nothing is open.
        if let Some((Census { open, oldest }, at)) = values.census {
            let help = "Records whose retries are refused until they are settled";
            registry.register("open_records", help, ConstGauge::new(open));

            let age = oldest.map_or(0, |age| age.saturating_add(at.elapsed()).as_secs());
            let help = "The time since the claim of the oldest unresolved record";
            registry.register("oldest_open_record_age_seconds", help, ConstGauge::new(age));
        }
        if let Some(is_up) = values.is_store_up {
            let help = "Whether the latest pass over the store has succeeded";
            registry.register("store_up", help, ConstGauge::new(u64::from(is_up)));
        }

        let questions = Family::<_, Counter>::default();
        for ((_, label), count) in OUTCOMES.into_iter().zip(values.questions) {
            questions.get_or_create(&[("outcome", label)]).inc_by(count);
        }
        let help = "Status queries to the service, by their outcome";
        registry.register("questions", help, questions);

        let mut text = String::new();
        // Writing to a string can't fail.
        let _ = encode(&mut text, &registry);
        text
    }

    /// Records the result of a pass. `census` is `None` if the pass has failed.
    pub fn end_pass(&self, census: Option<Census>) {
        let mut values = self.values();
        values.is_store_up = Some(census.is_some());
        if let Some(census) = census {
            values.census = Some((census, clock::now()));
        }
    }

    pub(crate) fn count(&self, outcome: Outcome) {
        let mut values = self.values();
        for ((known, _), count) in OUTCOMES.iter().zip(&mut values.questions) {
            if *known == outcome {
                *count = count.saturating_add(1);
            }
        }
    }

    fn values(&self) -> MutexGuard<'_, Values> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl HealthSource for Metrics {
    /// `settle` gets no traffic, so a probe could only keep scrapes away.
    fn not_ready_reason(&self) -> Option<&'static str> {
        None
    }

    fn metrics(&self) -> BoxFuture<'_, Option<(&'static str, String)>> {
        Box::pin(async { Some((PROMETHEUS, self.text())) })
    }
}

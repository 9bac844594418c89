//! The Prometheus metrics, and the log of refusals.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use tokio::time::Instant;

use crate::refusal::{REASONS, Refusal};

/// The minimum interval between log lines for one reason.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

type Counters = Family<[(&'static str, &'static str); 1], Counter>;

pub struct Metrics {
    registry: Registry,
    pub connections: Gauge,
    pub streams: Gauge,
    pub redis_up: Gauge,
    pub redis_evicting: Gauge,
    pub redis_eviction_unknown: Gauge,
    pub redis_without_aof: Gauge,
    pub replied: Counter,
    pub failed: Counter,
    pub unanswered: Counter,
    pub unsent: Counter,
    pub duration: Histogram,
    refusals: Counters,
    logged_at: Mutex<HashMap<&'static str, Instant>>,
}

/// Counts in a gauge for as long as it lives.
pub struct Counted(Gauge);

impl Metrics {
    pub fn new() -> Self {
        let mut registry = Registry::with_prefix("idempotency_store");

        let mut gauge = |name, help| {
            let gauge = Gauge::default();
            registry.register(name, help, gauge.clone());
            gauge
        };
        let connections = gauge("connections", "Open connections");
        let streams = gauge("streams", "Open streams");
        let redis_up = gauge("redis_up", "Whether the store answered the latest probe");
        let redis_evicting = gauge(
            "redis_evicting",
            "Whether Redis evicts records when its memory is full",
        );
        let redis_eviction_unknown = gauge(
            "redis_eviction_unknown",
            "Whether Redis doesn't say if it evicts",
        );
        let redis_without_aof = gauge("redis_without_aof", "Whether Redis has no append-only file");

        let commands = Counters::default();
        let refusals = Counters::default();
        let duration = Histogram::new(exponential_buckets(0.000_25, 2.0, 14));
        registry.register(
            "commands",
            "Commands for Redis, by their outcome",
            commands.clone(),
        );
        registry.register(
            "command_duration_seconds",
            "From a command's arrival to its outcome",
            duration.clone(),
        );
        registry.register(
            "refusals",
            "Refused connections, streams, commands and replies",
            refusals.clone(),
        );

        for reason in REASONS {
            refusals.get_or_create_owned(&[("reason", reason)]);
        }
        let [replied, failed, unanswered, unsent] = ["reply", "error", "no_reply", "not_sent"]
            .map(|outcome| commands.get_or_create_owned(&[("outcome", outcome)]));

        Self {
            registry,
            connections,
            streams,
            redis_up,
            redis_evicting,
            redis_eviction_unknown,
            redis_without_aof,
            replied,
            failed,
            unanswered,
            unsent,
            duration,
            refusals,
            logged_at: Mutex::default(),
        }
    }

    /// Counts a refusal, and logs it from time to time.
    pub fn report_refusal<Code>(&self, Refusal { reason, text, .. }: &Refusal<Code>) {
        self.refusals.get_or_create(&[("reason", reason)]).inc();

        let mut logged_at = self
            .logged_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if logged_at
            .get(reason)
            .is_none_or(|time| time.elapsed() >= LOG_INTERVAL)
        {
            logged_at.insert(reason, Instant::now());
            log::warn!("{reason}: {text}");
        }
    }

    /// All metrics in the format of OpenMetrics.
    pub fn text(&self) -> String {
        let mut text = String::new();
        // Writing to a string can't fail.
        let _ = encode(&mut text, &self.registry);
        text
    }
}

impl Counted {
    /// Increments the gauge until the result is dropped, or returns `None` if it has reached
    /// `limit`. The check and the increment don't race, because only the server's thread counts.
    pub fn increment_below(gauge: &Gauge, limit: usize) -> Option<Self> {
        let count = usize::try_from(gauge.get()).ok()?;
        if count >= limit {
            return None;
        }

        gauge.inc();
        Some(Self(gauge.clone()))
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.dec();
    }
}

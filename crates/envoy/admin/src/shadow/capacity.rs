//! Projects the observed traffic over the records' TTL, and compares it with the limits.

use idempotency::metrics::{Counter, Gauge};
use idempotency::quota::demand::{COUNTED_LIFE, MIN_RECORD_BYTES};
use serde::Serialize;

use super::metrics::Metrics;

/// A shorter run may be a burst, so the verdict spreads its requests over this time.
const MIN_SECONDS: f64 = 600.0;
/// The verdict doesn't extrapolate from fewer requests, such as those of `verify`.
const MIN_REQUESTS: f64 = 100.0;

/// What the store will hold if the observed traffic goes on.
#[derive(Serialize)]
pub struct Capacity {
    pub keys_per_second: f64,
    pub records: Projection,
    /// Before compression.
    pub response_bytes: Projection,
    /// The responses, and the least that a store needs for each record.
    pub store_bytes: Projection,
    /// `None` unless other proxies of this check seem to use the same store.
    pub shared_store: Option<SharedStore>,
    /// The part of the projection that the verdict relies on. It is below 1 for a short run.
    #[serde(skip)]
    weight: f64,
}

/// What all proxies of one store need together.
#[derive(Serialize)]
pub struct SharedStore {
    pub proxies: usize,
    pub store_bytes: Projection,
    /// The part of `store_bytes` that the verdict relies on.
    #[serde(skip)]
    judged: Projection,
}

#[derive(Serialize)]
pub struct Projection {
    pub projected: u64,
    /// `None` if there is no limit, or the filter can't see it.
    pub limit: Option<u64>,
}

impl Capacity {
    /// Returns `None` if the filter has measured nothing: it knows neither a quota nor its store's
    /// size, or has only just started.
    pub(super) fn project(metrics: &Metrics) -> Option<Self> {
        let count = |counter: Counter| Some(metrics.get(counter.name())? as f64);
        let positive = |gauge: Gauge| metrics.get(gauge.name()).filter(|value| *value > 0);
        let quota = |gauge: Gauge| Some((positive(gauge)? as f64 / COUNTED_LIFE) as u64);

        let seconds = count(Counter::ObservedSeconds)?;
        let record_seconds = count(Counter::RecordSeconds)?;
        let requests = count(Counter::ShadowExecuted)? + count(Counter::Executed)?;
        let has_remote_store = [
            Gauge::RecordsLimit,
            Gauge::ResponseBytesLimit,
            Gauge::StoreBytes,
        ]
        .into_iter()
        .any(|gauge| positive(gauge).is_some());
        if !has_remote_store || [seconds, record_seconds, requests].contains(&0.0) {
            return None;
        }

        let records = record_seconds / seconds;
        let response_bytes = count(Counter::ResponseByteSeconds)? / seconds;
        let store_bytes = response_bytes + records * MIN_RECORD_BYTES as f64;

        // Spread over a whole TTL, the requests amount to just the records that they have made.
        let mean_ttl_seconds = record_seconds / requests;
        let judged_seconds = if requests < MIN_REQUESTS {
            mean_ttl_seconds
        } else {
            mean_ttl_seconds.min(MIN_SECONDS)
        };

        Some(Self {
            keys_per_second: requests / seconds,
            records: Projection::new(records, quota(Gauge::RecordsLimit)),
            response_bytes: Projection::new(response_bytes, quota(Gauge::ResponseBytesLimit)),
            store_bytes: Projection::new(store_bytes, positive(Gauge::StoreBytesLimit)),
            shared_store: None,
            weight: (seconds / judged_seconds).min(1.0),
        })
    }

    /// Adds up the proxies that use this one's store. No metric names the store, so all that report
    /// the same size are taken to share it.
    pub(super) fn with_shared_store(mut self, all: &[Self]) -> Self {
        let limit = self.store_bytes.limit;
        let sharing: Vec<&Self> = all
            .iter()
            .filter(|other| limit.is_some() && other.store_bytes.limit == limit)
            .collect();

        let (mut projected, mut judged) = (0.0, 0.0);
        for proxy in &sharing {
            projected += proxy.store_bytes.projected as f64;
            judged += proxy.store_bytes.projected as f64 * proxy.weight;
        }

        self.shared_store = (sharing.len() > 1).then(|| SharedStore {
            proxies: sharing.len(),
            store_bytes: Projection::new(projected, limit),
            judged: Projection::new(judged, limit),
        });
        self
    }

    /// The projected fill of the tightest limit.
    pub fn percent(&self) -> u64 {
        let shared = self.shared_store.as_ref();
        let shared_percent = shared.map_or(0, |shared| shared.store_bytes.percent());

        self.own_percent().max(shared_percent)
    }

    /// Whether a limit is exceeded, and not just by a short burst.
    pub fn is_exceeded(&self) -> bool {
        let shared = self.shared_store.as_ref();

        self.own_percent() as f64 * self.weight > 100.0
            || shared.is_some_and(|shared| shared.judged.percent() > 100)
    }

    fn own_percent(&self) -> u64 {
        let percents =
            [&self.records, &self.response_bytes, &self.store_bytes].map(Projection::percent);
        percents.into_iter().max().unwrap_or_default()
    }
}

impl Projection {
    const fn new(projected: f64, limit: Option<u64>) -> Self {
        Self {
            projected: projected.round() as u64,
            limit,
        }
    }

    fn percent(&self) -> u64 {
        match self.limit {
            Some(limit) => self.projected.saturating_mul(100) / limit.max(1),
            None => 0,
        }
    }
}

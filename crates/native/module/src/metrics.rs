//! The filter's metrics in Envoy: defined with the configuration, counted by id.

use std::ptr;
use std::sync::Arc;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use idempotency::metrics::{Gauge, Ids, MetricKind};

use crate::abi::{self, Buffer, Change, Config, Define};

/// The gauge `outbox` of this process. Envoy's ends with the last configuration, but the unsent
/// writes that this one has spilled (left in shared data) wait for the next.
static OUTBOX: LazyLock<Arc<AtomicI64>> = LazyLock::new(Arc::default);

/// The metric ids of one configuration.
#[derive(Debug, Clone)]
pub struct Metrics {
    config: Config,
    pub ids: Ids<Metric>,
    pub panics: Option<Metric>,
    decrement: Change,
    set: Change,
    outbox: Arc<AtomicI64>,
}

/// An id, and the function that changes its metric.
#[derive(Debug, Clone, Copy)]
pub struct Metric {
    id: usize,
    change: Change,
}

impl Metrics {
    /// Defines all metrics while the configuration loads. Returns `None` before Envoy 1.39.
    pub fn define(config: Config, settings: &idempotency::config::Config) -> Option<Self> {
        // SAFETY: the five functions that are named below have this signature.
        let look_up =
            |name| unsafe { abi::look_up::<Change>(&format!("http_filter_config_{name}")) };
        let count = look_up("increment_counter")?;
        let increment = look_up("increment_gauge")?;
        let record = look_up("record_histogram_value")?;
        let decrement = look_up("decrement_gauge")?;
        let set = look_up("set_gauge")?;

        let define = |kind, name: &str| {
            let (define, change): (Define, _) = match kind {
                MetricKind::Counter => (abi::http_filter_config_define_counter, count),
                MetricKind::Gauge => (abi::http_filter_config_define_gauge, increment),
                MetricKind::Histogram => (abi::http_filter_config_define_histogram, record),
            };
            let mut id = 0;
            // SAFETY: `id` is writable, and there are no labels.
            let status =
                unsafe { define(config, Buffer::from_bytes(name), ptr::null(), 0, &mut id) };
            (status == 0).then_some(Metric { id, change })
        };
        let panics = define(MetricKind::Counter, "idempotency.panics");
        // Each live configuration holds a clone of `OUTBOX`, and this one has none yet.
        let is_only_configuration = Arc::strong_count(&OUTBOX) == 1;
        let ids = Ids::define(settings, define);
        let metrics = Self {
            config,
            ids,
            panics,
            decrement,
            set,
            outbox: Arc::clone(&OUTBOX),
        };

        // Envoy's gauge is new, so it lacks the writes that earlier configurations have spilled.
        if is_only_configuration && let Ok(spilled @ 1..) = u64::try_from(OUTBOX.load(Relaxed)) {
            metrics.set_gauge(Gauge::Outbox, spilled);
        }

        Some(metrics)
    }

    /// Calls a metric's function with `by`: that adds to a counter or a gauge, or records a
    /// histogram's value. Does nothing for a metric that Envoy refused to define.
    pub fn add_or_record(&self, metric: Option<Metric>, by: u64) {
        if let Some(Metric { id, change }) = metric {
            // SAFETY: the configuration outlives its workers, and there are no labels.
            unsafe { change(self.config, id, ptr::null(), 0, by) };
        }
    }

    pub fn set_gauge(&self, gauge: Gauge, value: u64) {
        if let Some(Metric { id, .. }) = self.ids.gauge(gauge) {
            let change = self.set;
            self.add_or_record(Some(Metric { id, change }), value);
        }
    }

    /// Raises or lowers a gauge. The gauge `outbox` is also tracked for the whole process.
    pub fn shift(&self, gauge: Gauge, by: i64) {
        if by == 0 {
            return;
        }
        let Some(mut metric) = self.ids.gauge(gauge) else {
            return;
        };

        if gauge == Gauge::Outbox {
            self.outbox.fetch_add(by, Relaxed);
        }

        if by < 0 {
            metric.change = self.decrement;
        }
        self.add_or_record(Some(metric), by.unsigned_abs());
    }
}

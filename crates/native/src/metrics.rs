//! The filter's metrics in Envoy: defined with the configuration, counted by id.

use std::ptr;
use std::sync::Arc;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use idempotency::metrics::{Gauge, Ids, Kind};

use crate::abi::{self, Buffer, Change, Config, Define};

/// The gauge `outbox` of this process. Envoy's ends with the last configuration, but the writes that it has spilled wait for the next.
static OUTBOX: LazyLock<Arc<AtomicI64>> = LazyLock::new(Arc::default);

/// The metric ids of one configuration.
#[derive(Debug, Clone)]
pub struct Metrics {
    config: Config,
    pub ids: Ids<Metric>,
    pub panics: Option<Metric>,
    decrement: Change,
    outbox: Arc<AtomicI64>,
}

/// An id, and the function that adds to it.
type Metric = (usize, Change);

impl Metrics {
    /// Defines all metrics while the configuration loads. Returns `None` before Envoy 1.39.
    pub fn define(config: Config, settings: &idempotency::config::Config) -> Option<Self> {
        // SAFETY: the five functions that are named below have this signature.
        let look_up =
            |name| unsafe { abi::look_up::<Change>(&format!("http_filter_config_{name}")) };
        let (count, increment) = (look_up("increment_counter")?, look_up("increment_gauge")?);
        let (record, decrement) = (
            look_up("record_histogram_value")?,
            look_up("decrement_gauge")?,
        );
        let define = |kind, name: &str| {
            let (define, add): (Define, _) = match kind {
                Kind::Counter => (abi::http_filter_config_define_counter, count),
                Kind::Gauge => (abi::http_filter_config_define_gauge, increment),
                Kind::Histogram => (abi::http_filter_config_define_histogram, record),
            };
            let mut id = 0;
            // SAFETY: `id` is writable, and there are no labels.
            let status = unsafe { define(config, Buffer::of(name), ptr::null(), 0, &mut id) };
            (status == 0).then_some((id, add))
        };
        let panics = define(Kind::Counter, "idempotency.panics");
        let is_only_one = Arc::strong_count(&OUTBOX) == 1;
        let (ids, outbox) = (Ids::define(settings, define), Arc::clone(&OUTBOX));
        let metrics = Self {
            config,
            ids,
            panics,
            decrement,
            outbox,
        };
        if let (true, Ok(left @ 1..)) = (is_only_one, u64::try_from(OUTBOX.load(Relaxed))) {
            let id = metrics.ids.gauge(Gauge::Outbox).map(|(id, _)| id);
            metrics.change(id.zip(look_up("set_gauge")), left);
        }
        Some(metrics)
    }

    pub fn change(&self, metric: Option<Metric>, by: u64) {
        if let Some((id, change)) = metric {
            // SAFETY: the configuration outlives its workers, and there are no labels.
            unsafe { change(self.config, id, ptr::null(), 0, by) };
        }
    }

    pub fn shift(&self, gauge: Gauge, by: i64) {
        let Some((id, increment)) = self.ids.gauge(gauge).filter(|_| by != 0) else {
            return;
        };
        if gauge == Gauge::Outbox {
            self.outbox.fetch_add(by, Relaxed);
        }
        self.change(
            Some((id, if by < 0 { self.decrement } else { increment })),
            by.unsigned_abs(),
        );
    }
}

//! The filter's metrics in Envoy: defined with the configuration, counted by id.

use std::ptr;

use idempotency::metrics::{Counter, Gauge, Histogram};

use crate::abi::{self, Buffer, Change, Config, Define};

/// The metric ids of one configuration. Metric errors never fail a request.
#[derive(Debug, Clone)]
pub struct Metrics {
    config: Config,
    counters: Vec<Metric>,
    by_rule: Vec<Metric>,
    gauges: Vec<Metric>,
    histograms: Vec<Metric>,
    panics: Metric,
    decrement: Change,
}

/// An id, and the function that adds to it.
type Metric = Option<(usize, Change)>;

impl Metrics {
    /// Defines all metrics while the configuration loads. Returns `None` before Envoy 1.39.
    pub fn define(config: Config, by_rule: &[String]) -> Option<Self> {
        // SAFETY: the four functions that are named below have this signature.
        let look_up = |name| unsafe { abi::look_up::<Change>(&format!("http_filter_config_{name}")) };
        let kind = |define: Define, add: Change| {
            move |name: &str| {
                let (name, mut id) = (format!("idempotency.{name}"), 0);
                // SAFETY: `id` is writable, and there are no labels.
                let status = unsafe { define(config, Buffer::of(&name), ptr::null(), 0, &mut id) };
                (status == 0).then_some((id, add))
            }
        };
        let counter = kind(abi::http_filter_config_define_counter, look_up("increment_counter")?);
        let gauge = kind(abi::http_filter_config_define_gauge, look_up("increment_gauge")?);
        let histogram = kind(abi::http_filter_config_define_histogram, look_up("record_histogram_value")?);
        Some(Self {
            config,
            counters: Counter::ALL.iter().map(|each| counter(each.name())).collect(),
            by_rule: by_rule.iter().map(|name| counter(name)).collect(),
            gauges: Gauge::ALL.iter().map(|each| gauge(each.name())).collect(),
            histograms: Histogram::ALL.iter().map(|each| histogram(each.name())).collect(),
            panics: counter("panics"),
            decrement: look_up("decrement_gauge")?,
        })
    }

    fn change(&self, metric: Metric, by: u64) {
        if let Some((id, change)) = metric {
            // SAFETY: the configuration outlives its workers, and there are no labels.
            unsafe { change(self.config, id, ptr::null(), 0, by) };
        }
    }

    pub fn count(&self, counter: Counter, many: u64) {
        self.change(self.counters.get(counter.index()).copied().flatten(), many);
    }

    pub fn count_by_rule(&self, index: usize) {
        self.change(self.by_rule.get(index).copied().flatten(), 1);
    }

    pub fn count_panics(&self, many: u64) {
        self.change(self.panics, many);
    }

    pub fn shift(&self, gauge: Gauge, by: i64) {
        let Some(&Some((id, increment))) = self.gauges.get(gauge.index()).filter(|_| by != 0) else { return };
        self.change(Some((id, if by < 0 { self.decrement } else { increment })), by.unsigned_abs());
    }

    /// Records a sample, on one of Envoy's threads.
    pub fn record(&self, histogram: Histogram, value: u64) {
        self.change(self.histograms.get(histogram.index()).copied().flatten(), value);
    }
}

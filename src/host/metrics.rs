//! The filter's metrics in Envoy: defined once per root, counted by id.

use proxy_wasm::hostcalls::{define_metric, increment_metric, record_metric};
use proxy_wasm::types::MetricType;

use crate::metrics::{Counter, Gauge, Histogram};

/// The metric ids of one root. Metric errors never fail a request.
#[derive(Debug)]
pub struct Metrics {
    counters: Vec<Option<u32>>,
    by_rule: Vec<Option<u32>>,
    gauges: Vec<Option<u32>>,
    histograms: Vec<Option<u32>>,
}

impl Metrics {
    pub fn define(by_rule: &[String]) -> Self {
        let define = |kind, name: &str| define_metric(kind, &format!("idempotency.{name}")).ok();
        Self {
            counters: Counter::ALL.iter().map(|each| define(MetricType::Counter, each.name())).collect(),
            by_rule: by_rule.iter().map(|name| define(MetricType::Counter, name)).collect(),
            gauges: Gauge::ALL.iter().map(|each| define(MetricType::Gauge, each.name())).collect(),
            histograms: Histogram::ALL
                .iter()
                .map(|each| define(MetricType::Histogram, each.name()))
                .collect(),
        }
    }

    pub fn count(&self, counter: Counter, many: u64) {
        add(&self.counters, counter.index(), i64::try_from(many).unwrap_or(i64::MAX));
    }

    pub fn count_by_rule(&self, index: usize) {
        add(&self.by_rule, index, 1);
    }

    pub fn shift(&self, gauge: Gauge, by: i64) {
        add(&self.gauges, gauge.index(), by);
    }

    pub fn record(&self, histogram: Histogram, value: u64) {
        if let Some(Some(id)) = self.histograms.get(histogram.index()) {
            let _ = record_metric(*id, value);
        }
    }
}

fn add(ids: &[Option<u32>], index: usize, by: i64) {
    if let Some(Some(id)) = ids.get(index)
        && by != 0
    {
        let _ = increment_metric(*id, by);
    }
}

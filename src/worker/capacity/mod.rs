//! Reports in metrics and in the log how close the quotas, the store and the worker's memory are to
//! their limits, so that an alert comes before the first refusal.

mod peaks;
mod recent_peak;

use std::time::Duration;

use self::peaks::Fills;
use self::recent_peak::RecentPeak;
use super::Worker;
use super::host::Host;
use crate::clock::Timestamp;
use crate::metrics::{Counter, Gauge};
use crate::quota::fill::Fill;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The shipped alerts have the same threshold.
const WARNING_PERCENT: u64 = 80;
const STORE_RUNBOOK: &str = "docs/runbooks/store-full.md";
const MEMORY_RUNBOOK: &str = "docs/runbooks/slow-service.md#idempotencyexecutionmemoryfilling";

#[derive(Default)]
pub struct CapacityReport {
    due_at: Timestamp,
    /// What this worker has last written into the gauges.
    shown: Fills,
    detached_peak: RecentPeak,
}

impl<H: Host> Worker<H> {
    /// Updates the metrics `capacity.*`, if that is due.
    pub(super) fn report_capacity(&mut self, now: Timestamp) {
        let detached_peak = self
            .capacity
            .detached_peak
            .note(self.env.detached_fill(), now);
        if now < self.capacity.due_at {
            return;
        }
        self.capacity.due_at = now.after(REPORT_INTERVAL);

        let mut own = self.measure_fills(now);
        self.warn_of_high_fills(&own, now);
        own.detached = detached_peak;

        // The gauges belong to the whole process, so a filter with nothing to report leaves them to
        // the others.
        if own == Fills::default() && self.capacity.shown == own {
            return;
        }

        let merged = peaks::merge(&self.services.host.shared_data(), own, now);
        self.set_capacity_gauges(merged.fullest);

        let records = &mut self.env.records;
        let host = &mut self.services.host;
        host.count(
            Counter::RecordSeconds,
            records.record_demand.take_unit_seconds(),
        );
        host.count(
            Counter::ResponseByteSeconds,
            records.byte_demand.take_unit_seconds(),
        );
        host.count(Counter::ObservedSeconds, merged.elapsed_seconds);
    }

    /// Keeps a removed filter from holding an alert. The remaining workers set the gauges again.
    pub(super) fn clear_capacity_gauges(&mut self) {
        self.set_capacity_gauges(Fills::default());
    }

    /// Counts the writes that a full Redis or database has refused. Their exchanges only learn that
    /// the store was unavailable.
    pub(super) fn count_out_of_memory(&mut self) {
        let Some(link) = &mut self.link else { return };
        let config = &self.env.config;
        let refused = link.take_out_of_memory();

        // A Redis that has no room for a response may go on accepting the much smaller claims.
        if refused.writes > 0 && config.enforced_rules().next().is_some() {
            self.services.host.count(Counter::StoreFull, refused.writes);
        }

        for name in refused.claims {
            if !config.enforced_rules().any(|rule| *rule.name == name) {
                continue;
            }

            self.services.host.count(Counter::StoreFull, 1);
            if config.counts_by_rule
                && let Some(rule) = config.rules.iter().position(|rule| *rule.name == name)
                && let Some(index) = Counter::StoreFull.index_by_rule(rule)
            {
                self.services.host.count_by_rule(index);
            }
        }
    }

    fn measure_fills(&self, now: Timestamp) -> Fills {
        let quotas = self.env.quota_fills(now);
        let mut fills = Fills {
            records: quotas.records,
            response_bytes: quotas.bytes,
            label_bytes: quotas.labels,
            detached: self.env.detached_fill(),
            ..Fills::default()
        };

        if let Some(link) = &self.link {
            fills.store = link.store_fill();
        }
        fills
    }

    fn warn_of_high_fills(&mut self, fills: &Fills, now: Timestamp) {
        let limits: [(Fill, &str, &str); 5] = [
            (fills.records, "the quota for records", STORE_RUNBOOK),
            (
                fills.response_bytes,
                "the quota for responses",
                STORE_RUNBOOK,
            ),
            (
                fills.label_bytes,
                "the quota for the labels of open records",
                STORE_RUNBOOK,
            ),
            (fills.store, "the store", STORE_RUNBOOK),
            (
                fills.detached,
                "this worker's memory for detached executions",
                MEMORY_RUNBOOK,
            ),
        ];

        for (fill, name, runbook) in limits {
            let percent = fill.percent();
            if percent >= WARNING_PERCENT {
                let text = format!(
                    "{name} is {percent} % full. At 100 %, new requests or their retries are refused, so raise its limit: {runbook}"
                );
                self.services.warn(name, &text, now);
            }
        }
    }

    fn set_capacity_gauges(&mut self, fills: Fills) {
        let shown = std::mem::replace(&mut self.capacity.shown, fills);

        for ((gauge, value), (_, shown)) in gauges(&fills).into_iter().zip(gauges(&shown)) {
            if value > 0 || shown > 0 {
                self.services.host.set_gauge(gauge, value);
            }
        }
    }
}

fn gauges(fills: &Fills) -> [(Gauge, u64); 9] {
    [
        (Gauge::RecordsLimit, fills.records.limit),
        (Gauge::Records, fills.records.used),
        (Gauge::ResponseBytesLimit, fills.response_bytes.limit),
        (Gauge::ResponseBytes, fills.response_bytes.used),
        (Gauge::LabelBytesLimit, fills.label_bytes.limit),
        (Gauge::LabelBytes, fills.label_bytes.used),
        (Gauge::StoreBytesLimit, fills.store.limit),
        (Gauge::StoreBytes, fills.store.used),
        (Gauge::DetachedPercent, fills.detached.percent()),
    ]
}

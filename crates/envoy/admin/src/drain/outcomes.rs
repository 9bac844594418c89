//! Reads from the filter's counters which payments have ended badly during a drain.

use idempotency::metrics::Counter;

use super::dump::Dump;
use crate::stats::Stats;

const FAILED: &str = "retained.";
const RELEASED: &str = "released.";
const DROPPED: &str = "outbox_dropped";
/// A gauge that each module has. Its name shows what the names of the counters begin with.
const KNOWN_GAUGE: &str = "in_flight";

pub struct Outcomes {
    /// Their retries are refused until someone resolves them.
    pub failed_records: u64,
    /// Their retries run.
    pub released_claims: u64,
    /// The filter has given up on the store for these.
    pub dropped_writes: u64,
}

impl Outcomes {
    pub(super) fn between(before: &Stats, after: &Stats) -> Self {
        let rise = |counters: &str| {
            let part = format!(".idempotency.{counters}");
            let sum = |stats: &Stats| stats.sum_where(|name| name.contains(&part));
            sum(after).saturating_sub(sum(before))
        };

        Self {
            failed_records: rise(FAILED),
            released_claims: rise(RELEASED),
            dropped_writes: rise(DROPPED),
        }
    }
}

/// One of these counters that a `stats_matcher` may hide. Its absence doesn't tell, because
/// Envoy may run a module of another version.
pub fn hidden_counter(dump: &Dump, stats: &Stats) -> Option<String> {
    let kept = dump.kept_stats()?;
    let prefixes = stats
        .names()
        .filter_map(|name| name.strip_suffix(KNOWN_GAUGE));

    for prefix in prefixes {
        for counter in Counter::ALL.iter().map(|counter| counter.name()) {
            let name = format!("{prefix}{counter}");
            let is_needed = [FAILED, RELEASED, DROPPED]
                .iter()
                .any(|start| counter.starts_with(start));

            if is_needed && stats.get(&name).is_none() && kept.contains(&name) != Some(true) {
                return Some(name);
            }
        }
    }

    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcomes_count_only_increases_and_ignore_per_rule_counters() {
        let before = Stats::parse("wasmcustom.idempotency.retained.status: 5");
        let after = Stats::parse(
            "wasmcustom.idempotency.retained.status: 6\n\
             dynamicmodulescustom.idempotency.retained.reset: 2\n\
             wasmcustom.idempotency.by_rule.retained.payments: 6\n\
             wasmcustom.idempotency.outbox_queued: 9\n\
             wasmcustom.idempotency.outbox_dropped: 4",
        );

        let outcomes = Outcomes::between(&before, &after);

        assert_eq!((outcomes.failed_records, outcomes.dropped_writes), (3, 4));
    }
}

//! Finds the filter's counters in the metrics of any set-up, in the format of Prometheus or of
//! Envoy's `/stats`.

use std::collections::{BTreeMap, BTreeSet};

use super::counters::{CLAIMED, CRASHES_OF_NATIVE};
use crate::prometheus;

/// What stands before a counter's own name, by the kind of module and the version of Envoy.
const PREFIXES: [&str; 3] = [
    "idempotency_",
    "wasmcustom_idempotency_",
    "dynamicmodulescustom_idempotency_",
];

/// OpenMetrics adds a series with this suffix to a counter. Its value is a time.
const CREATED: &str = "_created";
const UPTIME: &str = "server_uptime";

#[derive(Default)]
pub struct Metrics {
    /// By their names without a prefix, and with `_` for each `.`.
    of_filter: BTreeMap<String, u64>,
    /// Envoy's counters of crashed VMs, whose names contain that of their plugin.
    vm_reloads: BTreeMap<String, u64>,
    pub(super) uptime_seconds: Option<u64>,
}

impl Metrics {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let samples = prometheus::samples(text);
        let mut metrics = Self::default();
        let mut names_of_evidence = BTreeSet::new();

        for sample in &samples {
            let name = flat(sample.name);
            let name = name.strip_prefix("envoy_").unwrap_or(&name);
            let name = name.strip_suffix("_total").unwrap_or(name);
            if name.ends_with(CREATED) {
                continue;
            }

            if let Some(own) = PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix)) {
                // In a sum, one proxy's evidence would hide that another has none.
                if own == flat(CLAIMED) && !names_of_evidence.insert(name.to_owned()) {
                    return Err(
                        "these are the metrics of several proxies. Check each proxy separately"
                            .to_owned(),
                    );
                }
                add(&mut metrics.of_filter, own, sample.value);
            } else if is_vm_reload(name) {
                add(&mut metrics.vm_reloads, name, sample.value);
            } else if name == UPTIME {
                metrics.uptime_seconds = Some(sample.value);
            }
        }

        if samples.is_empty() {
            return Err(
                "found no metrics in text format. Envoy's admin interface serves them at /stats/prometheus. \
                 `idempotency run` serves them at /metrics on its --admin-listen address"
                    .to_owned(),
            );
        }
        if metrics.of_filter.is_empty() {
            return Err("these metrics include none of the filter's counters. Check that this is the right \
                proxy, that the proxy has loaded the module, and that no stats_matcher hides the counters".to_owned());
        }
        Ok(metrics)
    }

    pub fn get(&self, name: &str) -> Option<u64> {
        self.of_filter.get(&flat(name)).copied()
    }

    /// The counters of the filter's crashes. If no plugin has the usual name, any may be the
    /// filter.
    pub fn crashes(&self) -> Vec<(&str, u64)> {
        let panics = self.get(CRASHES_OF_NATIVE);
        let is_ours = |name: &String| name.contains("idempotency");
        let knows_ours = panics.is_some() || self.vm_reloads.keys().any(is_ours);

        self.vm_reloads
            .iter()
            .filter(|(name, _)| is_ours(name) || !knows_ours)
            .map(|(name, value)| (name.as_str(), *value))
            .chain(panics.map(|value| (CRASHES_OF_NATIVE, value)))
            .collect()
    }
}

pub(super) fn is_vm_reload(flat_name: &str) -> bool {
    flat_name.starts_with("wasm_") && flat_name.contains("_vm_reload_")
}

/// Spells a name as Prometheus does.
pub(super) fn flat(name: &str) -> String {
    name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_")
}

fn add(counters: &mut BTreeMap<String, u64>, name: &str, value: u64) {
    let sum = counters.entry(name.to_owned()).or_default();
    *sum = sum.saturating_add(value);
}

//! The latencies and the memory of one part of a run.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::load::{Shot, percentile};

/// The service answers at once, so a higher median means that payments arrive faster than they end.
const MAX_MEDIAN_MILLIS: f64 = 1_000.0;

pub struct Phase {
    /// Sorted by latency.
    shots: Vec<Shot>,
    /// The memory of each process at the end of the phase.
    pub resident_bytes: BTreeMap<&'static str, u64>,
}

impl Phase {
    pub fn new(mut shots: Vec<Shot>, resident_bytes: BTreeMap<&'static str, u64>) -> Self {
        shots.sort_by_key(|shot| shot.took);
        Self {
            shots,
            resident_bytes,
        }
    }

    pub fn has_kept_up(&self) -> bool {
        percentile_millis(&self.shots, 50) <= MAX_MEDIAN_MILLIS
    }

    pub fn to_json(&self) -> Value {
        json!({
            "payments": self.shots.len(),
            "p50_ms": percentile_millis(&self.shots, 50),
            "p99_ms": percentile_millis(&self.shots, 99),
            "max_ms": self.shots.last().map(|shot| shot.took.as_millis()),
            "resident_bytes": self.resident_bytes,
        })
    }
}

/// The p99 latency of all payments in these phases.
pub fn p99_millis(phases: &[&Phase]) -> f64 {
    let mut shots = Vec::new();
    for phase in phases {
        shots.extend_from_slice(&phase.shots);
    }
    shots.sort_by_key(|shot| shot.took);
    percentile_millis(&shots, 99)
}

fn percentile_millis(shots: &[Shot], percent: usize) -> f64 {
    (percentile(shots, percent) / 100.0).round() / 10.0
}

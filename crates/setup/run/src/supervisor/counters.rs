//! Reads from Envoy's statistics what it has made of a file.

use envoy_admin::{Admin, Stats};

const PATTERN: &str =
    r"\.(update_(success|rejected|failure)|config_reload|warming_clusters|listener_stopped)$";

pub struct Counters(Stats);

/// How often Envoy has read one file, by result.
#[derive(Clone, Copy)]
pub struct Loads {
    pub accepted: u64,
    pub rejected: u64,
    /// Only a filter has this count. It rises once every worker has the filter.
    pub in_workers: u64,
}

impl Counters {
    pub fn read(admin: &Admin) -> Option<Self> {
        admin.stats(PATTERN).map(Self)
    }

    /// `prefix` is what stands before a counter's own name, with the final dot.
    pub fn loads(&self, prefix: &str) -> Loads {
        let count = |name| self.0.sum(&format!("{prefix}{name}"));

        Loads {
            accepted: count("update_success"),
            rejected: count("update_rejected") + count("update_failure"),
            in_workers: count("config_reload"),
        }
    }

    /// Such a cluster still waits for its hosts or their first health check, and no route finds it.
    pub fn has_warming_cluster(&self) -> bool {
        self.0.sum("cluster_manager.warming_clusters") > 0
    }

    /// Whether a drain has closed a listener, whoever has begun that drain.
    pub fn is_draining(&self) -> bool {
        self.0.sum("listener_manager.listener_stopped") > 0
    }
}

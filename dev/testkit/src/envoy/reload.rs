//! Pushes listeners to a running Envoy, and waits until every worker has them.

use std::time::Duration;

use serde_json::{Value, json};

use super::{Envoy, ListenerSpec};
use crate::client::ClientError;
use crate::wait::{PATIENCE, poll_until};

impl Envoy {
    /// Pushes the main listener with another plugin configuration. Once this returns, new
    /// connections get it on every worker; old ones keep the old one until the drain time is over.
    /// `Err`: Envoy refused it, and why.
    pub async fn reload_listener(&mut self, plugin: Value) -> Result<(), String> {
        self.reload(|main| main.filter_mut().plugin = plugin).await
    }

    /// Updates the main listener. A rejected change is rolled back.
    pub async fn reload(&mut self, change: impl FnOnce(&mut ListenerSpec)) -> Result<(), String> {
        let old = self.options.main.clone();
        change(&mut self.options.main);
        let pushed = self.push(1).await;
        if pushed.is_err() {
            self.options.main = old;
        }
        pushed
    }

    /// Replaces the Redis link's listeners with equivalent ones. Returns their count.
    pub async fn replace_link(&mut self) -> usize {
        let prefix = json!(format!("push_{}", self.pushes));
        let of_link = |listener: &&mut Value| {
            listener["name"]
                .as_str()
                .is_some_and(|name| name.starts_with("redis"))
        };
        let replaced = self.options.extra_listeners.iter_mut().filter(of_link);
        let replaced = replaced
            .map(|listener| listener["stat_prefix"] = prefix.clone())
            .count();
        self.push(replaced).await.expect("accepted listeners");
        replaced
    }

    /// Pushes all listeners, expecting `changed` updates.
    async fn push(&mut self, changed: usize) -> Result<(), String> {
        assert!(
            self.options.shipped.is_none(),
            "static listeners can't be reloaded"
        );
        let stats = async |envoy: &Envoy| {
            envoy
                .try_listener_stats()
                .await
                .expect("the admin port of Envoy")
        };
        let before = stats(self).await;
        let log_before = self.log_text().len();
        self.write_listeners();
        let refused = poll_until(PATIENCE, "an answer to the pushed listeners", async || {
            stats(self)
                .await
                .settled_after(&before, changed * self.options.workers)
        })
        .await;
        if refused {
            Err(self.log_text().split_off(log_before))
        } else {
            Ok(())
        }
    }

    /// Waits until the replaced listeners have drained.
    pub async fn wait_drained(&self, deadline: Duration) {
        poll_until(deadline, "the old listeners drained", async || {
            let stats = self.stats("listener_manager.").await;
            let left = |name: &str| {
                stats
                    .get(&format!("listener_manager.{name}"))
                    .copied()
                    .unwrap_or(0)
            };
            (left("total_filter_chains_draining") + left("total_listeners_draining") == 0)
                .then_some(())
        })
        .await;
    }

    pub(super) async fn try_listener_stats(&self) -> Result<ListenerStats, ClientError> {
        let stats = self.try_stats_matching("^listener_manager\\.").await?;
        let stat = |name: &str| {
            stats
                .get(&format!("listener_manager.{name}"))
                .copied()
                .unwrap_or(0)
        };
        Ok(ListenerStats {
            accepted: stat("lds.update_success"),
            refused: stat("lds.update_rejected")
                + stat("lds.update_failure")
                + stat("listener_create_failure"),
            created: stat("listener_create_success"),
        })
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ListenerStats {
    accepted: u64,
    refused: u64,
    pub(super) created: u64,
}

impl ListenerStats {
    /// Returns whether the update was rejected, or `None` while it is pending. An accepted update
    /// completes once `on_workers` workers have the listener.
    pub(super) fn settled_after(&self, before: &ListenerStats, on_workers: usize) -> Option<bool> {
        if self.refused > before.refused {
            return Some(true);
        }
        let accepted = self.accepted > before.accepted;
        (accepted && self.created >= before.created + on_workers as u64).then_some(false)
    }
}

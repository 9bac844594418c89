//! Reads statistics from the admin port, and waits for them.

use std::collections::BTreeMap;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::{Envoy, MAIN};
use crate::client::{ClientError, H1, Request};
use crate::wait::{PATIENCE, poll_until};

impl Envoy {
    pub async fn admin_get(&self, path: &str) -> String {
        self.admin_call("GET", path).await
    }

    pub async fn admin_post(&self, path: &str) -> String {
        self.admin_call("POST", path).await
    }

    /// A counter or gauge; 0 if it does not exist.
    pub async fn stat(&self, name: &str) -> u64 {
        self.stats_matching(&format!("^{}$", escape(name)))
            .await
            .remove(name)
            .unwrap_or(0)
    }

    /// All counters and gauges whose names begin with `prefix`.
    pub async fn stats(&self, prefix: &str) -> BTreeMap<String, u64> {
        self.stats_matching(&format!("^{}", escape(prefix))).await
    }

    /// A counter or gauge of the filter.
    pub async fn metric(&self, name: &str) -> u64 {
        self.stat(&format!("wasmcustom.idempotency.{name}")).await
    }

    pub async fn wait_stat(&self, name: &str, at_least: u64, deadline: Duration) {
        poll_until(deadline, &format!("{name} >= {at_least}"), async || {
            (self.stat(name).await >= at_least).then_some(())
        })
        .await;
    }

    pub async fn wait_metric(&self, name: &str, at_least: u64, deadline: Duration) {
        self.wait_stat(
            &format!("wasmcustom.idempotency.{name}"),
            at_least,
            deadline,
        )
        .await;
    }

    /// Waits until no request is in flight and no write is pending.
    pub async fn settled(&self) {
        poll_until(PATIENCE, "gauges back at zero", async || {
            let mut sum = 0;
            for gauge in ["in_flight", "outbox", "detached_bytes"] {
                sum += self.metric(gauge).await;
            }
            (sum == 0).then_some(())
        })
        .await;
    }

    /// Waits until idle, then asserts that no store or internal error occurred.
    pub async fn assert_sound(&self) {
        self.settled().await;
        for name in [
            "unexpected_events",
            "host_errors",
            "stale_writes",
            "store_errors",
            "outbox_dropped",
        ] {
            assert_eq!(self.metric(name).await, 0, "{name}");
        }
    }

    /// How many workers have had a connection of the main listener.
    pub async fn workers_that_served(&self) -> usize {
        self.workers_that_served_at(MAIN).await
    }

    pub async fn workers_that_served_at(&self, listener: &str) -> usize {
        let stats = self.stats(&format!("listener.{listener}.worker_")).await;
        stats
            .iter()
            .filter(|(name, count)| name.ends_with(".downstream_cx_total") && **count > 0)
            .count()
    }

    async fn stats_matching(&self, regex: &str) -> BTreeMap<String, u64> {
        self.try_stats_matching(regex)
            .await
            .unwrap_or_else(|e| panic!("the admin port of Envoy: {e:?}"))
    }

    pub(super) async fn try_stats_matching(
        &self,
        regex: &str,
    ) -> Result<BTreeMap<String, u64>, ClientError> {
        let path = format!(
            "/stats?filter={}",
            utf8_percent_encode(regex, NON_ALPHANUMERIC)
        );
        let (_, text) = self.try_admin_call("GET", &path).await?;
        // Histograms and texts have no single number.
        let number = |line: &str| {
            let (name, value) = line.split_once(": ")?;
            Some((name.to_owned(), value.trim().parse().ok()?))
        };
        Ok(text.lines().filter_map(number).collect())
    }

    async fn admin_call(&self, method: &str, path: &str) -> String {
        let answer = self.try_admin_call(method, path).await;
        answer
            .unwrap_or_else(|e| panic!("{method} {path} at the admin port of Envoy: {e:?}"))
            .1
    }

    pub(super) async fn try_admin_call(
        &self,
        method: &str,
        path: &str,
    ) -> Result<(u16, String), ClientError> {
        let request = Request::new(method, path)
            .authority("admin")
            .without("x-account-id");
        let response = H1::connect(self.admin).await?.send(&request).await?;
        Ok((response.status, response.text()))
    }
}

fn escape(name: &str) -> String {
    name.chars()
        .flat_map(|c| {
            if c.is_alphanumeric() || c == '_' {
                vec![c]
            } else {
                vec!['\\', c]
            }
        })
        .collect()
}

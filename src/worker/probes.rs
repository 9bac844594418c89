//! Sends the probes of services that are down. The exchanges decide when, and learn the results.
//!
//! A probe goes straight to its cluster, so it passes no rate limit, authorization or access log.

use std::collections::BTreeMap;
use std::time::Duration;

use super::host::{CalloutId, Host};

const TIMEOUT: Duration = Duration::from_secs(5);
const USER_AGENT: &str = "envoy-idempotency-probe";

/// The probes of one worker, at most one for each cluster.
#[derive(Debug, Default)]
pub struct Probes {
    /// The authority for each cluster whose probe waits for a callback that may send it.
    queued: BTreeMap<Vec<u8>, String>,
    running: BTreeMap<CalloutId, Vec<u8>>,
}

impl Probes {
    /// Queues a probe for `dispatch`, unless the result of a running one will do.
    pub fn submit(&mut self, cluster: Vec<u8>, authority: String) {
        if self.running.values().all(|probed| *probed != cluster) {
            self.queued.insert(cluster, authority);
        }
    }

    /// Sends the queued probes. Returns the cluster of the first one that Envoy can't send.
    pub fn dispatch(&mut self, host: &mut impl Host) -> Option<Vec<u8>> {
        while let Some((cluster, authority)) = self.queued.pop_first() {
            let lines = [
                (":method", "OPTIONS"),
                (":path", "/"),
                (":authority", authority.as_str()),
                ("user-agent", USER_AGENT),
            ];

            match host.callout(&String::from_utf8_lossy(&cluster), &lines, &[], TIMEOUT) {
                Ok(callout) => self.running.insert(callout, cluster),
                Err(_) => return Some(cluster),
            };
        }

        None
    }

    pub fn is_running(&self, callout: CalloutId) -> bool {
        self.running.contains_key(&callout)
    }

    /// Removes a finished callout, and returns its cluster.
    pub fn take(&mut self, callout: CalloutId) -> Option<Vec<u8>> {
        self.running.remove(&callout)
    }
}

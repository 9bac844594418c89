//! Suspends the probes of a cluster if they keep breaking their connection, because they may be
//! what crashes its service.
//!
//! A suspicion outlives its outage. Otherwise the probes of two workers would take turns in killing
//! the service, and each would begin the other's next outage.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock::Timestamp;
use crate::response::outage::ProbeResult;

/// A probe that kills a service mostly breaks within this time, and then counts twice. A later
/// break is more often the listen queue of a crash loop, in which a payment would be blocked.
const PROMPT_BREAK: Duration = Duration::from_millis(250);
const SCORE_TO_SUSPEND: u32 = 4;
/// How long a suspicion lasts after the latest broken probe.
const MEMORY: Duration = Duration::from_mins(1);

/// The broken probes of each cluster since its latest answer to one.
#[derive(Debug, Default)]
pub(super) struct BrokenProbes {
    by_cluster: BTreeMap<Vec<u8>, Suspicion>,
}

#[derive(Debug)]
struct Suspicion {
    score: u32,
    expires: Timestamp,
}

impl BrokenProbes {
    /// Notes the result of a probe that was sent at `sent`.
    pub fn note(&mut self, cluster: &[u8], result: ProbeResult, sent: Timestamp, now: Timestamp) {
        match result {
            ProbeResult::Answered => self.forget(cluster),
            ProbeResult::Broken if now.since(sent) <= PROMPT_BREAK => self.add(cluster, 2, now),
            ProbeResult::Broken => self.add(cluster, 1, now),
            // A service that a probe has killed refuses the next one.
            ProbeResult::Failed | ProbeResult::NotSent => {}
        }
    }

    pub fn forget(&mut self, cluster: &[u8]) {
        self.by_cluster.remove(cluster);
    }

    /// Whether payments must go in place of the cluster's probes.
    pub fn is_suspended(&self, cluster: &[u8], now: Timestamp) -> bool {
        self.by_cluster
            .get(cluster)
            .is_some_and(|suspicion| suspicion.score >= SCORE_TO_SUSPEND && now < suspicion.expires)
    }

    fn add(&mut self, cluster: &[u8], points: u32, now: Timestamp) {
        self.by_cluster
            .retain(|_, suspicion| now < suspicion.expires);

        let earlier = self.by_cluster.get(cluster);
        let suspicion = Suspicion {
            score: earlier.map_or(points, |earlier| earlier.score.saturating_add(points)),
            expires: now.after(MEMORY),
        };
        self.by_cluster.insert(cluster.to_vec(), suspicion);
    }
}

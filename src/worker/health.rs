//! Tracks whether the remote store accepts writes, so that an outage is not mistaken for crashed
//! owners.
//!
//! While the store is unreachable or read-only, no worker can renew a lease or record how an
//! execution ended. After recovery, live owners may have expired leases. They write within
//! [`GRACE`], and until then nothing is taken over or called abandoned. To notice every outage that
//! is longer than a lease, a worker without writes sends a probe, twice within the shortest lease.
//!
//! A worker with no reply yet can't rule out a recent outage. It allows no takeover unless another
//! worker in the process has shared a period of availability.
//!
//! On a Redis Cluster, no reply shows which shard gave it. There `claim.lua` keeps the grace in the
//! record itself, before a takeover.

use std::time::Duration;

use crate::cas::Cas;
use crate::clock::Timestamp;
use crate::config::{Config, Mode, StoreConfig};
use crate::request::key::StoreKey;
pub use crate::store::redis::context::GRACE;
use crate::store::redis::context::grace_for;

/// The minimum tolerance for a late probe. An idle worker ticks twice a second.
const MIN_MARGIN: Duration = Duration::from_secs(1);
/// How often a worker shares store health.
const SHARE_PAUSE: Duration = Duration::from_millis(500);
/// How the shared data says that no worker knows of a writable period. Released versions merge it
/// like any period, so it has the latest start and the earliest end.
const NO_PERIOD: [[u8; 8]; 2] = [u64::MAX.to_le_bytes(), 0_u64.to_le_bytes()];

/// The health of a store that is one server.
#[derive(Debug)]
pub struct Health {
    /// The latest unbroken period in which the store accepted writes; absent after a failure.
    writable: Option<WritablePeriod>,
    /// The key of the next probe, and when it is due; absent until the first reply.
    probe: Option<(StoreKey, Timestamp)>,
    /// [`GRACE`], extended for long store timeouts.
    grace: Duration,
    /// The idle time after which the store is probed.
    probe_interval: Duration,
    /// The idle time after which an outage can't be ruled out.
    gap: Duration,
    /// The shared-data key for store health.
    name: String,
    next_share: Timestamp,
    /// Whether the store has ever failed this process. Until then, a restart is the likely cause of
    /// an expired lease.
    has_failed: bool,
}

/// What a reply shows about store health.
#[derive(Debug, Clone, Copy)]
pub enum HealthSign {
    Wrote,
    /// A Redis that is full or has lost its replicas still reads.
    Read,
    Failed,
    Nothing,
}

/// An unbroken period in which the store accepted writes.
#[derive(Debug, Clone, Copy)]
struct WritablePeriod {
    from: Timestamp,
    until: Timestamp,
}

impl Health {
    /// Creates the tracker, with intervals derived from the shortest lease. `store_name` must match
    /// across workers on the same store.
    pub fn new(config: &Config, store_name: &str) -> Self {
        let timeout = match &config.store {
            StoreConfig::Redis(redis) => redis.timeout,
            StoreConfig::SharedData(_) => Duration::ZERO,
        };
        let leases = config
            .rules
            .iter()
            .filter(|rule| rule.mode != Mode::Off)
            .map(|rule| rule.lock_ttl);
        let shortest_lease = leases.min().unwrap_or(Duration::MAX);
        let probe_interval = probe_interval_for(shortest_lease);
        let margin = (probe_interval / 4).max(MIN_MARGIN);

        Self {
            writable: None,
            probe: None,
            grace: grace_for(timeout),
            probe_interval,
            gap: probe_interval.saturating_add(margin),
            name: format!("idem:answers:{store_name}"),
            next_share: Timestamp::default(),
            has_failed: false,
        }
    }

    /// Whether an expired lease shows that its owner has crashed: the store has accepted writes
    /// without a break for the whole grace period, in which a live owner would have renewed it.
    pub fn may_take_over(&self, now: Timestamp) -> bool {
        let current = self.current_period(now);
        current.is_some_and(|period| now >= period.from.after(self.grace))
    }

    /// Whether an expired lease may only be that of an owner which is about to write after an
    /// outage.
    pub fn is_recovering(&self, now: Timestamp) -> bool {
        self.has_failed && !self.may_take_over(now)
    }

    /// Extends, restarts or ends the writable period according to `sign`, and schedules the next
    /// probe, which will use `key`.
    pub fn on_answer(&mut self, key: &StoreKey, sign: HealthSign, now: Timestamp) {
        let current = self.current_period(now);

        match sign {
            HealthSign::Wrote => {
                let from = current.map_or(now, |period| period.from);
                self.writable = Some(WritablePeriod { from, until: now });
                self.probe = Some((*key, now.after(self.probe_interval)));
            }
            HealthSign::Read => match current {
                Some(period) => {
                    let due = period.until.after(self.probe_interval);
                    self.probe.get_or_insert((*key, due));
                }
                // A retry may wait for its takeover, so the grace period has to begin soon.
                None => self.probe = Some((*key, now)),
            },
            HealthSign::Failed => {
                self.writable = None;
                self.has_failed = true;
            }
            HealthSign::Nothing => {}
        }
    }

    /// Returns the key for a probe if one is due, and schedules the next.
    pub fn take_due_probe(&mut self, now: Timestamp) -> Option<StoreKey> {
        let (key, due) = self.probe.as_mut()?;
        if now < *due {
            return None;
        }

        *due = now.after(self.probe_interval);
        Some(*key)
    }

    /// Merges this worker's writable period into the one in the shared data, at most once per
    /// `SHARE_PAUSE`. A worker that has no reply of its own yet adopts the shared one.
    pub fn share(&mut self, shared: &impl Cas, now: Timestamp) {
        if now < self.next_share {
            return;
        }
        self.next_share = now.after(SHARE_PAUSE);

        let Ok(slot) = shared.load(&self.name) else {
            return;
        };
        let last_shared = WritablePeriod::decode(slot.bytes());
        let theirs = last_shared.filter(|period| now.since(period.until) <= self.gap);
        let shows_outage = last_shared.is_some() && theirs.is_none();
        self.has_failed |= shows_outage;
        if self.probe.is_none() {
            self.writable = theirs;
        }

        let merged = match (self.writable, theirs) {
            (Some(ours), Some(theirs)) => Some(ours.merge(theirs)),
            (ours, theirs) => ours.or(theirs),
        };
        // The outdated period stays, because it tells the other workers of the outage too.
        if shows_outage && merged.is_none() {
            return;
        }

        let encoded = merged.map_or(NO_PERIOD, WritablePeriod::encode);
        if encoded.as_flattened() != slot.bytes() {
            // After a conflict, the next round shares it.
            let _ = shared.swap(&self.name, slot.seen(), encoded.as_flattened());
        }
    }

    /// Returns the writable period, if it has begun and no outage can have followed it.
    fn current_period(&self, now: Timestamp) -> Option<WritablePeriod> {
        self.writable
            .filter(|period| period.from <= now && now.since(period.until) <= self.gap)
    }
}

impl WritablePeriod {
    /// Returns the shortest period that covers both.
    fn merge(self, other: Self) -> Self {
        Self {
            from: self.from.min(other.from),
            until: self.until.max(other.until),
        }
    }

    fn encode(self) -> [[u8; 8]; 2] {
        [self.from, self.until].map(|moment| moment.as_millis().to_le_bytes())
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (from, rest) = bytes.split_first_chunk()?;
        let until = rest.first_chunk()?;
        if [*from, *until] == NO_PERIOD {
            return None;
        }

        Some(Self {
            from: Timestamp::from_millis(u64::from_le_bytes(*from)),
            until: Timestamp::from_millis(u64::from_le_bytes(*until)),
        })
    }
}

/// Returns two fifths of `lease`. That is more than the third after which an owner renews, so a
/// worker that renews such a lease needs no probe, and less than half, so two probes fit in it.
fn probe_interval_for(lease: Duration) -> Duration {
    lease / 5 * 2
}

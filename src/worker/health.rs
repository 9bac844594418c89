//! Tracks whether the remote store accepts writes, so that an outage is not mistaken for crashed owners.
//!
//! While the store is unreachable or read-only, no worker can renew a lease or record how an execution ended. After recovery, live owners may have
//! expired leases. They write within [`GRACE`], and until then nothing is taken over. To notice every outage that is longer than a lease, a worker
//! without writes sends a probe, twice within the shortest lease.
//!
//! A worker with no reply yet can't rule out a recent outage. It allows no takeover unless another worker in the process has shared
//! a period of availability.

use std::time::Duration;

use crate::clock::Timestamp;
use crate::config::{Config, Mode, StoreConfig};
use crate::key::StoreKey;
use crate::store::redis::slot::{part_of, range_of};
use crate::store::shared_data::cas::Cas;

/// The minimum time for flushing writes after an outage. An outbox retries at least every second.
pub const GRACE: Duration = Duration::from_secs(3);
/// The minimum tolerance for a late probe. An idle worker ticks twice a second.
const SHORTEST_MARGIN: Duration = Duration::from_secs(1);
/// Time for retry delays, added to the half timeout that a failing attempt can take.
const PAUSES: Duration = Duration::from_millis(1500);
/// How often a worker shares store health.
const SHARE_PAUSE: Duration = Duration::from_millis(500);

/// The health of each independently failing part of the store.
#[derive(Debug)]
pub struct Health {
    parts: Vec<Part>,
    key_prefix: String,
    /// [`GRACE`], extended for long store timeouts.
    grace: Duration,
    /// The idle time after which a part is probed.
    silence: Duration,
    /// The idle time after which an outage can't be ruled out.
    gap: Duration,
    /// The shared-data key for store health.
    name: String,
    next_share: Timestamp,
}

#[derive(Debug)]
struct Part {
    answers: Answers,
    /// The key of the next probe, and when it is due; absent until the first reply.
    probe: Option<(StoreKey, Timestamp)>,
}

/// What a reply shows about store health.
#[derive(Debug, Clone, Copy)]
pub enum Sign {
    Wrote,
    /// A Redis that is full or has lost its replicas still reads.
    Read,
    Failed,
    Nothing,
}

/// An unbroken period in which the store accepted writes.
#[derive(Debug, Clone, Copy)]
struct Answers {
    from: Timestamp,
    until: Timestamp,
}

impl Health {
    /// `store_name` must match across workers on the same store.
    pub fn of(config: &Config, store_name: &str) -> Self {
        // Each stream serves an independent part of a Redis Cluster.
        let (parts, key_prefix, timeout) = match &config.store {
            StoreConfig::Redis(redis) => (redis.streams.max(1), redis.key_prefix.clone(), redis.timeout),
            StoreConfig::SharedData(_) => (1, String::new(), Duration::ZERO),
        };
        let leases = config.rules.iter().filter(|rule| rule.mode != Mode::Off).map(|rule| rule.lock_ttl);
        // An active lease would have been renewed by then.
        let silence = leases.min().unwrap_or(Duration::MAX) / 5 * 2;
        Self {
            parts: (0..parts).map(|_| Part { answers: Answers::NONE, probe: None }).collect(),
            key_prefix,
            grace: GRACE.max((timeout / 2).saturating_add(PAUSES)),
            silence,
            gap: silence.saturating_add((silence / 4).max(SHORTEST_MARGIN)),
            name: format!("idem:answers:{store_name}"),
            next_share: Timestamp::default(),
        }
    }

    fn part(&mut self, key: &StoreKey) -> Option<&mut Part> {
        let at = match self.parts.len() {
            1 => 0,
            parts => part_of(range_of([self.key_prefix.as_str(), &key.hex()].concat().as_bytes()), parts),
        };
        self.parts.get_mut(at)
    }

    /// Whether an expired lease shows that its owner has crashed.
    pub fn may_take_over(&mut self, key: &StoreKey, now: Timestamp) -> bool {
        let Self { gap, grace, .. } = *self;
        self.part(key).is_some_and(|Part { answers, .. }| {
            now.since(answers.until) <= gap && now >= answers.from.after(grace)
        })
    }

    /// Records an operation's result.
    pub fn on_answer(&mut self, key: &StoreKey, sign: Sign, now: Timestamp) {
        let Self { gap, silence, .. } = *self;
        let Some(Part { answers, probe }) = self.part(key) else { return };
        let is_current = answers.from <= now && now.since(answers.until) <= gap;
        match sign {
            Sign::Wrote => {
                *answers = Answers { from: if is_current { answers.from } else { now }, until: now };
                *probe = Some((*key, now.after(silence)));
            }
            Sign::Read if is_current => *probe = probe.or(Some((*key, answers.until.after(silence)))),
            // A retry may wait for its takeover, so the grace period has to begin soon.
            Sign::Read => *probe = Some((*key, now)),
            Sign::Failed => *answers = Answers::NONE,
            Sign::Nothing => {}
        }
    }

    /// Returns the key for the next due probe.
    pub fn next_silent(&mut self, now: Timestamp) -> Option<StoreKey> {
        let mut probes = self.parts.iter_mut().filter_map(|part| part.probe.as_mut());
        let (key, due) = probes.find(|(_, due)| now >= *due)?;
        *due = now.after(self.silence);
        Some(*key)
    }

    /// Exchanges the store's health with the other workers.
    pub fn share(&mut self, shared: &impl Cas, now: Timestamp) {
        if now < self.next_share {
            return;
        }
        self.next_share = now.after(SHARE_PAUSE);
        let Ok(slot) = shared.load(&self.name) else { return };
        let found = slot.bytes().as_chunks::<8>().0.as_chunks::<2>().0;
        let mut all = Vec::new();
        for (at, Part { answers, probe }) in self.parts.iter_mut().enumerate() {
            let theirs = found.get(at).map_or(Answers::NONE, |moments| Answers::decode(*moments));
            let theirs = if now.since(theirs.until) <= self.gap { theirs } else { Answers::NONE };
            if probe.is_none() {
                *answers = theirs;
            }
            let (from, until) = (answers.from.min(theirs.from), answers.until.max(theirs.until));
            all.extend([from, until].map(|moment| moment.as_millis().to_le_bytes()).as_flattened());
        }
        if all != slot.bytes() {
            // After a conflict, the next round shares it.
            let _ = shared.swap(&self.name, slot.seen(), &all);
        }
    }
}

impl Answers {
    const NONE: Self = Self { from: Timestamp::from_millis(u64::MAX), until: Timestamp::from_millis(0) };

    fn decode([from, until]: [[u8; 8]; 2]) -> Self {
        let moment = |bytes| Timestamp::from_millis(u64::from_le_bytes(bytes));
        Self { from: moment(from), until: moment(until) }
    }
}

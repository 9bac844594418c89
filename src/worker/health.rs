//! Tracks whether the remote store accepts writes, so that an outage is not mistaken for crashed owners.
//!
//! While the store is unreachable or read-only, no worker can renew a lease or record how an execution ended. When it is back, leases have run out whose
//! owners live. They write within [`GRACE`], and until then nothing is taken over. To notice every outage that is longer than a lease,
//! a worker without writes sends a probe, twice within the shortest lease.
//!
//! A worker that the store has never answered can't know of an outage before it. It takes nothing over either, unless another worker
//! of its process knows better: they share since when the store answers, and when it last did.

use std::time::Duration;

use crate::clock::Timestamp;
use crate::config::{Config, Mode, StoreConfig};
use crate::key::StoreKey;
use crate::store::redis::slot::{part_of, range_of};
use crate::store::shared_data::cas::Cas;

/// How long workers have at least, after an outage, to write what they owe. An outbox tries at least every second.
pub const GRACE: Duration = Duration::from_secs(3);
/// What an answer may take beyond the silence before it: an idle worker ticks twice a second.
const SHORTEST_MARGIN: Duration = Duration::from_secs(1);
/// What a worker may need beyond the try that the outage ended, which takes up to half of the timeout.
const PAUSES: Duration = Duration::from_millis(1500);
/// How often a worker shares what it knows.
const SHARE_PAUSE: Duration = Duration::from_millis(500);

/// What is known of the store, for each part of it that can fail by itself.
#[derive(Debug)]
pub struct Health {
    parts: Vec<Part>,
    key_prefix: String,
    /// [`GRACE`], or longer where the store has longer to answer.
    grace: Duration,
    /// The idle time after which a part is probed.
    silence: Duration,
    /// After so long without an operation it is unknown whether the part was reachable meanwhile.
    gap: Duration,
    /// Where the workers of the process share what they know: a name in shared data.
    name: String,
    next_share: Timestamp,
}

#[derive(Debug)]
struct Part {
    answers: Answers,
    /// The key of the next probe, and when it is due; absent until this worker was answered.
    probe: Option<(StoreKey, Timestamp)>,
}

/// What an answer shows of the store.
#[derive(Debug, Clone, Copy)]
pub enum Sign {
    Wrote,
    /// A Redis that is full or has lost its replicas still reads.
    Read,
    Failed,
    Nothing,
}

/// The time in which the store accepted writes, without a gap.
#[derive(Debug, Clone, Copy)]
struct Answers {
    from: Timestamp,
    until: Timestamp,
}

impl Health {
    /// `store_name`: the same for all workers on the same store.
    pub fn of(config: &Config, store_name: &str) -> Self {
        // A Redis Cluster has as many streams as parts that should not wait for each other.
        let (parts, key_prefix, timeout) = match &config.store {
            StoreConfig::Redis(redis) => (redis.streams.max(1), redis.key_prefix.clone(), redis.timeout),
            StoreConfig::SharedData(_) => (1, String::new(), Duration::ZERO),
        };
        let leases = config.rules.iter().filter(|rule| rule.mode != Mode::Off).map(|rule| rule.lock_ttl);
        // By then a renewal would have asked.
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

    /// An operation on this key was answered, or was not.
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

    /// A key of a part whose probe is due.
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
            // Where another worker was faster, this one shares it the next time.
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

//! The content of the history. Its times are milliseconds on the store's clock.

use std::collections::BTreeMap;
use std::time::Duration;

use idempotency_records::time::millis;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// For how long an instance counts as running after it has last said so.
pub const LEASE: Duration = Duration::from_mins(15);
/// The limit is for each upstream, so that one service can't push out the entries of another.
pub const MAX_ENTRIES: usize = 64;
const MAX_FILES: usize = 32;

#[derive(Default, Serialize, Deserialize)]
pub struct ConfigHistory {
    /// The one that was entered last is the last.
    pub entries: Vec<HistoryEntry>,
}

/// One configuration in front of one upstream, for all instances that run it.
#[derive(Serialize, Deserialize)]
pub struct HistoryEntry {
    pub upstream: String,
    /// The files from which it was last read, and the gateways that have last run it.
    pub files: Vec<String>,
    pub settings: Value,
    /// From when to when it has last run without a pause.
    pub since: u64,
    pub seen: u64,
    /// How long a record may outlast the instance that has claimed it.
    life: u64,
    /// The end of each running instance's lease.
    leases: BTreeMap<u64, u64>,
    /// When the records of the instances that have ended expire.
    expires: u64,
    /// The changes to it that were accepted, each by its ID and with its time.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub accepted: BTreeMap<String, u64>,
}

/// What an instance knows about the service behind it. The texts are digests.
#[derive(Clone)]
pub struct Service {
    pub upstream: String,
    /// The machine's name with the path of the configuration file.
    pub file: Option<String>,
    /// The machine's name with the listener's port and the upstream. It counts as a file, and stays the
    /// same if each deployment has a new folder.
    pub gateway: Option<String>,
    /// Whether `upstream` is the address of one service, as it is for the built-in bootstrap.
    pub has_one_upstream: bool,
}

/// One process of `run`.
#[derive(Clone)]
pub struct Instance {
    pub id: u64,
    pub service: Service,
}

impl ConfigHistory {
    /// Reads a history, and drops what has expired. No content is an empty history.
    pub fn parse(content: &[u8], now: u64) -> Option<Self> {
        if content.is_empty() {
            return Some(Self::default());
        }

        let mut history: Self = serde_json::from_slice(content).ok()?;
        for entry in &mut history.entries {
            entry.end_lapsed_leases(now);
        }
        history.drop_expired(now);
        Some(history)
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// How long the store must keep the history.
    pub fn life(&self, now: u64) -> Duration {
        let end = self
            .entries
            .iter()
            .map(HistoryEntry::end)
            .max()
            .unwrap_or(now);
        Duration::from_millis(end.saturating_sub(now))
    }

    /// Whether any entry may be of this service.
    pub fn knows(&self, service: &Service) -> bool {
        self.entries.iter().any(|entry| entry.may_be_of(service))
    }

    /// Copies the entries that may be of this service from another history.
    pub fn adopt(&mut self, content: &[u8], service: &Service, now: u64) {
        let mut other = Self::parse(content, now).unwrap_or_default();
        other.entries.retain(|entry| entry.may_be_of(service));
        self.entries.append(&mut other.entries);
    }

    /// Notes that the instance runs these settings, and no longer any others.
    pub fn enter(
        &mut self,
        instance: &Instance,
        settings: &Value,
        life: u64,
        has_records: bool,
        now: u64,
    ) {
        let service = &instance.service;
        let position = self
            .entries
            .iter()
            .position(|entry| entry.upstream == service.upstream && entry.settings == *settings);
        let mut entry = match position {
            Some(position) => self.entries.remove(position),
            None => HistoryEntry::new(service, settings, now),
        };
        self.leave(instance, true, now);

        // After a return to these settings, leaving them is a new change.
        if entry.is_replaced() && !entry.leases.contains_key(&instance.id) {
            entry.accepted.clear();
        }
        entry.life = entry.life.max(life);
        entry.renew(instance, now);
        if has_records {
            entry.keep_records_of(now);
        }
        self.entries.push(entry);
        self.drop_oldest_beyond_limit(service);
    }

    /// Ends the instance's lease. An entry under which no record was written goes with its last
    /// instance, so that undoing a slip in time causes no warning.
    pub fn leave(&mut self, instance: &Instance, has_written: bool, now: u64) {
        for entry in &mut self.entries {
            if entry.leases.remove(&instance.id).is_none() {
                continue;
            }

            entry.seen = now;
            if has_written {
                entry.keep_records_of(now);
            }
        }
        self.drop_expired(now);
    }

    fn drop_expired(&mut self, now: u64) {
        self.entries.retain(|entry| entry.end() > now);
    }

    fn drop_oldest_beyond_limit(&mut self, service: &Service) {
        let is_counted = |entry: &HistoryEntry| entry.upstream == service.upstream;
        let count = self
            .entries
            .iter()
            .filter(|entry| is_counted(entry))
            .count();

        if count > MAX_ENTRIES
            && let Some(oldest) = self.entries.iter().position(is_counted)
        {
            self.entries.remove(oldest);
        }
    }
}

impl HistoryEntry {
    fn new(service: &Service, settings: &Value, now: u64) -> Self {
        Self {
            upstream: service.upstream.clone(),
            files: Vec::new(),
            settings: settings.clone(),
            since: now,
            seen: now,
            life: 0,
            leases: BTreeMap::new(),
            expires: 0,
            accepted: BTreeMap::new(),
        }
    }

    pub fn may_be_of(&self, service: &Service) -> bool {
        self.upstream == service.upstream || self.has_file_of(service)
    }

    pub fn has_file_of(&self, service: &Service) -> bool {
        let mut own = service.file.iter().chain(&service.gateway);
        own.any(|file| self.files.contains(file))
    }

    pub fn is_running(&self) -> bool {
        !self.leases.is_empty()
    }

    /// Whether it has not run since other settings have taken its place.
    pub fn is_replaced(&self) -> bool {
        self.accepted.values().any(|time| *time >= self.seen)
    }

    /// When its last record expires at the latest.
    fn end(&self) -> u64 {
        let ends = self.leases.values();
        ends.map(|end| end.saturating_add(self.life))
            .fold(self.expires, u64::max)
    }

    fn renew(&mut self, instance: &Instance, now: u64) {
        if now.saturating_sub(self.seen) > millis(LEASE) {
            self.since = now;
        }
        self.seen = now;
        self.leases
            .insert(instance.id, now.saturating_add(millis(LEASE)));

        let service = &instance.service;
        for file in service.gateway.iter().chain(&service.file) {
            self.files.retain(|known| known != file);
            self.files.insert(0, file.clone());
            self.files.truncate(MAX_FILES);
        }
    }

    /// Keeps the entry until the records that were claimed up to `time` have expired.
    fn keep_records_of(&mut self, time: u64) {
        self.expires = self.expires.max(time.saturating_add(self.life));
    }

    /// An instance that has crashed may have written records until the end of its lease.
    fn end_lapsed_leases(&mut self, now: u64) {
        let lapsed = self.leases.values().copied().filter(|end| *end <= now);
        if let Some(latest) = lapsed.max() {
            self.keep_records_of(latest);
        }
        self.leases.retain(|_, end| *end > now);
    }
}

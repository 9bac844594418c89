//! Periodically checks how full Redis is, and whether it evicts keys, has no append-only file, or
//! is too old. On a cluster, it asks the server of each range of slots.
//!
//! If a record is evicted, its request can run again. Every record has an expiry, so the
//! `volatile-*` policies evict it as the `allkeys-*` ones do. `CONFIG` does not pass `redis_proxy`;
//! a script's `INFO` does.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use super::resp::Value;
use super::slot::{RANGES, range_of};
use super::version::ignores_min_replicas;
use crate::clock::Timestamp;
use crate::quota::fill::Fill;

const SCRIPT: &str = concat!(
    include_str!("scripts/now.lua"),
    include_str!("scripts/deadline.lua"),
    "local function operation()\n",
    include_str!("scripts/eviction.lua"),
    "end\n",
    include_str!("scripts/frame.lua")
);
/// The key suffix that routes the script to a shard. It is never written.
const KEY: &str = "eviction-check";
/// One name in 64 is in a given range, so this many always have one.
const MAX_NAMES: u32 = 4096;
/// The delay before retrying an unanswered check.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// The longest time between two checks of a store that can fill up, or lose its standby.
const FILL_PAUSE: Duration = Duration::from_secs(10);
/// The same for a cluster, where a check takes a command for each range of slots.
const CLUSTER_FILL_PAUSE: Duration = Duration::from_secs(60);
const MAX_POLICY_BYTES: usize = 32;

/// What to tell the operator of a server with `appendonly no`.
pub const WITHOUT_AOF: &str = "it has appendonly off, so a crash loses the records since its last snapshot, and their keys run \
    again";
pub const WITHOUT_AOF_REMEDY: &str = "unless the service persists each write in another way, run `CONFIG SET appendonly yes` and `CONFIG SET appendfsync \
    always`, and then add both settings to its file. If you only edit the file and restart Redis, it starts empty";

/// The last word of a database server's reply says whether its commits wait for a standby.
pub const SYNCHRONOUS: &str = "synchronous";
pub const ASYNCHRONOUS: &str = "asynchronous";

/// What Redis does when its memory is full.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Eviction {
    /// Redis drops keys.
    Drops {
        /// `maxmemory-policy`.
        policy: String,
        /// `maxmemory`, which is not 0.
        maxmemory: u64,
    },
    /// Redis drops nothing: the policy is `noeviction`, or memory has no bound.
    Keeps,
    /// Redis doesn't report its policy.
    Unknown,
}

impl Eviction {
    /// Reads `maxmemory` and `maxmemory_policy` of `INFO`.
    #[must_use]
    pub fn from_info(maxmemory: &[u8], policy: &[u8]) -> Self {
        let maxmemory = std::str::from_utf8(maxmemory)
            .ok()
            .and_then(|text| text.parse::<u64>().ok());
        let Some(maxmemory) = maxmemory else {
            return Self::Unknown;
        };
        if maxmemory == 0 || policy == b"noeviction" {
            return Self::Keeps;
        }

        let is_policy_name = (1..=MAX_POLICY_BYTES).contains(&policy.len())
            && policy
                .iter()
                .all(|byte| byte.is_ascii_lowercase() || *byte == b'-');
        if !is_policy_name {
            return Self::Unknown;
        }

        Self::Drops {
            policy: String::from_utf8_lossy(policy).into_owned(),
            maxmemory,
        }
    }

    /// What the policy means for the records.
    #[must_use]
    pub fn effect(&self) -> String {
        match self {
            Self::Drops { policy, maxmemory } => format!(
                "it evicts records when its memory is full (maxmemory {maxmemory}, maxmemory-policy {policy}), and a key \
                 whose record was evicted runs again"
            ),
            Self::Keeps => "it evicts nothing".to_owned(),
            Self::Unknown => "whether it evicts records is unknown, because the server or its ACL refuses INFO. Managed \
                services evict by default, and a key whose record was evicted runs again"
                .to_owned(),
        }
    }

    /// What the operator should do. `None` if no record can be evicted.
    #[must_use]
    pub const fn remedy(&self) -> Option<&'static str> {
        match self {
            Self::Drops { .. } => {
                Some("set maxmemory-policy noeviction, on a Redis that holds nothing else")
            }
            Self::Keeps => None,
            Self::Unknown => Some(
                "give the Redis user the permission +info. If you can't, check yourself that maxmemory-policy is noeviction",
            ),
        }
    }
}

impl fmt::Display for Eviction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.remedy() {
            Some(remedy) => write!(f, "{}: {remedy}", self.effect()),
            None => f.write_str(&self.effect()),
        }
    }
}

/// What one server says about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerInfo {
    pub eviction: Eviction,
    pub is_cluster: bool,
    /// The server's scripts write without the replicas that `min-replicas-to-write` demands.
    pub ignores_min_replicas: bool,
    /// The server says that it has no append-only file.
    pub is_without_aof: bool,
    /// `used_memory` and `maxmemory`.
    pub memory: Fill,
    /// A checksum of `run_id`, which tells the shards of a cluster apart.
    pub server_id: u32,
    /// `None` unless the store is a database server.
    pub has_synchronous_commits: Option<bool>,
}

/// The schedule and the latest results of the check whether Redis evicts keys. It sends nothing
/// itself: its owner asks the server of the range that `asking` returns.
#[derive(Debug)]
pub struct EvictionWatch {
    pause: Duration,
    next: Timestamp,
    /// The range whose server is being asked.
    asking: Option<usize>,
    is_cluster: bool,
    by_range: BTreeMap<usize, ServerInfo>,
    worst: Eviction,
    is_without_aof: bool,
}

impl EvictionWatch {
    /// Checks immediately, then at least every `pause`.
    #[must_use]
    pub const fn new(pause: Duration) -> Self {
        let next = Timestamp::from_millis(0);
        Self {
            pause,
            next,
            asking: None,
            is_cluster: false,
            by_range: BTreeMap::new(),
            worst: Eviction::Keeps,
            is_without_aof: false,
        }
    }

    /// Begins a check if one is due, and returns whether it did.
    pub fn begin(&mut self, now: Timestamp) -> bool {
        now >= self.next && self.begin_now(now)
    }

    /// Begins a check unless one is running, and returns whether it did.
    pub fn begin_now(&mut self, now: Timestamp) -> bool {
        let is_idle = self.asking.is_none();
        if is_idle {
            self.next = now.after(self.pause);
            self.asking = Some(0);
        }
        is_idle
    }

    /// The range to ask, until the check has ended.
    #[must_use]
    pub const fn asking(&self) -> Option<usize> {
        self.asking
    }

    /// Records a server's report, and returns the worst result of all servers if it changed. An
    /// initial `Keeps` is not a change.
    pub fn on_answer(&mut self, report: Option<ServerInfo>, now: Timestamp) -> Option<Eviction> {
        let range = self.asking?;

        match report {
            Some(report) => {
                self.is_cluster = report.is_cluster;
                if !report.is_cluster {
                    self.by_range.clear();
                }
                if report.memory.limit > 0 || report.has_synchronous_commits.is_some() {
                    let pause = if report.is_cluster {
                        CLUSTER_FILL_PAUSE
                    } else {
                        FILL_PAUSE
                    };
                    self.next = self.next.min(now.after(pause));
                }
                self.by_range.insert(range, report);
            }
            None => self.next = now.after(self.pause.min(RETRY_PAUSE)),
        }

        let next_range = range + 1;
        self.asking = (self.is_cluster && next_range < RANGES).then_some(next_range);
        self.is_without_aof = self.by_range.values().any(|report| report.is_without_aof);

        let worst = self.worst_reported();
        if *worst == self.worst {
            return None;
        }
        self.worst = worst.clone();
        Some(self.worst.clone())
    }

    /// Returns the worst policy of all servers: the first that drops keys, or else `Unknown` if a
    /// server doesn't report its own, or else `Keeps`.
    fn worst_reported(&self) -> &Eviction {
        let mut worst = &Eviction::Keeps;
        for report in self.by_range.values() {
            match report.eviction {
                Eviction::Drops { .. } => return &report.eviction,
                Eviction::Unknown => worst = &report.eviction,
                Eviction::Keeps => {}
            }
        }
        worst
    }

    /// The memory of all servers, as if each were as full as the fullest. Keys spread evenly, so
    /// the first full shard ends the growth of the whole cluster.
    #[must_use]
    pub fn memory(&self) -> Fill {
        let mut fullest = Fill::default();
        let mut servers = BTreeSet::new();
        for report in self.by_range.values() {
            fullest = fullest.fuller(report.memory);
            servers.insert(report.server_id);
        }

        let shards = servers.len() as u64;
        Fill {
            used: fullest.used.saturating_mul(shards),
            limit: fullest.limit.saturating_mul(shards),
        }
    }

    /// Whether a server is known to evict.
    #[must_use]
    pub const fn is_evicting(&self) -> bool {
        matches!(self.worst, Eviction::Drops { .. })
    }

    /// Whether no server is known to evict, but one doesn't report its policy.
    #[must_use]
    pub const fn is_eviction_unknown(&self) -> bool {
        matches!(self.worst, Eviction::Unknown)
    }

    /// Whether a server is known to have no append-only file.
    #[must_use]
    pub const fn is_without_aof(&self) -> bool {
        self.is_without_aof
    }

    /// Whether the store is known to wait for a standby at each commit.
    #[must_use]
    pub fn has_synchronous_commits(&self) -> bool {
        let report = self.by_range.get(&0);
        report.is_some_and(|report| report.has_synchronous_commits == Some(true))
    }

    #[must_use]
    pub const fn is_cluster(&self) -> bool {
        self.is_cluster
    }
}

/// Finds a key in this range of slots by trying numbered names. It routes the check to the range's
/// server.
pub(super) fn key(key_prefix: &str, range: usize) -> String {
    let mut names = (0..MAX_NAMES).map(|number| format!("{key_prefix}{number}:{KEY}"));
    names
        .find(|name| range_of(name.as_bytes()) == range)
        .unwrap_or_else(|| [key_prefix, KEY].concat())
}

/// Builds the command that checks the server of this range.
#[must_use]
pub fn argv(key_prefix: &str, range: usize, nonce: u64) -> Vec<Cow<'static, [u8]>> {
    let words = [&b"EVAL"[..], SCRIPT.as_bytes(), b"1"].map(Cow::Borrowed);
    let arguments = [
        key(key_prefix, range),
        nonce.to_string(),
        // The deadline: a check is never too late.
        u64::MAX.to_string(),
    ];
    words
        .into_iter()
        .chain(arguments.map(|argument| Cow::Owned(argument.into_bytes())))
        .collect()
}

/// Parses the script's reply; `None` if it is unexpected.
#[must_use]
pub fn read(words: &[Value<'_>]) -> Option<ServerInfo> {
    let (eviction, server) = match words {
        [
            Value::Bulk(b"memory"),
            Value::Bulk(maxmemory),
            Value::Bulk(policy),
            server @ ..,
        ] => (Eviction::from_info(maxmemory, policy), server),
        [Value::Bulk(b"memory" | b"unknown"), ..] => (Eviction::Unknown, [].as_slice()),
        _ => return None,
    };

    // `server` begins with `cluster_enabled`, the version and `aof_enabled`, as far as they are
    // known.
    let is_too_old = |version| std::str::from_utf8(version).is_ok_and(ignores_min_replicas);
    Some(ServerInfo {
        eviction,
        is_cluster: matches!(server, [Value::Bulk(b"1"), ..]),
        ignores_min_replicas: matches!(server, [_, Value::Bulk(version), ..] if is_too_old(version)),
        is_without_aof: matches!(server, [_, _, Value::Bulk(b"0"), ..]),
        memory: read_memory(words).unwrap_or_default(),
        server_id: match server {
            [_, _, _, _, Value::Bulk(run_id), ..] => crc32fast::hash(run_id),
            _ => 0,
        },
        has_synchronous_commits: match server {
            [_, _, _, _, _, Value::Bulk(commits), ..] => Some(*commits == SYNCHRONOUS.as_bytes()),
            _ => None,
        },
    })
}

fn read_memory(words: &[Value<'_>]) -> Option<Fill> {
    let [_, maxmemory, _, _, _, _, used_memory, ..] = words else {
        return None;
    };

    Some(Fill {
        used: used_memory.number()?,
        limit: maxmemory.number()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drops(policy: &str) -> Eviction {
        Eviction::Drops {
            policy: policy.to_owned(),
            maxmemory: 1_048_576,
        }
    }

    #[test]
    #[rustfmt::skip]
    fn only_a_bound_and_a_policy_that_drops_evict() {
        for (words, expected) in [
            (&["memory", "1048576", "allkeys-lru"][..], Some(drops("allkeys-lru"))),
            (&["memory", "1048576", "volatile-ttl"], Some(drops("volatile-ttl"))),
            (&["memory", "1048576", "noeviction"], Some(Eviction::Keeps)),
            (&["memory", "0", "allkeys-lru"], Some(Eviction::Keeps)),
            (&["memory", "1048576"], Some(Eviction::Unknown)),
            (&["unknown"], Some(Eviction::Unknown)),
            (&["memory", "1048576", "a\r\nb"], Some(Eviction::Unknown)),
            (&["memory", "1048576", ""], Some(Eviction::Unknown)),
            (&["memory", "-1", "allkeys-lru"], Some(Eviction::Unknown)),
            (&["applied"], None),
        ] {
            let values: Vec<_> = words
                .iter()
                .map(|word| Value::Bulk(word.as_bytes()))
                .collect();
            assert_eq!(
                read(&values).map(|report| report.eviction),
                expected,
                "{words:?}"
            );
        }
    }

    #[test]
    fn the_watch_asks_at_once_and_then_periodically_and_reports_only_changes() {
        let at = |seconds: u64| Timestamp::from_millis(seconds * 1_000);
        let mut watch = EvictionWatch::new(Duration::from_secs(600));

        assert!(
            watch.begin(at(5))
                && watch
                    .on_answer(report(Eviction::Keeps, false), at(5))
                    .is_none()
        );
        assert!(!watch.begin(at(604)));

        let mut now = 5;
        for (found, told, is_evicting) in [
            (Eviction::Keeps, None, false),
            (drops("allkeys-lru"), Some(drops("allkeys-lru")), true),
            (drops("allkeys-lru"), None, true),
            (drops("volatile-lfu"), Some(drops("volatile-lfu")), true),
            (Eviction::Unknown, Some(Eviction::Unknown), false),
            (drops("allkeys-lru"), Some(drops("allkeys-lru")), true),
        ] {
            now += 600;
            assert!(watch.begin(at(now)));
            assert_eq!(
                (
                    watch.on_answer(report(found, false), at(now)),
                    watch.is_evicting()
                ),
                (told, is_evicting)
            );
        }

        // Without an answer nothing is known anew, and the next check comes soon.
        assert!(watch.begin(at(7_000)));
        assert_eq!(
            (watch.on_answer(None, at(7_000)), watch.is_evicting()),
            (None, true)
        );
        assert!(!watch.begin(at(7_009)) && watch.begin(at(7_010)));
    }

    #[test]
    fn on_a_cluster_the_watch_asks_every_range_even_if_a_server_is_silent() {
        const SILENT_RANGE: usize = 20;
        const EVICTING_RANGE: usize = 40;

        let mut watch = EvictionWatch::new(Duration::from_secs(600));
        let now = Timestamp::default();
        assert!(watch.begin(now));

        let mut told = Vec::new();
        for range in 0..RANGES {
            assert_eq!(
                (watch.asking(), range_of(key("idem:", range).as_bytes())),
                (Some(range), range)
            );
            let found = if range == EVICTING_RANGE {
                drops("allkeys-lru")
            } else {
                Eviction::Keeps
            };
            let answer = report(found, true).filter(|_| range != SILENT_RANGE);
            told.extend(watch.on_answer(answer, now));
        }

        assert_eq!(
            (told, watch.is_evicting(), watch.asking()),
            (vec![drops("allkeys-lru")], true, None)
        );
    }

    #[test]
    fn a_cluster_is_as_large_as_all_its_shards_and_as_full_as_the_fullest() {
        let shards = [("a", "10"), ("b", "90"), ("c", "20")];
        let mut watch = EvictionWatch::new(Duration::from_secs(600));
        watch.begin(Timestamp::default());

        while let Some(range) = watch.asking() {
            let (run_id, used) = shards[range % shards.len()];
            let words = [
                "memory",
                "100",
                "noeviction",
                "1",
                "7.0.15",
                "1",
                used,
                run_id,
            ];
            let reply = words.map(|word| Value::Bulk(word.as_bytes()));
            watch.on_answer(read(&reply), Timestamp::default());
        }

        assert_eq!(
            watch.memory(),
            Fill {
                used: 270,
                limit: 300
            }
        );
    }

    fn report(eviction: Eviction, is_cluster: bool) -> Option<ServerInfo> {
        Some(ServerInfo {
            eviction,
            is_cluster,
            ignores_min_replicas: false,
            is_without_aof: false,
            memory: Fill::default(),
            server_id: 0,
            has_synchronous_commits: None,
        })
    }
}

//! Periodically checks whether Redis evicts keys.
//!
//! If a record is evicted, its request can run again. Every record has an expiry, so the `volatile-*` policies evict it as the `allkeys-*`
//! ones do. `CONFIG` does not pass `redis_proxy`; a script's `INFO` does.

use std::borrow::Cow;
use std::fmt;
use std::time::Duration;

use super::resp::Value;
use crate::clock::Timestamp;

const SCRIPT: &str = concat!(
    "local function operation()\n",
    include_str!("scripts/eviction.lua"),
    "end\n",
    include_str!("scripts/now.lua"),
    include_str!("scripts/frame.lua")
);
/// The key suffix that routes the script to a shard. It is never written.
const KEY: &str = "eviction-check";
/// The delay before retrying an unanswered check.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
const LONGEST_POLICY: usize = 32;

/// What Redis does when its memory is full.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Eviction {
    /// It drops keys.
    Drops {
        /// `maxmemory-policy`.
        policy: String,
        /// `maxmemory`, which is not 0.
        maxmemory: u64,
    },
    /// It drops nothing: the policy is `noeviction`, or memory has no bound.
    Keeps,
    /// Redis doesn't report its policy.
    Unknown,
}

impl fmt::Display for Eviction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Drops { policy, maxmemory } => write!(
                f,
                "it evicts records when its memory is full (maxmemory {maxmemory}, maxmemory-policy {policy}), and a key \
                 whose record was evicted runs again: set maxmemory-policy noeviction, on a Redis that holds nothing else"
            ),
            Self::Keeps => f.write_str("it evicts nothing"),
            Self::Unknown => f.write_str(
                "whether it evicts records is unknown, because its ACL doesn't allow INFO: maxmemory-policy has to be \
                 noeviction",
            ),
        }
    }
}

/// The check's schedule and latest result.
#[derive(Debug)]
pub struct EvictionWatch {
    pause: Duration,
    next: Timestamp,
    known: Option<Eviction>,
}

impl EvictionWatch {
    /// Checks immediately, then every `pause`.
    #[must_use]
    pub const fn new(pause: Duration) -> Self {
        Self { pause, next: Timestamp::from_millis(0), known: None }
    }

    /// Returns whether a check is due, and if so schedules the next.
    pub fn is_due(&mut self, now: Timestamp) -> bool {
        let is_due = now >= self.next;
        if is_due {
            self.next = now.after(self.pause);
        }
        is_due
    }

    /// Records a result and returns it if it changed. An initial `Keeps` is not a change.
    pub fn on_answer(&mut self, found: Option<Eviction>, now: Timestamp) -> Option<Eviction> {
        let Some(found) = found else {
            self.next = now.after(self.pause.min(RETRY_PAUSE));
            return None;
        };
        let is_new = self.known.as_ref().unwrap_or(&Eviction::Keeps) != &found;
        self.known = Some(found.clone());
        is_new.then_some(found)
    }

    /// Whether Redis is known to evict.
    #[must_use]
    pub const fn is_evicting(&self) -> bool {
        matches!(self.known, Some(Eviction::Drops { .. }))
    }
}

pub(super) fn argv(key_prefix: &str, nonce: u64) -> Vec<Cow<'static, [u8]>> {
    let key = [key_prefix, KEY].concat().into_bytes();
    let words = [&b"EVAL"[..], SCRIPT.as_bytes(), b"1"].map(Cow::Borrowed);
    let arguments = [key, nonce.to_string().into_bytes(), u64::MAX.to_string().into_bytes()].map(Cow::Owned);
    words.into_iter().chain(arguments).collect()
}

/// Parses the script's reply; `None` if it is unexpected.
pub(super) fn read(words: &[Value<'_>]) -> Option<Eviction> {
    Some(match words {
        [Value::Bulk(b"memory"), Value::Bulk(maxmemory), Value::Bulk(policy)] => judge(maxmemory, policy),
        // A Lua list ends at the first nil.
        [Value::Bulk(b"memory" | b"unknown"), ..] => Eviction::Unknown,
        _ => return None,
    })
}

fn judge(maxmemory: &[u8], policy: &[u8]) -> Eviction {
    let number = |text: &[u8]| std::str::from_utf8(text).ok()?.parse::<u64>().ok();
    let is_word = |byte: &u8| byte.is_ascii_lowercase() || *byte == b'-';
    match (number(maxmemory), policy) {
        (Some(0), _) | (Some(_), b"noeviction") => Eviction::Keeps,
        (Some(maxmemory), policy)
            if (1..=LONGEST_POLICY).contains(&policy.len()) && policy.iter().all(is_word) =>
        {
            Eviction::Drops { policy: String::from_utf8_lossy(policy).into_owned(), maxmemory }
        }
        (_, _) => Eviction::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drops(policy: &str) -> Eviction {
        Eviction::Drops { policy: policy.to_owned(), maxmemory: 1_048_576 }
    }

    #[test]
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
            let values: Vec<_> = words.iter().map(|word| Value::Bulk(word.as_bytes())).collect();
            assert_eq!(read(&values), expected, "{words:?}");
        }
    }

    #[test]
    fn it_asks_at_once_and_then_from_time_to_time_and_says_what_is_news() {
        let at = |seconds: u64| Timestamp::from_millis(seconds * 1_000);
        let mut watch = EvictionWatch::new(Duration::from_secs(600));
        assert!(watch.is_due(at(5)) && !watch.is_due(at(604)) && watch.is_due(at(605)));
        for (found, told, is_evicting) in [
            (Eviction::Keeps, None, false),
            (drops("allkeys-lru"), Some(drops("allkeys-lru")), true),
            (drops("allkeys-lru"), None, true),
            (drops("volatile-lfu"), Some(drops("volatile-lfu")), true),
            (Eviction::Unknown, Some(Eviction::Unknown), false),
            (drops("allkeys-lru"), Some(drops("allkeys-lru")), true),
        ] {
            assert_eq!((watch.on_answer(Some(found), at(606)), watch.is_evicting()), (told, is_evicting));
        }
        // Without an answer nothing is known anew, and the next check comes soon.
        assert_eq!((watch.on_answer(None, at(700)), watch.is_evicting()), (None, true));
        assert!(!watch.is_due(at(709)) && watch.is_due(at(710)));
    }
}

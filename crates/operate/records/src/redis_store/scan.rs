//! Iterates over the records of a server with SCAN.

use std::time::Duration;

use idempotency::config::RecordFormat;

use super::{fetch, skim};
use crate::Error;
use crate::kind::StoreKind;
use crate::record::Found;
use crate::scan::{Completed, RECORD_ID_LEN, Read, Scan, is_hexadecimal};
use crate::session::{Node, describe};

/// The number of keys per SCAN call. Each call blocks Redis for a fraction of a millisecond.
const STEP: usize = 500;
/// If skimming has spared few records, so many steps go without it.
const STEPS_WITHOUT_SKIM: u32 = 8;

pub struct KeyScan {
    node: Node,
    pattern: String,
    /// `None` after the last step.
    cursor: Option<u64>,
    /// The form of most records in the latest step.
    likely: RecordFormat,
    /// How many steps are left until one skims. The first doesn't, because it must learn the form.
    until_skim: u32,
    /// About how many keys the server has, and how many of them the steps have passed.
    keys: u64,
    passed: u64,
}

impl KeyScan {
    /// Prepares a scan of the keys that start with `beginning`. It asks the server for its number
    /// of keys, for `progress`.
    pub fn new(mut node: Node, beginning: &str) -> Self {
        let keys = node.query(&redis::cmd("DBSIZE")).unwrap_or_default();
        let pattern = [&*escaped(beginning), "*"].concat();
        Self {
            node,
            pattern,
            cursor: Some(0),
            likely: RecordFormat::Hash,
            until_skim: 1,
            keys,
            passed: 0,
        }
    }

    /// Leaves out the completed records that are not needed, as long as that saves time.
    fn keys_to_read<'a>(
        &mut self,
        keys: &[&'a str],
        completed: Completed<'_>,
    ) -> Result<Vec<&'a str>, Error> {
        if self.until_skim > 0 {
            self.until_skim -= 1;
            return Ok(keys.to_vec());
        }

        let needed = skim::keys_to_read(&mut self.node, keys, self.likely, completed)?;
        if 4 * needed.len() > 3 * keys.len() {
            self.until_skim = STEPS_WITHOUT_SKIM;
        }
        Ok(needed)
    }

    /// Sends one SCAN, and returns the next cursor and the keys. The cursor 0 means the end.
    fn keys_from(&mut self, cursor: u64) -> Result<(u64, Vec<Vec<u8>>), Error> {
        let mut replies = self.node.query_each(|commands| {
            commands
                .cmd("SCAN")
                .arg(cursor)
                .arg("MATCH")
                .arg(&self.pattern)
                .arg("COUNT")
                .arg(STEP);
        })?;

        let reply = replies
            .each
            .pop_front()
            .transpose()
            .map_err(|error| self.node.failure(&error))?;
        let reply = reply.unwrap_or_default();
        redis::from_redis_value_ref(&reply).map_err(|_| {
            Error::store(format!(
                "Redis at {}: SCAN: {}",
                self.node.name(),
                describe(&reply)
            ))
        })
    }
}

impl Scan for KeyScan {
    fn server(&self) -> &str {
        self.node.name()
    }

    fn kind(&self) -> StoreKind {
        StoreKind::Redis
    }

    fn is_done(&self) -> bool {
        self.cursor.is_none()
    }

    fn is_only_open(&self) -> bool {
        false
    }

    fn progress(&self) -> (u64, u64) {
        (self.passed, self.keys)
    }

    fn step_with(
        &mut self,
        is_wanted: &mut dyn FnMut(&str) -> bool,
        completed: Completed<'_>,
    ) -> Result<Read, Error> {
        let Some(cursor) = self.cursor else {
            return Ok(Read::default());
        };

        let (next, keys) = self.keys_from(cursor)?;
        self.cursor = (next != 0).then_some(next);
        self.passed = self.passed.saturating_add(STEP as u64).min(self.keys);

        let keys = keys.iter().filter_map(|key| str::from_utf8(key).ok());
        let keys: Vec<&str> = keys
            .filter(|key| is_record_key(key) && is_wanted(key))
            .collect();
        let needed = self.keys_to_read(&keys, completed)?;
        let mut read = fetch::read(&mut self.node, &needed, self.likely, false)?;
        read.skipped = keys.len() - needed.len();

        let is_unlikely = |found: &&Found| found.form != self.likely;
        if read.found.iter().filter(is_unlikely).count() > keys.len() / 2 {
            self.likely = match self.likely {
                RecordFormat::Hash => RecordFormat::Compact,
                RecordFormat::Compact => RecordFormat::Hash,
            };
        }

        Ok(read)
    }

    fn take_busy_time(&mut self) -> Duration {
        self.node.take_busy_time()
    }
}

/// Whether a key has the filter's format: a prefix and a hash.
fn is_record_key(key: &str) -> bool {
    key.len()
        .checked_sub(RECORD_ID_LEN)
        .and_then(|at| key.get(at..))
        .is_some_and(is_hexadecimal)
}

/// Escapes text for a Redis glob pattern.
fn escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if matches!(c, '*' | '?' | '[' | ']' | '\\' | '^' | '-') {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    escaped
}

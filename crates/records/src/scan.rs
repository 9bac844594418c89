//! Iterates over a store's records with SCAN.

use idempotency::config::RecordFormat;

use crate::Error;
use crate::fetch::{self, Read};
use crate::session::{Node, Session, describe};

/// What the `instance` of a refusal has in front of its digits.
pub const INSTANCE: &str = "urn:envoy-idempotency:records/";
/// The number of keys per SCAN call. Each call blocks Redis for a fraction of a millisecond.
const STEP: usize = 500;
/// The length of a store key in hex digits.
pub const DIGITS: usize = 64;

/// A pass over the keys of one server. It may find a record twice, as SCAN does.
pub struct Scan {
    pub node: Node,
    pattern: String,
    /// `None` after the last step.
    cursor: Option<u64>,
    /// The form of most records in the latest step.
    likely: RecordFormat,
    /// About how many keys the server has, and how many the steps have passed.
    pub keys: u64,
    pub passed: u64,
}

impl Scan {
    /// Begins a pass over each server, for the keys that begin with `prefix`.
    pub fn of_each_server(session: Session, prefix: &str) -> Result<Vec<Self>, Error> {
        let begin = |mut node: Node| {
            let keys = node.query(&redis::cmd("DBSIZE")).unwrap_or_default();
            let pattern = [&*escaped(prefix), "*"].concat();
            Self { node, pattern, cursor: Some(0), likely: RecordFormat::Hash, keys, passed: 0 }
        };
        Ok(session.into_nodes()?.into_iter().map(begin).collect())
    }

    pub const fn is_done(&self) -> bool {
        self.cursor.is_none()
    }

    /// Reads the wanted ones of the next records, without their responses.
    pub fn step(&mut self, mut is_wanted: impl FnMut(&str) -> bool) -> Result<Read, Error> {
        let Some(cursor) = self.cursor else { return Ok(Read::default()) };
        let (next, keys) = self.keys_from(cursor)?;
        self.cursor = (next != 0).then_some(next);
        self.passed = self.passed.saturating_add(STEP as u64).min(self.keys);
        let keys = keys.iter().filter_map(|key| str::from_utf8(key).ok());
        let keys: Vec<&str> = keys.filter(|key| is_record_key(key) && is_wanted(key)).collect();
        let read = fetch::read(&mut self.node, &keys, self.likely, false)?;
        let compact = read.found.iter().filter(|found| found.form == RecordFormat::Compact).count();
        self.likely = if compact > read.found.len() / 2 { RecordFormat::Compact } else { RecordFormat::Hash };
        Ok(read)
    }

    fn keys_from(&mut self, cursor: u64) -> Result<(u64, Vec<Vec<u8>>), Error> {
        let mut replies = self.node.query_each(|commands| {
            commands.cmd("SCAN").arg(cursor).arg("MATCH").arg(&self.pattern).arg("COUNT").arg(STEP);
        })?;
        let reply = replies.each.pop_front().transpose().map_err(|error| self.node.failure(&error))?;
        let reply = reply.unwrap_or_default();
        redis::from_redis_value_ref(&reply)
            .map_err(|_| Error::store(format!("Redis at {}: SCAN: {}", self.node.name(), describe(&reply))))
    }
}

/// Whether a key has the filter's format: a prefix and a hash.
fn is_record_key(key: &str) -> bool {
    key.len().checked_sub(DIGITS).and_then(|at| key.get(at..)).is_some_and(is_hexadecimal)
}

/// Whether a text has only hexadecimal digits, in lower case.
pub fn is_hexadecimal(text: &str) -> bool {
    text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// The digits of a refusal's `instance`, pasted with or without its quotes. Any other text is returned as it is.
pub fn pasted(text: &str) -> &str {
    let urn = text.trim_matches(|c: char| c.is_whitespace() || matches!(c, '"' | ',' | '<' | '>'));
    urn.strip_prefix(INSTANCE).unwrap_or(text)
}

/// The key prefix for the first digits of a store key, such as those in the access log; `None` for any other text.
pub fn shortened(key: &str, key_prefix: &str) -> Option<String> {
    let digits = key.strip_prefix(key_prefix).unwrap_or(key).to_ascii_lowercase();
    let is_part = (4..DIGITS).contains(&digits.len()) && is_hexadecimal(&digits);
    is_part.then(|| [key_prefix, &digits].concat())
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

//! Iterates over a store's records with SCAN.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::fetch;
use super::record::Found;
use super::session::Session;
use crate::exit::Failure;
use crate::progress::Progress;

/// The number of keys per SCAN call. Each call blocks Redis for tens of microseconds.
const STEP: usize = 500;
/// The length of a store key in hex digits.
const DIGITS: usize = 64;

#[derive(Default)]
pub struct Scanned {
    pub records: usize,
    /// Keys that had moved to another server.
    pub moved: usize,
}

/// Calls `take` once for each record whose key begins with `prefix`.
pub fn scan(session: Session<'_>, prefix: &str, take: impl FnMut(Found)) -> Result<Scanned, Failure> {
    scan_where(session, prefix, |_| true, take)
}

/// Finds, in one pass, the keys of the records that begin with each of `beginnings`. These all begin with `prefix`.
pub fn completions<'a>(
    session: Session<'_>,
    prefix: &str,
    beginnings: &BTreeSet<&'a str>,
) -> Result<BTreeMap<&'a str, Vec<String>>, Failure> {
    let lengths: BTreeSet<usize> = beginnings.iter().map(|beginning| beginning.len()).collect();
    let beginnings_of = |key: &str| -> Vec<&'a str> {
        lengths.iter().filter_map(|length| beginnings.get(key.get(..*length)?).copied()).collect()
    };
    let mut found = BTreeMap::<_, Vec<_>>::new();
    let take = |record: Found| {
        for beginning in beginnings_of(&record.redis_key) {
            found.entry(beginning).or_default().push(record.redis_key.clone());
        }
    };
    scan_where(session, prefix, |key| !beginnings_of(key).is_empty(), take)?;
    Ok(found)
}

fn scan_where(
    session: Session<'_>,
    prefix: &str,
    is_wanted: impl Fn(&str) -> bool,
    mut take: impl FnMut(Found),
) -> Result<Scanned, Failure> {
    let (mut scanned, mut seen, mut progress) = (Scanned::default(), HashSet::new(), Progress::default());
    let pattern = [&*escaped(prefix), "*"].concat();
    for node in &mut session.into_nodes()? {
        let total: u64 = node.query(&redis::cmd("DBSIZE")).unwrap_or_default();
        let (mut cursor, mut looked_at) = (0_u64, 0_u64);
        loop {
            let mut command = redis::cmd("SCAN");
            command.arg(cursor).arg("MATCH").arg(&pattern).arg("COUNT").arg(STEP);
            let (next, keys): (u64, Vec<Vec<u8>>) = node.query(&command)?;
            looked_at = looked_at.saturating_add(STEP as u64);
            // SCAN may return duplicates.
            let keys: Vec<String> = keys
                .into_iter()
                .filter_map(|key| String::from_utf8(key).ok())
                .filter(|key| is_record_key(key) && is_wanted(key) && seen.insert(key.clone()))
                .collect();
            if !keys.is_empty() {
                let read = fetch::read(node, &keys, false)?;
                scanned.moved = scanned.moved.saturating_add(read.moved);
                scanned.records = scanned.records.saturating_add(read.found.len());
                read.found.into_iter().for_each(&mut take);
            }
            let name = node.name();
            progress.tell(|| {
                format!("{name}: {} of about {total} keys, {} records", looked_at.min(total), scanned.records)
            });
            if next == 0 {
                break;
            }
            cursor = next;
        }
    }
    progress.end();
    Ok(scanned)
}

/// Whether a key has the filter's format: a prefix and a hash.
fn is_record_key(key: &str) -> bool {
    key.len().checked_sub(DIGITS).and_then(|at| key.get(at..)).is_some_and(is_hexadecimal)
}

fn is_hexadecimal(text: &str) -> bool {
    text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// The digits of a refusal's `instance`, pasted with or without its quotes. Any other text is returned as it is.
pub fn pasted(text: &str) -> &str {
    let urn = text.trim_matches(|c: char| c.is_whitespace() || matches!(c, '"' | ',' | '<' | '>'));
    urn.strip_prefix("urn:envoy-idempotency:records/").unwrap_or(text)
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

//! Passes over all records of a store at full speed, and shows the progress.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use idempotency_records::record::Found;
use idempotency_records::scan::Scan;
use idempotency_records::session::Session;

use crate::exit::Failure;
use crate::progress::Progress;

#[derive(Default)]
pub struct Scanned {
    pub records: usize,
    /// Keys that had moved to another server.
    pub moved: usize,
}

/// Calls `take` once for each record whose key begins with `prefix`.
pub fn scan(session: Session, prefix: &str, take: impl FnMut(Found)) -> Result<Scanned, Failure> {
    scan_where(session, prefix, |_| true, take)
}

/// Finds, in one pass, the keys of the records that begin with each of `beginnings`. These all begin with `prefix`.
pub fn completions<'a>(
    session: Session,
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
    session: Session,
    prefix: &str,
    is_wanted: impl Fn(&str) -> bool,
    mut take: impl FnMut(Found),
) -> Result<Scanned, Failure> {
    let (mut scanned, mut seen, mut progress) = (Scanned::default(), HashSet::new(), Progress::default());
    for mut scan in Scan::of_each_server(session, prefix)? {
        while !scan.is_done() {
            let read = scan.step(|key| is_wanted(key) && seen.insert(key.to_owned()))?;
            scanned.moved = scanned.moved.saturating_add(read.moved);
            scanned.records = scanned.records.saturating_add(read.found.len());
            read.found.into_iter().for_each(&mut take);
            let Scan { node, keys, passed, .. } = &scan;
            progress.tell(|| {
                format!("{}: {passed} of about {keys} keys, {} records", node.name(), scanned.records)
            });
        }
    }
    progress.end();
    Ok(scanned)
}

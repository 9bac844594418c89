//! Passes over all records of a store, and shows the progress. A long pass over an SQL store
//! rests between its pages, so that the database has time for payments.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::thread;

use idempotency_records::clock;
use idempotency_records::pace::Pace;
use idempotency_records::record::Found;
use idempotency_records::scan::{Completed, RECORD_ID_LEN, Selection};
use idempotency_records::store::{Records, StoreKind};

use super::early;
use super::source::Source;
use crate::exit::Failure;
use crate::progress::Progress;

/// How many keys a scan remembers at least. All keys would take too much memory from a store service
/// on the same machine. When Redis shrinks its table, SCAN repeats only the keys just before its
/// cursor, but a key that moves to another server of a cluster can return at any time.
const RECENT_KEYS: usize = 25_000;

#[derive(Default)]
pub struct Scanned {
    pub records: usize,
    /// Keys that had moved to another server.
    pub moved: usize,
    /// Whether `records` leaves out the completed ones.
    pub is_only_open: bool,
}

/// The latest keys of a scan.
#[derive(Default)]
struct RecentKeys {
    newer: HashSet<String>,
    older: HashSet<String>,
}

/// Calls `take` once for each record of the selection, and may do so for others.
pub fn scan(
    records: Box<dyn Records>,
    selection: Selection<'_>,
    mut take: impl FnMut(Found),
) -> Result<Scanned, Failure> {
    let take = |found| {
        take(found);
        Ok(())
    };
    scan_where(records, selection, |_| true, Completed::All, take)
}

/// Like [`scan`], but shows the [early matches](early) first. If the selection has the full ID of a
/// record in Redis, it reads only that.
pub fn read_or_scan(
    source: &Source,
    selection: Selection<'_>,
    is_early_match: impl Fn(&Found) -> bool,
    completed: Completed<'_>,
    mut take: impl FnMut(Found) -> Result<(), Failure>,
) -> Result<Scanned, Failure> {
    let mut records = source.open()?;
    if let [record_id] = selection.beginnings
        && record_id.len() == RECORD_ID_LEN
        && source.store.kind() == StoreKind::Redis
        && let Ok(found) = records.read(&[selection.prefix, record_id].concat())
    {
        let records = usize::from(found.is_some());
        if let Some(found) = found {
            take(Found {
                response: None,
                ..found
            })?;
        }
        return Ok(Scanned {
            records,
            ..Scanned::default()
        });
    }

    early::show(source, selection, is_early_match);
    scan_where(records, selection, |_| true, completed, take)
}

/// Finds, in one pass, the keys of the records that begin with each of `beginnings`. These all
/// begin with `prefix`.
pub fn completions<'a>(
    records: Box<dyn Records>,
    prefix: &str,
    beginnings: &BTreeSet<&'a str>,
) -> Result<BTreeMap<&'a str, Vec<String>>, Failure> {
    let lengths: BTreeSet<usize> = beginnings.iter().map(|beginning| beginning.len()).collect();
    let beginnings_of = |key: &str| -> Vec<&'a str> {
        lengths
            .iter()
            .filter_map(|length| beginnings.get(key.get(..*length)?).copied())
            .collect()
    };

    let mut found = BTreeMap::<_, Vec<_>>::new();
    let take = |record: Found| {
        for beginning in beginnings_of(&record.name) {
            found
                .entry(beginning)
                .or_default()
                .push(record.name.clone());
        }
        Ok(())
    };

    let record_id: Vec<&str> = beginnings
        .iter()
        .filter_map(|beginning| beginning.strip_prefix(prefix))
        .collect();
    let selection = Selection {
        beginnings: &record_id,
        ..Selection::all(prefix)
    };
    scan_where(
        records,
        selection,
        |key| !beginnings_of(key).is_empty(),
        Completed::All,
        take,
    )?;
    Ok(found)
}

/// Scans the selection, and calls `take` once for each record whose key `is_wanted` accepts. Other
/// records are not read, and those that `completed` leaves out may only be counted. Only a key that
/// returns after more than [`RECENT_KEYS`] others is taken twice.
pub fn scan_where(
    records: Box<dyn Records>,
    selection: Selection<'_>,
    is_wanted: impl Fn(&str) -> bool,
    completed: Completed<'_>,
    mut take: impl FnMut(Found) -> Result<(), Failure>,
) -> Result<Scanned, Failure> {
    let mut scanned = Scanned::default();
    let mut seen = RecentKeys::default();
    let mut progress = Progress::default();
    let mut pace = Pace::default();

    for mut scan in records.scans(selection)? {
        scanned.is_only_open |= scan.is_only_open();
        let is_database = scan.kind() != StoreKind::Redis;
        let has_unique_keys = is_database && selection.beginnings.len() == 1;

        while !scan.is_done() {
            let mut is_new = |key: &str| is_wanted(key) && (has_unique_keys || seen.insert(key));
            let read = scan.step_with(&mut is_new, completed)?;
            scanned.moved = scanned.moved.saturating_add(read.moved);
            scanned.records = scanned
                .records
                .saturating_add(read.found.len() + read.skipped);
            for record in read.found {
                take(record)?;
            }

            let (passed, keys) = scan.progress();
            progress.show(|| {
                format!(
                    "{}: {passed} of about {keys} keys, {} records",
                    scan.server(),
                    scanned.records
                )
            });

            if is_database && !scan.is_done() {
                thread::sleep(pace.charge_step(&mut *scan, clock::now()));
            }
        }
    }

    progress.end();
    Ok(scanned)
}

impl RecentKeys {
    /// Remembers a key, and returns whether it is new.
    fn insert(&mut self, key: &str) -> bool {
        if self.newer.len() == RECENT_KEYS {
            self.older = std::mem::take(&mut self.newer);
        }
        !self.older.contains(key) && self.newer.insert(key.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_knows_its_recent_keys_and_forgets_the_others() {
        let mut seen = RecentKeys::default();
        for number in 0..3 * RECENT_KEYS {
            assert!(seen.insert(&number.to_string()));
            assert!(!seen.insert(&number.saturating_sub(RECENT_KEYS - 1).to_string()));
            assert!(seen.newer.len() + seen.older.len() <= 2 * RECENT_KEYS);
        }
    }
}

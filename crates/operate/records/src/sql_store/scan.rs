//! Iterates over ranges of keys, a page at a time.

use std::time::Duration;

use idempotency_sql_store::{Key, Listed, Page};

use super::{Database, row, unavailable};
use crate::kind::StoreKind;
use crate::scan::{Completed, RECORD_ID_LEN, Read, Scan, Selection};
use crate::{Error, clock};

/// The rows of a page.
const PAGE_ROWS: usize = 2_000;
/// A scan of this many rows is over too soon to matter, so it doesn't rest.
const UNPACED_ROWS: u64 = 10_000;
/// Even a quick page evicts the payments' rows from the database's cache, so it counts as this
/// long.
const MIN_PAGE_TIME: Duration = Duration::from_millis(21);
/// Unlike Redis, a database serves payments during a step, and only shares its processors and
/// disks. Counting a sixth of the step's time makes the rest four times as long as the step.
const BUSY_DIVISOR: u32 = 6;

pub struct RowScan {
    database: Database,
    prefix: String,
    /// The ranges that are left. The last one is being read.
    ranges: Vec<[Key; 2]>,
    after: Option<Key>,
    only_open: bool,
    keys: u64,
    passed: u64,
    busy: Duration,
}

impl RowScan {
    /// Prepares a scan of the selected ranges of keys. It may query the database, to choose between
    /// all rows and only the open ones, and to estimate their number.
    pub fn new(mut database: Database, selection: Selection<'_>) -> Result<Self, Error> {
        let Selection {
            prefix,
            beginnings,
            only_open,
        } = selection;
        let ranges: Vec<_> = beginnings
            .iter()
            .filter_map(|record_id| Key::range(prefix, record_id))
            .collect();

        // If all rows fit one page, the completed ones are read too, which gives exact totals.
        let only_open = match ranges.as_slice() {
            [range] if only_open => {
                let page = Page {
                    range,
                    after: None,
                    only_open: false,
                    max_rows: PAGE_ROWS,
                };
                let (rows, _) = database.backend.page(&page).map_err(unavailable)?;
                rows.len() == PAGE_ROWS
            }
            _ => only_open,
        };

        // Only a scan of all records needs an estimate, for which the database may have to count.
        // Every key begins with the empty text.
        let is_full_scan = !only_open && beginnings.contains(&"");
        let keys = if is_full_scan {
            database.backend.estimate_rows().map_err(unavailable)?
        } else {
            0
        };

        Ok(Self {
            database,
            prefix: prefix.to_owned(),
            ranges,
            after: None,
            only_open,
            keys,
            passed: 0,
            busy: Duration::ZERO,
        })
    }
}

impl Scan for RowScan {
    fn server(&self) -> &str {
        &self.database.name
    }

    fn kind(&self) -> StoreKind {
        self.database.kind
    }

    fn is_done(&self) -> bool {
        self.ranges.is_empty()
    }

    fn is_only_open(&self) -> bool {
        self.only_open
    }

    fn progress(&self) -> (u64, u64) {
        (self.passed, self.keys.max(self.passed))
    }

    fn step_with(
        &mut self,
        is_wanted: &mut dyn FnMut(&str) -> bool,
        _: Completed<'_>,
    ) -> Result<Read, Error> {
        let Some(range) = self.ranges.last() else {
            return Ok(Read::default());
        };

        let page = Page {
            range,
            after: self.after.as_ref(),
            only_open: self.only_open,
            max_rows: PAGE_ROWS,
        };
        let began = clock::now();
        let (rows, now) = self.database.backend.page(&page).map_err(unavailable)?;

        self.passed = self.passed.saturating_add(rows.len() as u64);
        self.after = match rows.last() {
            Some(last) if rows.len() == PAGE_ROWS => Some(last.key.clone()),
            _ => None,
        };
        if self.after.is_none() {
            self.ranges.pop();
        }

        let mut read = Read::default();
        for Listed { key, expires, head } in rows {
            // The range also has keys of other prefixes, and rows that are no records.
            let name = key.name();
            let is_record = name
                .strip_prefix(&self.prefix)
                .is_some_and(|record_id| record_id.len() == RECORD_ID_LEN);
            if !is_record || !is_wanted(&name) {
                continue;
            }

            if let Some(found) = row::interpret(self.database.kind, name, &head, expires, None, now)
                && (!self.only_open || found.state.is_open())
            {
                read.found.push(found);
            }
        }

        // Blocked payments wait for the scan of the open records, which has an index of its own.
        if !self.only_open && self.passed > UNPACED_ROWS {
            self.busy += began.elapsed().max(MIN_PAGE_TIME) / BUSY_DIVISOR;
        }
        Ok(read)
    }

    fn take_busy_time(&mut self) -> Duration {
        std::mem::take(&mut self.busy)
    }
}

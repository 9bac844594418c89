//! Scans all records of the store once, a page at a time. On Redis it rests between pages, as the
//! console does.

use std::time::{Duration, Instant};

use idempotency_records::Error;
use idempotency_records::clock;
use idempotency_records::pace::{Pace, Priority};
use idempotency_records::record::Found;
use idempotency_records::scan::{Completed, RECORD_ID_LEN, Scan, Selection};
use idempotency_records::store::Store;

use crate::metrics::Census;

/// The least time between two passes.
pub const PAUSE: Duration = Duration::from_secs(2);
/// Passes begin at least this many times as far apart as their steps take, which bounds the load on
/// a database.
const SPACING: u32 = 10;

pub struct Pass {
    scans: Vec<Box<dyn Scan>>,
    key_length: usize,
    began: Instant,
    worked: Duration,
    open: u64,
    /// The age of the oldest unresolved record, and when it had that age.
    oldest: Option<(Duration, Instant)>,
}

impl Pass {
    /// Starts a pass over the open records with this prefix. Each pass connects anew, and so finds
    /// the servers that a failover has chosen.
    pub fn begin(store: &Store, prefix: &str) -> Result<Self, Error> {
        let scans = store.open()?.scans(Selection {
            only_open: true,
            ..Selection::all(prefix)
        })?;
        let key_length = prefix.len().saturating_add(RECORD_ID_LEN);
        Ok(Self {
            scans,
            key_length,
            began: clock::now(),
            worked: Duration::ZERO,
            open: 0,
            oldest: None,
        })
    }

    /// The time until a server may get its next step; `None` at the end.
    pub fn time_to_next_step(&self, pace: &Pace) -> Option<Duration> {
        self.scans
            .iter()
            .filter(|scan| !scan.is_done())
            .map(|scan| remaining_rest(&**scan, pace))
            .min()
    }

    /// Takes a step on the server that is free first.
    pub fn step(&mut self, pace: &mut Pace) -> Result<Vec<Found>, Error> {
        let unfinished = self.scans.iter_mut().filter(|scan| !scan.is_done());
        let Some(scan) = unfinished.min_by_key(|scan| remaining_rest(&***scan, pace)) else {
            return Ok(Vec::new());
        };

        let began = clock::now();
        // Longer keys belong to another prefix that begins like this one.
        let read = scan.step_with(&mut |key| key.len() == self.key_length, Completed::None)?;
        self.worked += began.elapsed();

        pace.charge_step(&mut **scan, clock::now());
        Ok(read.found)
    }

    /// Counts an open record, and keeps its age if it is the oldest so far.
    pub fn count(&mut self, open: &Found) {
        self.open = self.open.saturating_add(1);
        if self.oldest_age().is_none_or(|oldest| open.age > oldest) {
            self.oldest = Some((open.age, clock::now()));
        }
    }

    /// Returns what it has counted, and when the next pass may begin.
    pub fn end(self) -> (Census, Instant) {
        let next = (clock::now() + PAUSE).max(self.began + self.worked * SPACING);
        let census = Census {
            open: self.open,
            oldest: self.oldest_age(),
        };
        (census, next)
    }

    fn oldest_age(&self) -> Option<Duration> {
        self.oldest
            .map(|(age, at)| age.saturating_add(at.elapsed()))
    }
}

fn remaining_rest(scan: &dyn Scan, pace: &Pace) -> Duration {
    pace.wait_for(scan.server(), Priority::Usual, clock::now())
}

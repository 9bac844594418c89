//! The thread of one survey. It goes on only while a page asks for its findings.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use idempotency_records::Error;
use idempotency_records::record::Found;
use idempotency_records::scan::{DIGITS, Scan};
use idempotency_records::session::{Session, Store};

use super::pace::Pace;
use super::query::Query;
use super::tally::Tally;
use crate::clock;

/// A survey that no page has asked for pauses after the first time, and ends after the second.
const PAUSE_AFTER: Duration = Duration::from_secs(4);
const END_AFTER: Duration = Duration::from_secs(300);

/// What all surveys of a console share.
pub struct Ground {
    pub store: Store,
    pub key_prefix: String,
    pub pace: Mutex<Pace>,
}

/// A pass over the records, for the overview or for a search.
pub struct Survey {
    /// `None` for the overview.
    pub query: Option<Query>,
    findings: Mutex<Findings>,
    /// Signals that a page has asked, or that the survey has ended.
    changed: Condvar,
}

#[derive(Clone)]
pub struct Findings {
    pub tally: Tally,
    pub progress: Progress,
    /// Records that moved to another server while they were read.
    pub moved: usize,
    pub began_ms: u64,
    pub began: Instant,
    pub asked: Instant,
}

#[derive(Clone)]
pub enum Progress {
    Running {
        percent: u64,
    },
    Done {
        at: Instant,
    },
    Failed {
        why: String,
    },
    /// Nobody waits for it any more.
    Dropped,
}

impl Survey {
    /// Begins with the rows of `tally`.
    pub fn start(ground: Arc<Ground>, query: Option<Query>, tally: Tally) -> Arc<Self> {
        let (now, progress) = (clock::now(), Progress::Running { percent: 0 });
        let findings =
            Findings { tally, progress, moved: 0, began_ms: clock::unix_ms(), began: now, asked: now };
        let survey = Arc::new(Self { query, findings: Mutex::new(findings), changed: Condvar::new() });
        let walker = Arc::clone(&survey);
        thread::spawn(move || {
            walker.end(match walker.walk(&ground) {
                Ok(()) => Progress::Done { at: clock::now() },
                Err(error) => Progress::Failed { why: error.message },
            });
        });
        survey
    }

    pub fn findings(&self) -> MutexGuard<'_, Findings> {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets the survey go on, and returns its findings when it ends or `patience` is over.
    pub fn ask(&self, patience: Duration) -> Findings {
        let mut findings = self.findings();
        findings.asked = clock::now();
        self.changed.notify_all();
        let waited = self.changed.wait_timeout_while(findings, patience, |findings| findings.is_running());
        waited.unwrap_or_else(PoisonError::into_inner).0.clone()
    }

    /// Ends the survey, unless it has ended.
    pub fn end(&self, end: Progress) {
        let mut findings = self.findings();
        if findings.is_running() {
            findings.progress = end;
        }
        self.changed.notify_all();
    }

    /// Digits get a pass of their own, which is several times as quick: Redis compares the keys, and few records are read.
    fn walk(&self, ground: &Ground) -> Result<(), Error> {
        let beginnings: Vec<&str> = match &self.query {
            None => vec![""],
            Some(Query { digits, id }) => {
                digits.as_deref().into_iter().chain(id.as_ref().map(|_| "")).collect()
            }
        };
        let pace = || ground.pace.lock().unwrap_or_else(PoisonError::into_inner);
        for (pass, beginning) in beginnings.iter().enumerate() {
            let session = Session::open(ground.store.clone())?;
            let mut scans = Scan::of_each_server(session, &[&ground.key_prefix, *beginning].concat())?;
            let wait_for = |scan: &Scan| pace().wait_for(scan.node.name(), clock::now());
            while let Some(scan) =
                scans.iter_mut().filter(|scan| !scan.is_done()).min_by_key(|scan| wait_for(scan))
            {
                thread::sleep(wait_for(scan));
                if !self.is_wanted() {
                    return Ok(());
                }
                // Longer keys belong to another prefix that begins like this one.
                let read = scan.step(|key| key.len() == ground.key_prefix.len() + DIGITS)?;
                let busy = scan.node.take_busy_time();
                pace().charge(scan.node.name(), busy, clock::now());
                let sum = |of: fn(&Scan) -> u64| scans.iter().map(of).sum::<u64>();
                let of_pass = 100 * sum(|scan| scan.passed) / sum(|scan| scan.keys).max(1);
                self.add(&read.found, read.moved, (100 * pass as u64 + of_pass) / beginnings.len() as u64);
            }
        }
        Ok(())
    }

    /// Waits while no page asks. Returns `false` once the survey is dropped.
    fn is_wanted(&self) -> bool {
        let is_paused =
            |findings: &mut Findings| findings.is_running() && findings.asked.elapsed() > PAUSE_AFTER;
        let waited = self.changed.wait_timeout_while(self.findings(), END_AFTER, is_paused);
        let (mut findings, wait) = waited.unwrap_or_else(PoisonError::into_inner);
        if wait.timed_out() {
            findings.progress = Progress::Dropped;
        }
        findings.is_running()
    }

    fn add(&self, records: &[Found], moved: usize, percent: u64) {
        let mut findings = self.findings();
        for found in records {
            match &self.query {
                Some(query) => findings.tally.add_if_match(found, query),
                None => findings.tally.count(found),
            }
        }
        findings.moved = findings.moved.saturating_add(moved);
        if findings.is_running() {
            findings.progress = Progress::Running { percent: percent.min(99) };
        }
    }
}

impl Findings {
    pub const fn is_running(&self) -> bool {
        matches!(self.progress, Progress::Running { .. })
    }
}

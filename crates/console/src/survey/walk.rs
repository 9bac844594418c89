//! The thread of one survey. It goes on only while a page asks for its findings.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use idempotency_records::Error;
use idempotency_records::record::Found;
use idempotency_records::scan::{DIGITS, Scan, Selection};
use idempotency_records::store::{Records, Store};

use super::pace::{Pace, Priority};
use super::query::Query;
use super::tally::Tally;
use crate::clock;

/// A survey that no page has asked for pauses after the first time, and ends after the second.
const PAUSE_AFTER: Duration = Duration::from_secs(4);
const END_AFTER: Duration = Duration::from_secs(300);
/// The least `timeout` that Redis can have.
const SHORTEST_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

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
    /// The `tally` and `began_ms` of an earlier survey, which pages get until this one ends.
    pub(super) previous: Option<(Tally, u64)>,
    began: Instant,
    asked: Instant,
    /// The sum of its pauses.
    paused: Duration,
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
    /// It is given up, and starts again if a page asks.
    Dropped,
}

impl Ground {
    /// Reads one record at once. The surveys make up for the time.
    pub fn read(&self, records: &mut dyn Records, digits: &str) -> Result<Option<Found>, Error> {
        let (found, load) = records.read_with_load(&[&self.key_prefix, digits].concat())?;
        if let Some((server, busy)) = load {
            self.pace().charge(&server, busy, clock::now());
        }
        Ok(found)
    }

    fn charge(&self, scan: &mut dyn Scan) {
        let busy = scan.take_busy_time();
        self.pace().charge(scan.server(), busy, clock::now());
    }

    fn pace(&self) -> MutexGuard<'_, Pace> {
        self.pace.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Survey {
    /// `hints` are the digits of the records to read first.
    pub fn start(ground: Arc<Ground>, query: Option<Query>, hints: Vec<String>) -> Arc<Self> {
        let (now, progress, tally) = (clock::now(), Progress::Running { percent: 0 }, Tally::default());
        let findings = Findings {
            tally,
            progress,
            moved: 0,
            began_ms: clock::unix_ms(),
            previous: None,
            began: now,
            asked: now,
            paused: Duration::ZERO,
        };
        let survey = Arc::new(Self { query, findings: Mutex::new(findings), changed: Condvar::new() });
        let walker = Arc::clone(&survey);
        thread::spawn(move || {
            walker.end(match walker.walk(&ground, &hints) {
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
        let mut findings = waited.unwrap_or_else(PoisonError::into_inner).0.clone();
        if let Some(previous) = findings.previous.take().filter(|_| findings.is_running()) {
            (findings.tally, findings.began_ms) = previous;
        }
        findings
    }

    /// Ends the survey, unless it has ended.
    pub fn end(&self, end: Progress) {
        let mut findings = self.findings();
        if findings.is_running() {
            findings.progress = end;
        }
        self.changed.notify_all();
    }

    /// Digits get a pass of their own, which is several times as quick: the store compares the keys, and few records are read.
    fn walk(&self, ground: &Ground, mut hints: &[String]) -> Result<(), Error> {
        let of_digits =
            self.query.as_ref().and_then(Query::likely_digits).map(|digits| (digits, Priority::Urgent));
        let of_all =
            self.query.as_ref().is_none_or(|query| query.id.is_some()).then_some(("", Priority::Usual));
        let passes: Vec<_> = of_digits.into_iter().chain(of_all).collect();
        for (at, (beginning, priority)) in passes.iter().enumerate() {
            let percent = |of_pass| (100 * at as u64 + of_pass) / passes.len() as u64;
            let mut records = ground.store.open()?;
            for digits in std::mem::take(&mut hints) {
                self.add(ground.read(&mut *records, digits)?.as_slice(), 0, 0);
            }
            let selection =
                Selection { prefix: &ground.key_prefix, beginnings: &[beginning], only_open: false };
            let scans = records.scans(Selection { only_open: beginning.is_empty(), ..selection })?;
            if scans.iter().any(|scan| scan.is_only_open()) {
                // An index gives those that need an operator at once. The others follow.
                self.pass(ground, scans, *priority, |_| true, |_| percent(0))?;
                let scans = ground.store.open()?.scans(selection)?;
                self.pass(ground, scans, *priority, |found| !found.state.is_open(), percent)?;
            } else {
                self.pass(ground, scans, *priority, |_| true, percent)?;
            }
            if !self.findings().is_running() {
                break;
            }
        }
        Ok(())
    }

    /// Always steps on the server that is free first. `percent` turns the progress of this pass into that of the survey.
    fn pass(
        &self,
        ground: &Ground,
        mut scans: Vec<Box<dyn Scan>>,
        priority: Priority,
        counts: fn(&Found) -> bool,
        percent: impl Fn(u64) -> u64,
    ) -> Result<(), Error> {
        let wait_for = |scan: &dyn Scan| ground.pace().wait_for(scan.server(), priority, clock::now());
        while let Some(scan) =
            scans.iter_mut().filter(|scan| !scan.is_done()).min_by_key(|scan| wait_for(&***scan))
        {
            thread::sleep(wait_for(&**scan));
            let Some(pause) = self.wait_until_wanted() else { break };
            // Longer keys belong to another prefix that begins like this one.
            let step = scan.step(&mut |key| key.len() == ground.key_prefix.len() + DIGITS);
            if step.is_err() && pause > SHORTEST_IDLE_TIMEOUT {
                // The server may be well, and have closed an idle connection.
                self.end(Progress::Dropped);
            }
            let mut read = step?;
            read.found.retain(counts);
            ground.charge(&mut **scan);
            match priority {
                Priority::Urgent if scan.is_done() => ground.pace().release(scan.server()),
                Priority::Urgent => ground.pace().reserve(scan.server()),
                Priority::Usual => {}
            }
            let passed: u64 = scans.iter().map(|scan| scan.progress().0).sum();
            let of_pass = 100 * passed / scans.iter().map(|scan| scan.progress().1).sum::<u64>().max(1);
            self.add(&read.found, read.moved, percent(of_pass));
        }
        Ok(())
    }

    /// Waits while no page asks. Returns for how long, or `None` once the survey is dropped.
    fn wait_until_wanted(&self) -> Option<Duration> {
        let began = clock::now();
        let is_paused =
            |findings: &mut Findings| findings.is_running() && findings.asked.elapsed() > PAUSE_AFTER;
        let waited = self.changed.wait_timeout_while(self.findings(), END_AFTER, is_paused);
        let (mut findings, wait) = waited.unwrap_or_else(PoisonError::into_inner);
        if wait.timed_out() {
            findings.progress = Progress::Dropped;
        }
        let pause = began.elapsed();
        findings.paused += pause;
        findings.is_running().then_some(pause)
    }

    fn add(&self, records: &[Found], moved: usize, percent: u64) {
        let mut findings = self.findings();
        for found in records {
            findings.tally.add(found, self.query.as_ref());
        }
        findings.moved = findings.moved.saturating_add(moved);
        if findings.is_running() {
            findings.progress = Progress::Running { percent: percent.min(99) };
        }
    }
}

impl Findings {
    /// For how long the survey has run until `end`, without its pauses.
    pub fn took(&self, end: Instant) -> Duration {
        end.duration_since(self.began).saturating_sub(self.paused)
    }

    pub const fn is_running(&self) -> bool {
        matches!(self.progress, Progress::Running { .. })
    }
}

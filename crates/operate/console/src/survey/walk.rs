//! The thread that scans the records for a survey. It runs only while a page polls it. All surveys
//! share one throttle, which lets each server rest in proportion to how long they kept it busy.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use idempotency::config::Config;
use idempotency::record::encryption::Encryption;
use idempotency_records::clock;
use idempotency_records::pace::{Pace, Priority};
use idempotency_records::record::Found;
use idempotency_records::ring::Ring;
use idempotency_records::scan::{Completed, Outline, RECORD_ID_LEN, Scan, Selection};
use idempotency_records::search::Search;
use idempotency_records::store::{Records, Store, StoreKind};
use idempotency_records::{Error, seal};

use super::PAGE_WAIT;
use super::head_start::HeadStart;
use super::query::Query;
use super::sequel;
use super::tally::Tally;

/// A survey pauses when no page has asked for it for this long.
const PAUSE_AFTER: Duration = Duration::from_secs(4);
/// A survey is dropped when it has been paused for this long.
const END_AFTER: Duration = Duration::from_secs(300);
/// The least `timeout` that Redis can have.
const MIN_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// What all surveys of a console share.
pub struct Shared {
    pub store: Store,
    pub key_prefix: String,
    pub pace: Mutex<Pace>,
}

/// A pass over the records, for the overview or for a search.
pub struct Survey {
    /// `None` for the overview.
    pub query: Option<Query>,
    /// The keys that decrypt labels.
    keys: Encryption,
    findings: Mutex<Findings>,
    /// Signals that a page has asked, or that the survey has ended.
    changed: Condvar,
}

#[derive(Clone)]
pub struct Findings {
    pub tally: Tally,
    pub progress: Progress,
    pub search_area: SearchArea,
    /// Records that moved to another server while they were read.
    pub moved: usize,
    pub began_ms: u64,
    /// The `tally` and `began_ms` of an earlier survey, which pages get until this one ends.
    pub(super) previous: Option<(Tally, u64)>,
    /// When the scan has ended that this survey has taken its records from, if it has run none.
    source_end: Option<Instant>,
    began: Instant,
    asked: Instant,
    /// The sum of its pauses.
    paused: Duration,
}

/// Where a survey looks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SearchArea {
    /// Wherever a match can be.
    All,
    /// In the index of open records.
    Open,
    /// Under the store keys that were computed from a key and its caller.
    Computed,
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
        at: Instant,
    },
    /// The survey is given up, and starts again if a page asks.
    Dropped,
}

impl Shared {
    /// Reads one record without waiting for the pace. The time that it takes delays later scans.
    pub fn read(&self, records: &mut dyn Records, key: &str) -> Result<Option<Found>, Error> {
        let (found, load) = records.read_with_load(key)?;
        if let Some((server, busy)) = load {
            self.pace().charge(&server, busy, clock::now());
        }
        Ok(found)
    }

    /// Delays the next step on the scan's server. An urgent scan keeps that step for itself, ahead
    /// of other surveys.
    fn schedule_next_step(&self, scan: &mut dyn Scan, priority: Priority) {
        self.pace().charge_step(scan, clock::now());
        match priority {
            Priority::Urgent if scan.is_done() => self.pace().release(scan.server()),
            Priority::Urgent => self.pace().reserve(scan.server()),
            Priority::Usual => {}
        }
    }

    fn pace(&self) -> MutexGuard<'_, Pace> {
        self.pace.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Survey {
    /// Starts a survey on a thread of its own. `hints` are the keys of the records to read first.
    /// `earlier` are the findings that its page [can follow](sequel::can_follow).
    pub fn start(
        shared: Arc<Shared>,
        query: Option<Query>,
        config: Option<&Config>,
        hints: Vec<String>,
        earlier: Option<Findings>,
    ) -> Arc<Self> {
        let now = clock::now();
        let mut tally = Tally::default();
        if let Some(query) = &query {
            let rules = config
                .map(|config| config.rules.as_slice())
                .unwrap_or_default();
            tally.search = Search::new(query.clues.clone(), rules, &shared.key_prefix);
        }

        let keys = seal::label_keys(config.and_then(|config| config.protect.as_ref()));
        let findings = Findings {
            tally,
            progress: Progress::Running { percent: 0 },
            search_area: SearchArea::All,
            moved: 0,
            began_ms: clock::unix_ms(),
            previous: None,
            source_end: None,
            began: now,
            asked: now,
            paused: Duration::ZERO,
        };
        let survey = Arc::new(Self {
            query,
            keys,
            findings: Mutex::new(findings),
            changed: Condvar::new(),
        });

        let walker = Arc::clone(&survey);
        thread::spawn(move || {
            let end = match walker.walk(&shared, &hints, earlier) {
                Ok(()) => Progress::Done { at: clock::now() },
                Err(error) => Progress::Failed {
                    why: error.message,
                    at: clock::now(),
                },
            };
            walker.end(end);
        });
        survey
    }

    pub fn findings(&self) -> MutexGuard<'_, Findings> {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets the survey go on, and returns its findings when it ends or `timeout` is over.
    pub fn resume_and_wait(&self, timeout: Duration) -> Findings {
        let mut findings = self.findings();
        findings.asked = clock::now();
        self.changed.notify_all();

        let waited = self
            .changed
            .wait_timeout_while(findings, timeout, |findings| findings.is_running());
        let mut findings = waited.unwrap_or_else(PoisonError::into_inner).0.clone();

        if let Some((tally, began_ms)) = findings.previous.take()
            && findings.is_running()
        {
            findings.tally = tally;
            findings.began_ms = began_ms;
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

    /// Reads the records for this survey. A search takes the quickest ways first: computed store
    /// keys, the `hints`, a scan for its record ID, and then all records, as far as each is needed.
    fn walk(
        &self,
        shared: &Shared,
        hints: &[String],
        earlier: Option<Findings>,
    ) -> Result<(), Error> {
        let Some(query) = &self.query else {
            return self.read_all(shared, |percent| percent);
        };

        if let Some(earlier) = earlier
            && self.follow(shared, query, earlier)?
        {
            return Ok(());
        }

        let search = self.findings().tally.search.clone();
        self.read_and_list(shared, &search.store_keys())?;
        if !query.is_thorough && !search.needs_scan() {
            self.findings().search_area = SearchArea::Computed;
            return Ok(());
        }

        self.read_and_list(shared, hints)?;
        self.scan_for(shared, query)
    }

    /// Fills the page from an earlier survey's findings, and returns whether that was possible.
    fn follow(&self, shared: &Shared, query: &Query, earlier: Findings) -> Result<bool, Error> {
        let mut records = shared.store.open()?;
        let read = |record_id: &str| {
            let key = [&shared.key_prefix, record_id].concat();
            let mut found = shared.read(&mut *records, &key)?;
            if let Some(found) = &mut found {
                seal::reveal_labels(found, &self.keys);
            }
            Ok(found)
        };
        let Some(listed) = sequel::fill(&earlier.tally.listed, query, read)? else {
            return Ok(false);
        };

        let mut findings = self.findings();
        findings.source_end = earlier.slow_scan_end();
        findings.began_ms = earlier.began_ms;
        findings.search_area = earlier.search_area;
        findings.moved = earlier.moved;
        findings.tally = Tally {
            listed,
            ..earlier.tally
        };
        Ok(true)
    }

    /// Scans for the query's record ID, if it has one, and then reads all records if it has more.
    fn scan_for(&self, shared: &Shared, query: &Query) -> Result<(), Error> {
        // A record ID gets a pass of its own, which is several times as quick: the store compares
        // the keys, and few records are read.
        let is_redis = shared.store.kind() == StoreKind::Redis;
        let record_id = if is_redis {
            query.likely_record_id()
        } else {
            query.record_id.as_deref()
        };
        let Some(record_id) = record_id else {
            return self.read_all(shared, |percent| percent);
        };

        let (passes, take): (u64, fn(&Self, &mut Tally, &Found)) = if query.is_only_record_id() {
            (1, Self::add)
        } else {
            (2, Self::list_early)
        };
        let selection = Selection {
            beginnings: &[record_id],
            ..Selection::all(&shared.key_prefix)
        };
        let scans = shared.store.open()?.scans(selection)?;
        self.run_scans(
            shared,
            scans,
            selection,
            Priority::Urgent,
            take,
            |percent| percent / passes,
        )?;
        if query.is_only_record_id() || !self.findings().is_running() {
            return Ok(());
        }

        self.read_all(shared, |percent| 50 + percent / 2)
    }

    /// Reads the records with these keys, and lists those that match the search.
    fn read_and_list(&self, shared: &Shared, keys: &[String]) -> Result<(), Error> {
        if keys.is_empty() {
            return Ok(());
        }

        let mut records = shared.store.open()?;
        for key in keys {
            if let Some(mut found) = shared.read(&mut *records, key)? {
                seal::reveal_labels(&mut found, &self.keys);
                self.list_early(&mut self.findings().tally, &found);
            }
        }
        Ok(())
    }

    /// Tallies the store's records, the open ones first if it has an index of them. `percent` turns
    /// the progress of this step into that of the survey.
    fn read_all(&self, shared: &Shared, percent: fn(u64) -> u64) -> Result<(), Error> {
        let all = Selection::all(&shared.key_prefix);
        let open = Selection {
            only_open: true,
            ..all
        };
        let scans = shared.store.open()?.scans(open)?;
        if !scans.iter().any(|scan| scan.is_only_open()) {
            return self.run_scans(shared, scans, open, Priority::Usual, Self::add, percent);
        }

        // The index gives the open records at once. A search reads the others only if it asks for
        // them.
        self.run_scans(shared, scans, open, Priority::Usual, Self::add, |_| {
            percent(0)
        })?;
        match &self.query {
            Some(query) if query.filter.admits_only_open() => Ok(()),
            Some(query) if !query.is_thorough && !query.filter.admits_no_open() => {
                self.findings().search_area = SearchArea::Open;
                Ok(())
            }
            Some(_) | None => {
                let scans = shared.store.open()?.scans(all)?;
                self.run_scans(
                    shared,
                    scans,
                    all,
                    Priority::Usual,
                    Self::add_unless_open,
                    percent,
                )
            }
        }
    }

    /// Runs the scans to their end at the shared pace, and gives each record to `take`. Each step
    /// goes to the server that is free first. `percent` turns the progress of this pass into that
    /// of the survey. On Redis, the records that the ring names come first.
    fn run_scans(
        &self,
        shared: &Shared,
        mut scans: Vec<Box<dyn Scan>>,
        selection: Selection<'_>,
        priority: Priority,
        take: fn(&Self, &mut Tally, &Found),
        percent: impl Fn(u64) -> u64,
    ) -> Result<(), Error> {
        let delay_of = |scan: &dyn Scan| {
            shared
                .pace()
                .wait_for(scan.server(), priority, clock::now())
        };
        let computed_keys = self.findings().tally.search.store_keys();
        let is_needed = |outline: &Outline<'_>| {
            let Some(query) = &self.query else {
                self.findings().tally.count_completed(outline);
                return false;
            };
            query.may_match(outline, &shared.key_prefix)
                || computed_keys.iter().any(|key| key == outline.name)
        };
        let completed = match &self.query {
            Some(query) if query.filter.admits_only_open() => Completed::None,
            // Only the whole record shows that it is damaged.
            Some(query) if query.filter.state == "unreadable" => Completed::All,
            Some(query) if query.is_only_record_id() => Completed::All,
            Some(_) | None => Completed::Matching(&is_needed),
        };

        let mut head_start = HeadStart::new(Ring::for_store(&shared.store, &shared.key_prefix));
        let began = clock::now();
        self.read_ring(shared, &mut head_start, take);
        // Redis may have closed the idle connections meanwhile.
        if began.elapsed() > MIN_IDLE_TIMEOUT / 2 {
            scans = shared.store.open()?.scans(selection)?;
        }

        while let Some(scan) = scans
            .iter_mut()
            .filter(|scan| !scan.is_done())
            .min_by_key(|scan| delay_of(&***scan))
        {
            thread::sleep(delay_of(&**scan));
            let Some(pause) = self.wait_until_wanted() else {
                break;
            };

            // Longer keys belong to another prefix that begins like this one.
            let mut is_new = |key: &str| {
                key.len() == shared.key_prefix.len() + RECORD_ID_LEN && !head_start.has_taken(key)
            };
            let step = scan.step_with(&mut is_new, completed);
            if step.is_err() && pause > MIN_IDLE_TIMEOUT {
                // The server may be well, and have closed an idle connection.
                self.end(Progress::Dropped);
            }
            let mut read = step?;
            for found in &mut read.found {
                seal::reveal_labels(found, &self.keys);
            }

            shared.schedule_next_step(&mut **scan, priority);

            let pass_percent = percent_passed(&scans);
            let mut findings = self.findings();
            for found in &read.found {
                take(self, &mut findings.tally, found);
            }
            findings.moved = findings.moved.saturating_add(read.moved);
            if findings.is_running() {
                findings.progress = Progress::Running {
                    percent: percent(pass_percent).min(99),
                };
            }
            drop(findings);

            self.read_ring(shared, &mut head_start, take);
        }
        Ok(())
    }

    /// Takes the ring's steps until it is the scan's turn, and gives each record to `take`.
    fn read_ring(
        &self,
        shared: &Shared,
        head_start: &mut HeadStart,
        take: fn(&Self, &mut Tally, &Found),
    ) {
        let only_record_id = self
            .query
            .as_ref()
            .filter(|query| query.is_only_record_id());
        let is_wanted = |key: &str| {
            let record_id = key.strip_prefix(&shared.key_prefix).unwrap_or(key);
            only_record_id.is_none_or(|query| query.matches_record_id(record_id))
        };

        loop {
            let turn = head_start.next_turn(&shared.pace());
            let Some(delay) = turn else {
                return;
            };
            thread::sleep(delay);
            if self.wait_until_wanted().is_none() {
                return;
            }

            let mut records = head_start.step(is_wanted);
            head_start.charge(&mut shared.pace());
            for found in &mut records {
                seal::reveal_labels(found, &self.keys);
            }

            let mut findings = self.findings();
            for found in &records {
                // The scan may have counted it already, perhaps as running.
                if self.query.is_none() {
                    findings.tally.replace(found.record_id(), None, None);
                }
                take(self, &mut findings.tally, found);
            }
            drop(findings);

            if !head_start.is_ahead() {
                return;
            }
        }
    }

    /// Waits while no page asks. Returns for how long, or `None` once the survey is dropped.
    fn wait_until_wanted(&self) -> Option<Duration> {
        let began = clock::now();
        let is_paused = |findings: &mut Findings| {
            findings.is_running() && findings.asked.elapsed() > PAUSE_AFTER
        };
        let waited = self
            .changed
            .wait_timeout_while(self.findings(), END_AFTER, is_paused);
        let (mut findings, wait) = waited.unwrap_or_else(PoisonError::into_inner);

        if wait.timed_out() {
            findings.progress = Progress::Dropped;
        }
        let pause = began.elapsed();
        findings.paused += pause;
        findings.is_running().then_some(pause)
    }

    fn add(&self, tally: &mut Tally, found: &Found) {
        tally.add(found, self.query.as_ref());
    }

    /// Tallies a record, unless the earlier pass over the index of open records has done so.
    fn add_unless_open(&self, tally: &mut Tally, found: &Found) {
        if !found.state.is_open() {
            self.add(tally, found);
        }
    }

    fn list_early(&self, tally: &mut Tally, found: &Found) {
        if let Some(query) = &self.query {
            tally.list_early(found, query);
        }
    }
}

impl Findings {
    /// For how long the survey has run until `end`, without its pauses.
    pub fn took(&self, end: Instant) -> Duration {
        end.duration_since(self.began).saturating_sub(self.paused)
    }

    /// When the scan behind these findings has ended, if it took longer than a page waits.
    pub fn slow_scan_end(&self) -> Option<Instant> {
        let Progress::Done { at } = self.progress else {
            return None;
        };
        self.source_end
            .or_else(|| (self.took(at) > PAGE_WAIT).then_some(at))
    }

    pub const fn is_running(&self) -> bool {
        matches!(self.progress, Progress::Running { .. })
    }
}

/// How far these scans are together.
fn percent_passed(scans: &[Box<dyn Scan>]) -> u64 {
    let mut passed = 0;
    let mut total = 0;
    for scan in scans {
        let (scan_passed, scan_total) = scan.progress();
        passed += scan_passed;
        total += scan_total;
    }
    100 * passed / total.max(1)
}

//! Surveys: background scans of the store, for the overview or a search. They are throttled, so
//! that Redis can still serve payments. Pages poll their progress and their results.

pub mod filter;
mod head_start;
mod paging;
mod query;
mod row;
mod sequel;
mod tally;
mod walk;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use idempotency::config::Config;
use idempotency_records::Error;
use idempotency_records::record::Found;
use idempotency_records::scan::RECORD_ID_LEN;
use idempotency_records::store::{Store, StoreKind};

pub use self::paging::Paging;
pub use self::query::Query;
pub use self::row::Row;
pub use self::tally::{MAX_MATCHES, Shortlist};
pub use self::walk::{Findings, Progress, SearchArea};
use self::walk::{Shared, Survey};

/// The most surveys that are kept. A further one replaces the search that was asked for longest
/// ago.
const MAX_SURVEYS: usize = 8;
/// How long a page waits for the end of its survey, before it shows what there is.
const PAGE_WAIT: Duration = Duration::from_millis(700);
/// An overview that stays open is repeated after this many times as long as it took.
const RECOUNT_FACTOR: u32 = 10;
/// For how long the end of a survey tells an open overview whether the store is up.
const FRESH_FOR: Duration = Duration::from_secs(3);

/// Why a page asks for a survey.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Visit {
    /// The page is opened. A survey is repeated once it has been over for as long as it took, so a
    /// small store is always read anew.
    Load,
    /// The page is open, and fills itself in.
    Poll,
    /// The operator wants a new survey.
    Again,
}

/// The surveys that are running or can be reused: at most one for the overview, and one for each
/// search.
pub struct Surveys {
    shared: Arc<Shared>,
    kept: Mutex<Vec<Arc<Survey>>>,
}

impl Surveys {
    pub fn new(store: Store, key_prefix: String) -> Self {
        Self {
            shared: Arc::new(Shared {
                store,
                key_prefix,
                pace: Mutex::default(),
            }),
            kept: Mutex::default(),
        }
    }

    /// Starts or continues the survey for `query`, or for the overview without one, and returns its
    /// findings after a short wait. Only a new survey calls `config`.
    pub fn start_or_poll(
        &self,
        query: Option<Query>,
        visit: Visit,
        config: impl FnOnce() -> Option<Config>,
    ) -> Findings {
        self.reuse_or_start(query, visit, config)
            .resume_and_wait(PAGE_WAIT)
    }

    /// Reads one key, unless the survey runs or has just ended. A large store is counted too rarely
    /// for a count to notice an outage.
    pub fn check_store(&self, findings: &Findings) -> Result<(), Error> {
        if matches!(findings.progress, Progress::Done { at } if at.elapsed() > FRESH_FOR) {
            let key = self.shared.key_prefix.clone() + &"0".repeat(RECORD_ID_LEN);
            self.shared.read(&mut *self.shared.store.open()?, &key)?;
        }
        Ok(())
    }

    /// Tells the surveys that list a record what it is after a change: `None` if it is gone.
    pub fn refresh(&self, record_id: &str, present: Option<&Found>) {
        for survey in self.drop_previous_and_find(record_id) {
            let mut findings = survey.findings();
            findings
                .tally
                .replace(record_id, present, survey.query.as_ref());
        }
    }

    /// Gives up the surveys that list a record which has changed, and can't be read since.
    pub fn invalidate(&self, record_id: &str) {
        for survey in self.drop_previous_and_find(record_id) {
            survey.findings().progress = Progress::Dropped;
        }
    }

    /// Discards the `previous` tally of every survey, which can't be updated after a change.
    /// Returns the surveys that list the record with this ID.
    fn drop_previous_and_find(&self, record_id: &str) -> Vec<Arc<Survey>> {
        for survey in self.kept().iter() {
            survey.findings().previous = None;
        }

        self.kept()
            .iter()
            .filter(|survey| {
                survey
                    .findings()
                    .tally
                    .rows()
                    .any(|row| row.record_id == record_id)
            })
            .cloned()
            .collect()
    }

    /// Returns the kept survey for `query` if it can be reused, and otherwise starts a new one. The
    /// list is in order of last use, so a full one drops its first search.
    fn reuse_or_start(
        &self,
        query: Option<Query>,
        visit: Visit,
        config: impl FnOnce() -> Option<Config>,
    ) -> Arc<Survey> {
        let mut kept = self.kept();
        let mut outdated = None;
        if let Some(index) = kept.iter().position(|survey| survey.query == query) {
            let survey = kept.remove(index);
            if is_reusable(&survey, visit) {
                kept.push(Arc::clone(&survey));
                return survey;
            }
            survey.end(Progress::Dropped);
            outdated = Some(survey.findings().clone());
        }

        if kept.len() >= MAX_SURVEYS
            && let Some(index) = kept.iter().position(|survey| survey.query.is_some())
        {
            kept.remove(index).end(Progress::Dropped);
        }

        // Only Redis needs hints: a database has an index of the records that the overview lists.
        let is_slow = self.shared.store.kind() == StoreKind::Redis;
        let hints = match &query {
            Some(query) if is_slow => likely_keys(&kept, query, &self.shared.key_prefix),
            _ => Vec::new(),
        };
        let earlier = match &query {
            Some(query) if is_slow => findings_to_follow(&kept, query, outdated.as_ref()),
            _ => None,
        };
        let shared = Arc::clone(&self.shared);
        let survey = Survey::start(shared, query, config().as_ref(), hints, earlier);

        // During an automatic recount, an open page keeps showing the previous lists.
        if visit == Visit::Poll
            && let Some(old) = outdated
            && matches!(old.progress, Progress::Done { .. })
            && !old.tally.listed.is_used_up()
        {
            survey.findings().previous = Some((old.tally, old.began_ms));
        }

        kept.push(Arc::clone(&survey));
        survey
    }

    fn kept(&self) -> MutexGuard<'_, Vec<Arc<Survey>>> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the store keys of the overview's rows that resemble `query`. A search reads these first,
/// as its hints.
fn likely_keys(surveys: &[Arc<Survey>], query: &Query, key_prefix: &str) -> Vec<String> {
    let Some(overview) = surveys.iter().find(|survey| survey.query.is_none()) else {
        return Vec::new();
    };
    let findings = overview.findings();
    let matches = findings.tally.rows().filter(|row| query.resembles(row));
    matches
        .map(|row| [key_prefix, &row.record_id].concat())
        .collect()
}

/// Returns the latest findings that can fill the page of `query` without a scan. `outdated` are the
/// page's own. They serve if their rows are used up, and otherwise the page wants newer ones.
fn findings_to_follow(
    surveys: &[Arc<Survey>],
    query: &Query,
    outdated: Option<&Findings>,
) -> Option<Findings> {
    if let Some(old) = outdated
        && old.tally.listed.is_used_up()
    {
        return sequel::can_follow(query, query, old.slow_scan_end()).then(|| old.clone());
    }

    surveys.iter().rev().find_map(|survey| {
        let earlier = survey.query.as_ref()?;
        let findings = survey.findings();
        let is_newer = outdated.is_none_or(|old| findings.began_ms > old.began_ms);
        (is_newer && sequel::can_follow(query, earlier, findings.slow_scan_end()))
            .then(|| findings.clone())
    })
}

/// Whether this visit gets the survey's findings, and doesn't start a new one. The longer a
/// finished survey took, the longer it is reused.
fn is_reusable(survey: &Survey, visit: Visit) -> bool {
    let findings = survey.findings();
    // Only a new survey can fill a page whose rows have all gone.
    if findings.tally.listed.is_used_up() {
        return false;
    }

    match (visit, &findings.progress) {
        (Visit::Again, _) | (_, Progress::Dropped) => false,
        (_, Progress::Running { .. }) => true,
        (Visit::Load, Progress::Failed { .. }) => false,
        (Visit::Poll, Progress::Failed { at, .. }) => {
            survey.query.is_some() || at.elapsed() < FRESH_FOR
        }
        (Visit::Load, Progress::Done { at }) => {
            let took = findings.took(*at);
            took > PAGE_WAIT && at.elapsed() < took
        }
        (Visit::Poll, Progress::Done { at }) => {
            survey.query.is_some()
                || at.elapsed() < findings.took(*at).max(PAGE_WAIT) * RECOUNT_FACTOR
        }
    }
}

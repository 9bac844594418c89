//! Passes over all records in the background, slowly enough for a Redis that serves payments.

mod pace;
mod query;
mod tally;
mod walk;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use idempotency_records::session::Store;

pub use self::query::Query;
pub use self::walk::{Findings, Progress};
use self::walk::{Ground, Survey};

/// The most surveys that are kept. A further one replaces the one that was asked for longest ago.
const MAX_SURVEYS: usize = 8;
/// How long a page waits for the end of its survey, before it shows what there is.
const PATIENCE: Duration = Duration::from_millis(700);

/// Why a page asks for a survey.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Visit {
    /// It is opened. A survey is repeated once it has been over for as long as it took, so a small store is always read anew.
    Load,
    /// It is open, and fills itself in.
    Poll,
    /// The operator wants a new survey.
    Again,
}

pub struct Surveys {
    ground: Arc<Ground>,
    kept: Mutex<Vec<Arc<Survey>>>,
}

impl Surveys {
    pub fn new(store: Store, key_prefix: String) -> Self {
        Self {
            ground: Arc::new(Ground { store, key_prefix, pace: Mutex::default() }),
            kept: Mutex::default(),
        }
    }

    /// The findings of a search so far, or without a `query` those of the overview.
    pub fn findings(&self, query: Option<Query>, visit: Visit) -> Findings {
        self.survey(query, visit).ask(PATIENCE)
    }

    /// Takes a record that has changed off all lists.
    pub fn remove(&self, digits: &str) {
        let mut kept = self.kept();
        kept.iter().for_each(|survey| survey.findings().tally.remove(digits));
        // A search must still find it, in its new state.
        kept.retain(|survey| survey.query.is_none() || survey.findings().is_running());
    }

    fn survey(&self, query: Option<Query>, visit: Visit) -> Arc<Survey> {
        let mut kept = self.kept();
        if let Some(at) = kept.iter().position(|survey| survey.query == query) {
            let survey = kept.remove(at);
            if serves(&survey.findings(), visit) {
                kept.push(Arc::clone(&survey));
                return survey;
            }
            survey.end(Progress::Dropped);
        }
        if kept.len() >= MAX_SURVEYS {
            kept.remove(0).end(Progress::Dropped);
        }
        let overview =
            kept.iter().find(|survey| survey.query.is_none() && serves(&survey.findings(), Visit::Load));
        let known =
            query.as_ref().zip(overview).map(|(query, overview)| overview.findings().tally.matches(query));
        let survey = Survey::start(Arc::clone(&self.ground), query, known.unwrap_or_default());
        kept.push(Arc::clone(&survey));
        survey
    }

    fn kept(&self) -> MutexGuard<'_, Vec<Arc<Survey>>> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn serves(findings: &Findings, visit: Visit) -> bool {
    match (&findings.progress, visit) {
        (Progress::Dropped, _) | (_, Visit::Again) | (Progress::Failed { .. }, Visit::Load) => false,
        (Progress::Running { .. }, _) | (_, Visit::Poll) => true,
        (Progress::Done { at }, Visit::Load) => {
            let took = at.duration_since(findings.began);
            took > PATIENCE && at.elapsed() < took
        }
    }
}

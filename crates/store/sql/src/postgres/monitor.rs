//! Samples the table and looks for risks on a second, read-only connection, so that payments never
//! wait for those queries.
//!
//! Its thread lives only as long as the payments' connection. So it follows that connection to
//! another host, and never takes the last free slot of the server from it.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::risks;
use super::server::Postgres;
use super::session::Session;
use super::size::Files;
use crate::error::Error;

const SAMPLE_PAUSE: Duration = Duration::from_secs(1);
/// A setting or another session can add a risk at any time.
const RISKS_PAUSE: Duration = Duration::from_secs(10);
/// Longer than the limit that `Session::read_only` gives the server.
const TIMEOUT: Duration = Duration::from_secs(30);
/// In an outage of the server, the payments' connection ends before that many looks have failed.
const MAX_FAILURES: u32 = 3;
const FAILURE_PAUSE: Duration = Duration::from_secs(10);

/// What is known about the table and its server. It outlasts a connection.
#[derive(Clone)]
pub struct Findings {
    size_limit: Option<u64>,
    latest: Arc<Mutex<Latest>>,
}

#[derive(Default)]
struct Latest {
    /// As the payments' connection has last seen them.
    files: Option<Files>,
    /// `None` if the files count as fully used.
    sample: Option<Sample>,
    risks: Vec<String>,
    next_risks: Option<Instant>,
    /// Why the second connection doesn't work.
    failure: Option<Error>,
}

#[derive(Clone, Copy)]
struct Sample {
    file_bytes: u64,
    reusable_bytes: u64,
}

/// Ends the thread when it is dropped.
pub struct Monitor {
    pub findings: Findings,
    _alive: Sender<()>,
}

impl Findings {
    pub fn new(size_limit: Option<u64>) -> Self {
        Self {
            size_limit,
            latest: Arc::default(),
        }
    }

    /// Returns how many bytes of these files are in use. Files that have grown since the sample
    /// count with all of their growth.
    pub fn used_bytes(&self, files: Files) -> u64 {
        let mut latest = self.lock();
        latest.files = Some(files);

        match latest.sample {
            Some(sample) if files.are_close_to(self.size_limit) => {
                // VACUUM FULL gives back the space that was reusable.
                let returned_bytes = sample.file_bytes.saturating_sub(files.bytes);
                let reusable_bytes = sample.reusable_bytes.saturating_sub(returned_bytes);
                files.bytes.saturating_sub(reusable_bytes)
            }
            Some(_) | None => files.bytes,
        }
    }

    pub fn risks(&self) -> Vec<String> {
        let latest = self.lock();
        let mut risks = latest.risks.clone();

        if let Some(error) = &latest.failure {
            risks.push(format!(
                "it doesn't serve the store's second connection ({error}). Payments go on, but new risks go unnoticed, and \
                 the limit is checked against the size of the table's files, with the space of deleted rows. If there are too \
                 many connections, allow each instance two"
            ));
        }
        risks
    }

    /// Samples the table if it is close to its limit, and looks for risks if that is due.
    pub fn look(&self, session: &Session) -> Result<(), Error> {
        let files = session.read_only(Files::measure)?;
        if files.are_close_to(self.size_limit) {
            let reusable_bytes =
                session.read_only(|session| files.sample_reusable_bytes(session))?;
            self.lock().sample = Some(Sample {
                file_bytes: files.bytes,
                reusable_bytes,
            });
        }

        if self.are_risks_due() {
            let found = risks::find(session, self.size_limit)?;
            let mut latest = self.lock();
            latest.risks = found;
            latest.next_risks = Some(Instant::now() + RISKS_PAUSE);
        }

        self.lock().failure = None;
        Ok(())
    }

    fn is_look_due(&self) -> bool {
        let files = self.lock().files;
        files.is_some_and(|files| files.are_close_to(self.size_limit)) || self.are_risks_due()
    }

    fn are_risks_due(&self) -> bool {
        let next_risks = self.lock().next_risks;
        next_risks.is_none_or(|due| Instant::now() >= due)
    }

    fn note_failure(&self, error: Error) {
        let mut latest = self.lock();
        latest.sample = None;
        latest.failure.get_or_insert(error);
    }

    fn lock(&self) -> MutexGuard<'_, Latest> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Monitor {
    pub fn start(server: Postgres, findings: Findings) -> Self {
        let (alive, ended) = mpsc::channel();

        let for_thread = findings.clone();
        let thread = std::thread::Builder::new()
            .name("idempotency-monitor".to_owned())
            .spawn(move || watch(&server, &for_thread, &ended));
        if let Err(error) = thread {
            findings.note_failure(Error::unavailable(format!("no thread for it: {error}")));
        }

        Self {
            findings,
            _alive: alive,
        }
    }
}

fn watch(server: &Postgres, findings: &Findings, ended: &Receiver<()>) {
    let mut session = None;
    let mut failures = 0;
    let mut pause = SAMPLE_PAUSE;

    while ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
        if !findings.is_look_due() {
            continue;
        }

        match look(server, session.take(), findings) {
            Ok(working) => {
                session = Some(working);
                failures = 0;
                pause = SAMPLE_PAUSE;
            }
            Err(_) if failures + 1 < MAX_FAILURES => failures += 1,
            Err(error) => {
                findings.note_failure(error);
                pause = FAILURE_PAUSE;
            }
        }
    }
}

/// Takes one look, and returns the session for the next. It connects if it has none.
fn look(
    server: &Postgres,
    session: Option<Session>,
    findings: &Findings,
) -> Result<Session, Error> {
    let session = match session {
        Some(session) => session,
        None => Session::open(server, TIMEOUT)?,
    };

    findings.look(&session)?;
    Ok(session)
}

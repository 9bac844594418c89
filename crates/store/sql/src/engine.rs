//! The thread that owns the connection: it takes batches of calls, sweeps between them, and
//! connects again after a failure.
//!
//! A call with a job reads or changes one record. A call without one is a filter's eviction check,
//! which asks whether the store may drop records. Room is space for new records, and a risk is a
//! warning about a way in which the database can lose records or outgrow its limit.

use std::collections::BTreeSet;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SendError, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use idempotency::quota::fill::Fill;
use idempotency::record::Owner;
use idempotency::record::row::{Now, Reply, Request};

use crate::backend::Backend;
use crate::batch::{Batches, execute};
use crate::error::{Error, ErrorKind};
use crate::key::Key;
use crate::wire::{Call, encode_description, encode_reply};

/// The bounds of a batch. The bytes are those of responses in either direction; one call may exceed
/// them.
const MAX_BATCH_CALLS: usize = 256;
const MAX_BATCH_BYTES: usize = 32 << 20;
/// Every worker of every Envoy asks for the size, so one measurement serves for this long.
const FILL_MAX_AGE: Duration = Duration::from_secs(2);
/// How often the room is checked and expired rows are deleted, unless there are more of them.
const TICK: Duration = Duration::from_secs(1);
/// After so many bytes, the room is checked before the next tick.
const BYTES_BETWEEN_CHECKS: usize = 1 << 20;
/// What a row takes besides its response, roughly.
const ROW_BYTES: usize = 256;
/// The rows that one sweep deletes. That holds up a batch for a few milliseconds.
const SWEEP_ROWS: usize = 256;
/// The least time between two attempts to connect.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

const STANDBY_LOST: &str = "its commits no longer wait for a synchronous standby, so a failover can lose records, and their \
    keys run again: set synchronous_standby_names again";
const STANDBY_GAINED: &str = "its commits wait for a synchronous standby from now on";

/// Connects to the database. It must not create one, which would be an empty store.
pub type Reopen = Box<dyn FnMut() -> Result<Box<dyn Backend>, Error> + Send>;
pub type OnOutcome = Box<dyn FnOnce(Outcome) + Send>;

#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// As RESP.
    Reply(Vec<u8>),
    /// The call has done nothing, and never will.
    Unsent,
    /// The call has done nothing, because there is no room.
    Full,
    /// The call may have been carried out.
    Unknown,
}

/// A handle to the thread, which ends when the last one is dropped. Its user bounds the calls that
/// wait.
#[derive(Clone)]
pub struct Engine {
    calls: Sender<Queued>,
    health: Arc<Mutex<Health>>,
    /// A channel that is disconnected when the thread has closed the database.
    ended: Arc<Mutex<Receiver<()>>>,
}

struct Queued {
    call: Call,
    deadline: Instant,
    on_outcome: OnOutcome,
}

/// The health of the database, which the thread writes and the handles read.
#[derive(Default)]
struct Health {
    has_written: bool,
    /// The latest failure, until a write succeeds.
    failure: Option<Error>,
    lack_of_room: Option<String>,
    /// Since when the thread has been waiting for the database.
    busy_since: Option<Instant>,
    /// The present risks, and those that nobody has been told.
    risks: BTreeSet<String>,
    new_risks: Vec<String>,
}

struct Worker {
    backend: Option<Box<dyn Backend>>,
    reopen: Reopen,
    next_attempt: Instant,
    has_synchronous_commits: Option<bool>,
    size_limit: Option<u64>,
    fill: Fill,
    next_fill: Instant,
    batches: Batches,
    /// The bytes that were written since the room was checked.
    unchecked_bytes: usize,
    health: Arc<Mutex<Health>>,
}

/// See [`Engine::closing`].
pub struct Closing {
    ended: Arc<Mutex<Receiver<()>>>,
    timeout: Duration,
}

impl Drop for Closing {
    fn drop(&mut self) {
        if let Ok(ended) = self.ended.lock() {
            let _ = ended.recv_timeout(self.timeout);
        }
    }
}

impl Engine {
    /// Starts the thread. Without a `backend`, it connects in the background. Beyond `size_limit`
    /// bytes, no new key is claimed.
    pub fn start(
        backend: Option<Box<dyn Backend>>,
        reopen: Reopen,
        size_limit: Option<u64>,
    ) -> Result<Self, Error> {
        let (calls, queue) = mpsc::channel();
        let health = Arc::default();

        let worker = Worker {
            has_synchronous_commits: None,
            backend,
            reopen,
            next_attempt: Instant::now(),
            size_limit,
            fill: Fill::default(),
            next_fill: Instant::now(),
            batches: Batches::default(),
            unchecked_bytes: 0,
            health: Arc::clone(&health),
        };

        let (alive, ended) = mpsc::channel();
        let thread = std::thread::Builder::new()
            .name("idempotency-sql".to_owned())
            .spawn(move || {
                worker.serve(&queue);
                drop(alive);
            });
        thread.map_err(|error| Error::unavailable(format!("no thread for the store: {error}")))?;

        Ok(Self {
            calls,
            health,
            ended: Arc::new(Mutex::new(ended)),
        })
    }

    /// Returns a guard whose drop waits for the database to be closed, for at most `timeout`. That
    /// follows the drop of the last handle, and leaves an SQLite file without a log beside it.
    pub fn closing(&self, timeout: Duration) -> Closing {
        Closing {
            ended: Arc::clone(&self.ended),
            timeout,
        }
    }

    /// Drops the last handle, and waits as [`Self::closing`] does.
    pub fn close(self, timeout: Duration) {
        let _closing = self.closing(timeout);
        drop(self);
    }

    /// Queues a call, whose outcome goes to `on_outcome` exactly once. A call whose turn has not
    /// come within `timeout` is not carried out.
    pub fn submit(&self, call: Call, timeout: Duration, on_outcome: OnOutcome) {
        let queued = Queued {
            call,
            deadline: Instant::now() + timeout,
            on_outcome,
        };
        if let Err(SendError(unsent)) = self.calls.send(queued) {
            (unsent.on_outcome)(Outcome::Unsent);
        }
    }

    /// Whether the database has ever accepted a write.
    pub fn has_written(&self) -> bool {
        lock(&self.health).has_written
    }

    /// The risks that have come up since the last call. One that has gone can come up again.
    pub fn take_new_risks(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.health).new_risks)
    }

    /// Keeps `take_new_risks` from returning these risks, which the caller reports itself.
    pub(crate) fn mark_risks_reported(&self, risks: &[String]) {
        let mut health = lock(&self.health);
        health.risks.extend(risks.iter().cloned());
        // The thread may have been faster.
        health.new_risks.retain(|risk| !risks.contains(risk));
    }

    /// Why requests get 503 at the moment, if they do.
    pub fn trouble(&self) -> Option<Error> {
        let health = lock(&self.health);
        if let Some(failure) = &health.failure {
            return Some(failure.clone());
        }

        let is_stalled = health
            .busy_since
            .is_some_and(|since| since.elapsed() > 2 * TICK);
        if is_stalled {
            return Some(Error::unavailable(
                "the store doesn't answer: is a flush or a standby stalled?",
            ));
        }

        let why = health.lack_of_room.clone()?;
        Some(Error::new(ErrorKind::Full, why))
    }
}

impl Worker {
    /// Runs the thread: carries out batches of calls, with a tick between them whenever one is due,
    /// until the last `Engine` is dropped.
    fn serve(mut self, queue: &Receiver<Queued>) {
        let mut next_tick = Instant::now();
        loop {
            if Instant::now() >= next_tick {
                let pause = match self.with_backend(Self::tick) {
                    Some(true) => TICK,
                    // More rows have expired.
                    Some(false) => Duration::ZERO,
                    None => RETRY_PAUSE,
                };
                next_tick = Instant::now() + pause;
            }

            match queue.recv_timeout(next_tick.saturating_duration_since(Instant::now())) {
                Ok(first) => self.carry_out(take_batch(first, queue)),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Answers every call of a batch, and checks the room if enough has been written since the last
    /// check.
    fn carry_out(&mut self, mut batch: Vec<Queued>) {
        self.with_backend(|worker, backend| {
            worker.run_jobs(backend, &mut batch)?;
            worker.answer_eviction_checks(backend, &mut batch);

            if worker.unchecked_bytes >= BYTES_BETWEEN_CHECKS {
                worker.refresh_lack_of_room(backend)?;
            }
            Ok(())
        });

        // The calls that are left were late, or the database has failed before their turn.
        for queued in batch {
            (queued.on_outcome)(Outcome::Unsent);
        }
    }

    /// Takes the calls that have a job and whose deadline has not passed out of `batch`, runs the
    /// jobs, and answers them. Eviction checks, which have no job, and expired calls stay in
    /// `batch` for `carry_out` to answer.
    fn run_jobs(
        &mut self,
        backend: &mut dyn Backend,
        batch: &mut Vec<Queued>,
    ) -> Result<(), Error> {
        let now = Instant::now();
        let is_unexpired_job =
            |queued: &mut Queued| now < queued.deadline && queued.call.job.is_some();

        let mut jobs = Vec::new();
        let mut reply_targets = Vec::new();
        for queued in batch.extract_if(.., is_unexpired_job) {
            // Each of these calls has a job, so this adds exactly one, and both lists keep the same
            // indices.
            jobs.extend(queued.call.job);
            reply_targets.push(Some((queued.call.nonce, queued.on_outcome)));
        }
        for job in &jobs {
            self.unchecked_bytes += ROW_BYTES + job.request.carried().len();
        }

        let has_written = self.batches.run(backend, &jobs, &mut |index, answer| {
            if let Some((nonce, on_outcome)) = reply_targets.get_mut(index).and_then(Option::take) {
                on_outcome(outcome_of(nonce, answer));
            }
        })?;
        if has_written {
            self.mark_healthy();
        }

        Ok(())
    }

    /// Takes the eviction checks, the calls without a job, out of `batch`, and answers them.
    fn answer_eviction_checks(&mut self, backend: &mut dyn Backend, batch: &mut Vec<Queued>) {
        for queued in batch.extract_if(.., |queued| queued.call.job.is_none()) {
            let outcome = match self.describe(backend, queued.call.nonce) {
                Ok(reply) => Outcome::Reply(reply),
                Err(_) => Outcome::Unsent,
            };
            (queued.on_outcome)(outcome);
        }
    }

    fn describe(&mut self, backend: &mut dyn Backend, nonce: u64) -> Result<Vec<u8>, Error> {
        if Instant::now() >= self.next_fill {
            self.fill = backend.fill(self.size_limit)?;
            self.next_fill = Instant::now() + FILL_MAX_AGE;
        }

        // A read of no rows returns only the time.
        let (_, now) = backend.read(&[])?;
        Ok(encode_description(
            nonce,
            now.store,
            self.fill,
            self.has_synchronous_commits,
        ))
    }

    /// Does the periodic upkeep: checks the room, probes the database if its health is in doubt,
    /// checks the risks, drops stale uploads, and deletes up to `SWEEP_ROWS` expired rows. Returns
    /// whether all expired rows are gone.
    fn tick(&mut self, backend: &mut dyn Backend) -> Result<bool, Error> {
        self.refresh_lack_of_room(backend)?;
        self.refresh_commit_mode(backend)?;

        // Only a successful write makes the store ready or clears a failure, and no request may
        // come to make one. A probe is such a write: it commits a row even if there is no record.
        let needs_probe = {
            let health = lock(&self.health);
            !health.has_written || health.failure.is_some()
        };
        if needs_probe {
            // No record has so short a key, so the probe touches none.
            let key = Key(b"probe".to_vec());
            let owner = Owner::from_bytes([0; 16]);
            execute(backend, key, Request::Probe { owner })?;
            self.mark_healthy();
        }

        self.collect_new_risks(backend)?;

        // Every read returns the store's time, so a read of no rows asks only for that.
        let (_, now) = backend.read(&[])?;
        self.batches.expire_uploads(now.store);
        Ok(backend.sweep(now.store, SWEEP_ROWS)? < SWEEP_ROWS)
    }

    /// Asks the database whether it is full, and tells the batches and `Engine::trouble`.
    fn refresh_lack_of_room(&mut self, backend: &mut dyn Backend) -> Result<(), Error> {
        self.unchecked_bytes = 0;
        self.batches.lack_of_room = backend.lack_of_room(self.size_limit)?;
        lock(&self.health)
            .lack_of_room
            .clone_from(&self.batches.lack_of_room);
        Ok(())
    }

    /// Asks whether commits wait for a standby, and queues each change for
    /// `Engine::take_new_risks`.
    fn refresh_commit_mode(&mut self, backend: &mut dyn Backend) -> Result<(), Error> {
        let current = backend.has_synchronous_commits()?;
        let previous = std::mem::replace(&mut self.has_synchronous_commits, current);

        let change = match (previous, current) {
            (Some(true), Some(false)) => STANDBY_LOST,
            (Some(false), Some(true)) => STANDBY_GAINED,
            _ => return Ok(()),
        };
        lock(&self.health).new_risks.push(change.to_owned());
        Ok(())
    }

    /// Queues the risks that are new for `Engine::take_new_risks`.
    fn collect_new_risks(&self, backend: &mut dyn Backend) -> Result<(), Error> {
        let found = backend.risks(self.size_limit)?;

        let mut health = lock(&self.health);
        for risk in &found {
            if !health.risks.contains(risk) {
                health.new_risks.push(risk.clone());
            }
        }
        health.risks = found.into_iter().collect();
        Ok(())
    }

    /// Records that a write has succeeded, which clears the latest failure.
    fn mark_healthy(&self) {
        let mut health = lock(&self.health);
        health.has_written = true;
        health.failure = None;
    }

    /// Runs `work` with the connection, and connects first if there is none. Returns `None` if it
    /// is too early to connect again, or after a failure, which is kept for `Engine::trouble`. A
    /// connection that may have caused the failure is dropped.
    fn with_backend<T>(
        &mut self,
        work: impl FnOnce(&mut Self, &mut dyn Backend) -> Result<T, Error>,
    ) -> Option<T> {
        if self.backend.is_none() && Instant::now() < self.next_attempt {
            return None;
        }

        lock(&self.health).busy_since = Some(Instant::now());
        let result = self.take_or_connect().and_then(|mut backend| {
            let result = work(self, &mut *backend);
            let keeps_connection = match &result {
                Ok(_) => true,
                Err(error) => matches!(error.kind, ErrorKind::Conflict | ErrorKind::Full),
            };
            self.backend = keeps_connection.then_some(backend);
            result
        });

        let mut health = lock(&self.health);
        health.busy_since = None;
        match result {
            Ok(value) => Some(value),
            Err(error) => {
                health.failure = Some(error);
                None
            }
        }
    }

    /// The connection that the worker has, or else a new one.
    fn take_or_connect(&mut self) -> Result<Box<dyn Backend>, Error> {
        if let Some(backend) = self.backend.take() {
            return Ok(backend);
        }

        let connected = (self.reopen)();
        if connected.is_err() {
            self.next_attempt = Instant::now() + RETRY_PAUSE;
        }
        connected
    }
}

fn outcome_of(nonce: u64, answer: Result<(Reply, Now), Error>) -> Outcome {
    match answer {
        Ok((reply, now)) => Outcome::Reply(encode_reply(nonce, now.store, &reply)),
        Err(error) if error.kind == ErrorKind::Full => Outcome::Full,
        Err(_) => Outcome::Unknown,
    }
}

/// Returns `first` and the calls that are already queued, up to the bounds of a batch. It doesn't
/// wait for more, which would save little processor time and delay each call.
fn take_batch(first: Queued, queue: &Receiver<Queued>) -> Vec<Queued> {
    let mut bytes = response_bytes(&first);
    let mut batch = vec![first];

    while batch.len() < MAX_BATCH_CALLS
        && bytes < MAX_BATCH_BYTES
        && let Ok(next) = queue.try_recv()
    {
        bytes += response_bytes(&next);
        batch.push(next);
    }

    batch
}

/// The bytes of responses that a call moves, in either direction.
fn response_bytes(queued: &Queued) -> usize {
    match &queued.call.job {
        Some(job) => job.request.carried().len() + job.request.wanted().len(),
        None => 0,
    }
}

fn lock(health: &Mutex<Health>) -> std::sync::MutexGuard<'_, Health> {
    health.lock().unwrap_or_else(PoisonError::into_inner)
}

//! The thread that owns the connection: it takes batches of calls, sweeps between them, and connects again after a failure.

use std::collections::BTreeSet;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use idempotency::record::Owner;
use idempotency::record::row::Request;

use crate::backend::Backend;
use crate::batch::{Batches, execute};
use crate::error::{Error, ErrorKind};
use crate::key::Key;
use crate::wire::{Call, encode_reply};

/// The bounds of a batch. The bytes are those of responses in either direction; one call may exceed them.
const BATCH_CALLS: usize = 256;
const BATCH_BYTES: usize = 32 << 20;
/// How often the risks are looked at, since a setting or another session can add one at any time.
const RISKS_PAUSE: Duration = Duration::from_secs(10);
/// How often the room is checked and expired rows are deleted, unless there are more of them.
const TICK: Duration = Duration::from_secs(1);
/// After so many bytes, the room is checked before the next tick.
const BYTES_BETWEEN_CHECKS: usize = 1 << 20;
/// What a row takes besides its response, roughly.
const ROW_BYTES: usize = 256;
/// It holds up a batch for a few milliseconds.
const SWEEP_ROWS: usize = 256;
/// The least time between two attempts to connect.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Connects to the database. It must not create one, which would be an empty store.
pub type Reopen = Box<dyn FnMut() -> Result<Box<dyn Backend>, Error> + Send>;
pub type OnOutcome = Box<dyn FnOnce(Outcome) + Send>;

#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// As RESP.
    Reply(Vec<u8>),
    /// The call has done nothing, and never will.
    Unsent,
    /// The same, because there is no room.
    Full,
    /// It may have been carried out.
    Unknown,
}

/// A handle to the thread, which ends when the last one is dropped. Its user bounds the calls that wait.
#[derive(Clone)]
pub struct Engine {
    calls: Sender<Queued>,
    condition: Arc<Mutex<Condition>>,
    /// It is disconnected when the thread has closed the database.
    ended: Arc<Mutex<Receiver<()>>>,
}

struct Queued {
    call: Call,
    deadline: Instant,
    on_outcome: OnOutcome,
}

#[derive(Default)]
struct Condition {
    has_written: bool,
    /// The latest failure, until a write succeeds.
    failure: Option<Error>,
    lack_of_room: Option<String>,
    /// Since when the thread has been waiting for the database.
    busy_since: Option<Instant>,
    /// All risks so far, and those of them that nobody has been told.
    risks: BTreeSet<String>,
    new_risks: Vec<String>,
}

struct Worker {
    backend: Option<Box<dyn Backend>>,
    reopen: Reopen,
    next_attempt: Instant,
    next_risks: Instant,
    size_limit: Option<u64>,
    batches: Batches,
    /// The bytes that were written since the room was checked.
    unchecked: usize,
    condition: Arc<Mutex<Condition>>,
}

impl Engine {
    /// Without a `backend`, it connects in the background. Beyond `size_limit` bytes, no new key is claimed.
    pub fn start(
        backend: Option<Box<dyn Backend>>,
        reopen: Reopen,
        size_limit: Option<u64>,
    ) -> Result<Self, Error> {
        let ((calls, queue), condition) = (mpsc::channel(), Arc::default());
        let worker = Worker {
            // Whoever has connected has seen the risks.
            next_risks: Instant::now()
                + if backend.is_some() {
                    RISKS_PAUSE
                } else {
                    Duration::ZERO
                },
            backend,
            reopen,
            next_attempt: Instant::now(),
            size_limit,
            batches: Batches::default(),
            unchecked: 0,
            condition: Arc::clone(&condition),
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
            condition,
            ended: Arc::new(Mutex::new(ended)),
        })
    }

    /// Drops the last handle, and waits for the database to be closed. That leaves an SQLite file without a log beside it.
    pub fn close(self, timeout: Duration) {
        drop(self.calls);
        let _ = self.ended.lock().map(|ended| ended.recv_timeout(timeout));
    }

    /// A call whose turn has not come within `timeout` is not carried out.
    pub fn submit(&self, call: Call, timeout: Duration, on_outcome: OnOutcome) {
        if let Err(unsent) = self.calls.send(Queued {
            call,
            deadline: Instant::now() + timeout,
            on_outcome,
        }) {
            (unsent.0.on_outcome)(Outcome::Unsent);
        }
    }

    /// Whether the database has ever accepted a write.
    pub fn has_written(&self) -> bool {
        lock(&self.condition).has_written
    }

    /// The risks that have come up since the last call, each once in the life of the process.
    pub fn take_new_risks(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.condition).new_risks)
    }

    pub(crate) fn take_as_known(&self, risks: &[String]) {
        lock(&self.condition).risks.extend(risks.iter().cloned());
    }

    /// Why requests get 503 at the moment, if they do.
    pub fn trouble(&self) -> Option<Error> {
        let condition = lock(&self.condition);
        let is_stalled = condition
            .busy_since
            .is_some_and(|since| since.elapsed() > 2 * TICK);
        let stall = || {
            is_stalled.then(|| {
                Error::unavailable("the store doesn't answer: is a flush or a standby stalled?")
            })
        };
        let lack = || {
            condition
                .lack_of_room
                .clone()
                .map(|why| Error::new(ErrorKind::Full, why))
        };
        condition.failure.clone().or_else(stall).or_else(lack)
    }
}

impl Worker {
    fn serve(mut self, queue: &Receiver<Queued>) {
        let mut next_tick = Instant::now();
        loop {
            if Instant::now() >= next_tick {
                let pause = self
                    .with_backend(Self::tick)
                    .map_or(
                        RETRY_PAUSE,
                        |is_swept| if is_swept { TICK } else { Duration::ZERO },
                    );
                next_tick = Instant::now() + pause;
            }
            match queue.recv_timeout(next_tick.saturating_duration_since(Instant::now())) {
                Ok(first) => self.carry_out(take_batch(first, queue)),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn carry_out(&mut self, mut batch: Vec<Queued>) {
        self.with_backend(|own, backend| {
            let (now, mut jobs, mut waiting) = (Instant::now(), Vec::new(), Vec::new());
            for Queued {
                call, on_outcome, ..
            } in batch.extract_if(.., |queued| {
                now < queued.deadline && queued.call.job.is_some()
            }) {
                jobs.extend(call.job);
                waiting.push(Some((call.nonce, on_outcome)));
            }
            own.unchecked += jobs
                .iter()
                .map(|job| ROW_BYTES + job.request.carried().len())
                .sum::<usize>();
            let has_written = own.batches.run(backend, &jobs, &mut |index, answer| {
                let Some((nonce, on_outcome)) = waiting.get_mut(index).and_then(Option::take)
                else {
                    return;
                };
                on_outcome(match answer {
                    Ok((reply, now)) => {
                        Outcome::Reply(encode_reply(nonce, now.store, Some(&reply)))
                    }
                    Err(error) if error.kind == ErrorKind::Full => Outcome::Full,
                    Err(_) => Outcome::Unknown,
                });
            })?;
            if has_written {
                own.note_write();
            }
            for Queued {
                call, on_outcome, ..
            } in batch.extract_if(.., |queued| queued.call.job.is_none())
            {
                let now = backend.read(&[]).map(|(_, now)| now.store);
                on_outcome(now.map_or(Outcome::Unsent, |now| {
                    Outcome::Reply(encode_reply(call.nonce, now, None))
                }));
            }
            if own.unchecked >= BYTES_BETWEEN_CHECKS {
                own.check_room(backend)
            } else {
                Ok(())
            }
        });
        batch
            .into_iter()
            .for_each(|queued| (queued.on_outcome)(Outcome::Unsent));
    }

    /// Returns whether all expired rows are gone.
    fn tick(&mut self, backend: &mut dyn Backend) -> Result<bool, Error> {
        self.check_room(backend)?;
        let is_in_doubt = {
            let condition = lock(&self.condition);
            !condition.has_written || condition.failure.is_some()
        };
        if is_in_doubt {
            // No record has so short a key.
            execute(
                backend,
                Key(b"probe".to_vec()),
                Request::Probe {
                    owner: Owner::from_bytes([0; 16]),
                },
            )?;
            self.note_write();
        }
        self.check_risks(backend)?;
        let (_, now) = backend.read(&[])?;
        self.batches.expire_uploads(now.store);
        Ok(backend.sweep(now.store, SWEEP_ROWS)? < SWEEP_ROWS)
    }

    fn check_room(&mut self, backend: &mut dyn Backend) -> Result<(), Error> {
        self.unchecked = 0;
        self.batches.lack_of_room = backend.lack_of_room(self.size_limit)?;
        lock(&self.condition)
            .lack_of_room
            .clone_from(&self.batches.lack_of_room);
        Ok(())
    }

    fn check_risks(&mut self, backend: &mut dyn Backend) -> Result<(), Error> {
        if Instant::now() < self.next_risks {
            return Ok(());
        }
        self.next_risks = Instant::now() + RISKS_PAUSE;
        let mut found = backend.risks(self.size_limit)?;
        let mut condition = lock(&self.condition);
        found.retain(|risk| condition.risks.insert(risk.clone()));
        condition.new_risks.extend(found);
        Ok(())
    }

    fn note_write(&self) {
        let mut condition = lock(&self.condition);
        (condition.has_written, condition.failure) = (true, None);
    }

    /// Connects if that is needed and due. After a failure whose cause may be the connection, the next work gets a new one.
    fn with_backend<T>(
        &mut self,
        work: impl FnOnce(&mut Self, &mut dyn Backend) -> Result<T, Error>,
    ) -> Option<T> {
        if self.backend.is_none() && Instant::now() < self.next_attempt {
            return None;
        }
        lock(&self.condition).busy_since = Some(Instant::now());
        let connected = self.backend.take().map_or_else(&mut self.reopen, Ok);
        if connected.is_err() {
            self.next_attempt = Instant::now() + RETRY_PAUSE;
        }
        let result = connected.and_then(|mut backend| {
            let result = work(self, &mut *backend);
            let is_sound = result
                .as_ref()
                .err()
                .is_none_or(|error| matches!(error.kind, ErrorKind::Conflict | ErrorKind::Full));
            self.backend = is_sound.then_some(backend);
            result
        });
        let mut condition = lock(&self.condition);
        condition.busy_since = None;
        result.map_err(|error| condition.failure = Some(error)).ok()
    }
}

/// The calls that came during the previous commit. Waiting for more saves little processor time, and delays each of them.
fn take_batch(first: Queued, queue: &Receiver<Queued>) -> Vec<Queued> {
    let bytes_of = |queued: &Queued| {
        queued.call.job.as_ref().map_or(0, |job| {
            job.request.carried().len() + job.request.wanted().len()
        })
    };
    let (mut bytes, mut batch) = (bytes_of(&first), vec![first]);
    while batch.len() < BATCH_CALLS
        && bytes < BATCH_BYTES
        && let Ok(next) = queue.try_recv()
    {
        bytes += bytes_of(&next);
        batch.push(next);
    }
    batch
}

fn lock(condition: &Mutex<Condition>) -> std::sync::MutexGuard<'_, Condition> {
    condition.lock().unwrap_or_else(PoisonError::into_inner)
}

//! Carries out many requests with one read and one commit.
//!
//! A job is one request for one record. A round reads the rows of the unanswered jobs, decides, and
//! writes each changed row unless another writer was faster. A row's head is the record without its
//! response.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::record::row::{
    Change, Decision, Found, Head, Now, Reply, Request, Situation, decide,
};

use crate::backend::{Backend, Row, Swap, Wanted};
use crate::error::{Error, ErrorKind};
use crate::forgotten;
use crate::key::Key;
use crate::uploads::Uploads;

/// How often a request is decided, if others keep changing its row. A record has a few writes in
/// all, so each loss is progress.
pub const MAX_ROUNDS: u32 = 8;
/// The longest time between the read of a row and its write, whatever the request's deadline.
const MAX_WAIT: Duration = Duration::from_secs(5);

pub struct Job {
    pub key: Key,
    pub request: Request,
    /// On the store's clock.
    pub not_after: Timestamp,
}

/// What lasts from one batch to the next.
#[derive(Default)]
pub struct Batches {
    uploads: Uploads,
    /// While this is set, no new key is claimed. Running requests still store their results.
    pub(crate) lack_of_room: Option<String>,
}

/// Takes the index of a job, and its reply.
type Answer<'a> = dyn FnMut(usize, Result<(Reply, Now), Error>) + 'a;

/// A job that has no answer yet.
#[derive(Clone, Copy)]
struct OpenJob<'a> {
    /// Its place among the jobs of the batch.
    index: usize,
    job: &'a Job,
}

/// What the database has for a job.
struct Read {
    row: Option<Row>,
    /// The job is a probe for a record that an operator has deleted.
    was_forgotten: bool,
}

/// The state of one key during a round: its row as it was read, and what the round's jobs have made
/// of it.
struct Slot {
    /// The version that was read.
    expected: Option<i64>,
    stored: Found,
    /// `stored` with the changes of the round so far; `None` if there are none.
    changed: Option<Found>,
    /// Whether `changed` differs from `stored`, and doesn't only write it again.
    is_altered: bool,
    /// The response that replaces the row's.
    response: Option<Vec<u8>>,
    /// The replies that wait for the commit, each with the index of its job.
    pending_replies: Vec<(usize, Reply)>,
}

/// Carries out one request without a deadline, as a batch of its own. It serves operators' changes
/// and the engine's probe.
pub fn execute(backend: &mut dyn Backend, key: Key, request: Request) -> Result<Reply, Error> {
    // A placeholder: `run` answers every job, also when it fails.
    let mut outcome = Err(contention_error());
    let job = Job {
        key,
        request,
        not_after: Timestamp::from_millis(u64::MAX),
    };

    let _ = Batches::default().run(backend, &[job], &mut |_, answer| {
        outcome = answer.map(|(reply, _)| reply)
    });
    outcome
}

impl Batches {
    /// Carries out the jobs in rounds: reads their rows, decides, and writes the changes. A job
    /// whose row another writer has changed meanwhile goes into the next round. Each job is
    /// answered once, and only after the change that its reply reports is committed. The jobs of a
    /// key apply in their order.
    ///
    /// Returns whether something was written, or why the database has failed.
    pub fn run(
        &mut self,
        backend: &mut dyn Backend,
        jobs: &[Job],
        answer: &mut Answer<'_>,
    ) -> Result<bool, Error> {
        let mut open: Vec<OpenJob<'_>> = jobs
            .iter()
            .enumerate()
            .map(|(index, job)| OpenJob { index, job })
            .collect();
        let mut has_written = false;

        for round in 1..=MAX_ROUNDS {
            let may_retry = round < MAX_ROUNDS;
            let (rows, now) = match read(backend, &open) {
                Ok(read) => read,
                Err(error) if error.kind == ErrorKind::Conflict && may_retry => continue,
                Err(error) => {
                    for job in &open {
                        answer(job.index, Err(error.clone()));
                    }
                    return Err(error);
                }
            };

            let slots = self.decide_jobs(&open, rows, now, answer);
            let won = match write(backend, jobs, &slots, now) {
                Err(error) if error.kind == ErrorKind::Conflict && may_retry => {
                    vec![false; slots.len()]
                }
                Err(error) => {
                    for slot in slots.into_values() {
                        slot.answer_without_write(jobs, &error, now, answer);
                    }
                    return Err(error);
                }
                Ok(won) => won,
            };

            open.clear();
            for ((key, slot), has_won) in slots.into_iter().zip(won) {
                has_written |= has_won;
                if has_won {
                    self.uploads.sync_with_record(key, slot.current().head());
                    slot.answer_after_commit(now, answer);
                } else if may_retry {
                    slot.reopen_jobs(jobs, &mut open);
                } else {
                    slot.answer_without_write(jobs, &contention_error(), now, answer);
                }
            }

            if open.is_empty() {
                break;
            }
        }

        Ok(has_written)
    }

    pub(crate) fn expire_uploads(&mut self, now: Timestamp) {
        self.uploads.expire(now);
    }

    /// Applies the record rules to each open job. Answers at once the jobs that depend on no write,
    /// and returns the slots to write, which hold the replies of the others.
    fn decide_jobs<'j>(
        &mut self,
        open: &[OpenJob<'j>],
        rows: Vec<Read>,
        now: Now,
        answer: &mut Answer<'_>,
    ) -> BTreeMap<&'j Key, Slot> {
        let mut slots = BTreeMap::new();

        for (&OpenJob { index, job }, Read { row, was_forgotten }) in open.iter().zip(rows) {
            let slot: &mut Slot = slots
                .entry(&job.key)
                .or_insert_with(|| Slot::new(row.as_ref(), now));

            let found = slot.current();
            let situation = Situation {
                found,
                piece: slot.piece(row.as_ref(), job.request.wanted()),
                parts: self.uploads.parts(&job.key, found.head()),
                now,
                not_after: job.not_after,
            };
            let Decision { reply, change } = decide(&job.request, &situation);
            // A record that an operator has deleted must not look lost to the filter's probe.
            let reply = if was_forgotten && reply == Reply::Stale {
                Reply::Applied
            } else {
                reply
            };

            if let Some(why) = self.reserve_or_refuse(job, found, &change) {
                answer(index, Err(Error::new(ErrorKind::Full, why)));
                continue;
            }

            // An upload that begins again must not find the parts of an earlier one.
            if reply == Reply::Received(0) && change != Change::KeepPart {
                self.uploads.remove(&job.key);
            }
            let confirms_row = change == Change::Confirm;
            slot.apply(change);

            // The reply to a late job doesn't depend on the row, so it needn't wait for the commit.
            // If it waited, its missed deadline would fail the write for all jobs.
            if (slot.is_altered || confirms_row) && reply != Reply::Late {
                slot.pending_replies.push((index, reply));
            } else {
                answer(index, Ok((reply, now)));
            }
        }

        slots.retain(|_, slot| slot.changed.is_some());
        slots
    }

    /// Checks that there is room for a change, and keeps the part of an upload if it is one.
    /// Returns the reason if there is no room. A full database refuses only the claims of new keys.
    fn reserve_or_refuse(&mut self, job: &Job, found: &Found, change: &Change) -> Option<String> {
        if *change == Change::KeepPart
            && let Some(head) = found.head()
        {
            let is_kept = self.uploads.add(&job.key, head, job.request.carried());
            return (!is_kept).then(|| "too many large responses are on their way".to_owned());
        }

        let is_new = matches!(
            (&job.request, found, change),
            (Request::Claim(_), Found::Nothing, Change::Put { .. })
        );
        if is_new {
            self.lack_of_room.clone()
        } else {
            None
        }
    }
}

impl Slot {
    fn new(row: Option<&Row>, now: Now) -> Self {
        let stored = row.map_or(Found::Nothing, |row| {
            Found::from_row(&row.head, row.expires, now.store)
        });
        Self {
            expected: row.map(|row| row.version),
            stored,
            changed: None,
            is_altered: false,
            response: None,
            pending_replies: Vec::new(),
        }
    }

    /// The record as the next job sees it: with the changes of this round so far.
    fn current(&self) -> &Found {
        self.changed.as_ref().unwrap_or(&self.stored)
    }

    /// The `wanted` bytes of the response: of one that this round has put, or else those that were
    /// read with the row.
    fn piece<'a>(&'a self, row: Option<&'a Row>, wanted: Range<usize>) -> &'a [u8] {
        if let Some(whole) = &self.response {
            let end = wanted.end.min(whole.len());
            return whole.get(wanted.start..end).unwrap_or_default();
        }

        row.map_or(&[], |row| &row.piece)
    }

    fn apply(&mut self, change: Change) {
        self.is_altered |= matches!(change, Change::Remove | Change::Put { .. });

        match change {
            Change::None | Change::KeepPart => {}
            // The row is written again as it is, so that the reply depends on a commit.
            Change::Confirm => self.changed = Some(self.current().clone()),
            Change::Remove => self.changed = Some(Found::Nothing),
            Change::Put { head, response } => {
                self.changed = Some(Found::Head(head));
                self.response = response.or(self.response.take());
            }
        }
    }

    /// Builds the conditional write of this slot. A removed record is written as an empty row that
    /// has expired. Only the sweeper deletes rows, so concurrent writers of a key always conflict
    /// on its row.
    fn to_swap<'a>(&'a self, key: &'a Key) -> Swap<'a> {
        let head = self.current().head();
        Swap {
            key,
            expected: self.expected,
            // All versions have the same size, so that SQLite can overwrite a row in place.
            version: fastrand::i64(1 << 62..),
            expires: head.map(|head| head.record.expires).unwrap_or_default(),
            open_since: head.and_then(Head::open_since),
            head: head.map(Head::encode).unwrap_or_default(),
            response: if head.is_some() {
                self.response.as_deref()
            } else {
                Some(&[])
            },
        }
    }

    /// Gives the replies that have waited for this slot's write.
    fn answer_after_commit(self, now: Now, answer: &mut Answer<'_>) {
        for (index, reply) in self.pending_replies {
            answer(index, Ok((reply, now)));
        }
    }

    /// Drops the replies that have waited for a lost write, and adds their jobs to `open`.
    fn reopen_jobs<'j>(self, jobs: &'j [Job], open: &mut Vec<OpenJob<'j>>) {
        for (index, _) in self.pending_replies {
            if let Some(job) = jobs.get(index) {
                open.push(OpenJob { index, job });
            }
        }
    }

    /// Answers the jobs whose write has failed: with what the stored row says if that is enough,
    /// and otherwise with `error`.
    fn answer_without_write(self, jobs: &[Job], error: &Error, now: Now, answer: &mut Answer<'_>) {
        for (index, _) in self.pending_replies {
            let reply = jobs
                .get(index)
                .and_then(|job| job.request.reply_without_write(&self.stored, now.store));
            match reply {
                Some(reply) => answer(index, Ok((reply, now))),
                None => answer(index, Err(error.clone())),
            }
        }
    }
}

/// Reads the row of each job, and with them the note that an operator may have left for a probe.
fn read(backend: &mut dyn Backend, open: &[OpenJob<'_>]) -> Result<(Vec<Read>, Now), Error> {
    let note_keys: Vec<Option<Key>> = open.iter().map(|open| note_key(open.job)).collect();
    let of_jobs = open.iter().map(|OpenJob { job, .. }| Wanted {
        key: &job.key,
        bytes: job.request.wanted(),
    });
    let of_notes = note_keys
        .iter()
        .flatten()
        .map(|key| Wanted { key, bytes: 0..0 });
    let wanted: Vec<_> = of_jobs.chain(of_notes).collect();

    let (mut rows, now) = backend.read(&wanted)?;
    let mut notes = rows.split_off(open.len().min(rows.len())).into_iter();

    let mut reads = Vec::with_capacity(rows.len());
    for (row, note_key) in rows.into_iter().zip(&note_keys) {
        let was_forgotten = note_key.is_some() && notes.next().flatten().is_some();
        reads.push(Read { row, was_forgotten });
    }
    Ok((reads, now))
}

/// The key of the note that says that a probe's record was forgotten. `None` for other jobs.
fn note_key(job: &Job) -> Option<Key> {
    if let Request::Probe { owner } = &job.request {
        Some(forgotten::key(owner))
    } else {
        None
    }
}

/// Commits the slots by the earliest deadline of their jobs, and returns which of them were
/// written.
fn write(
    backend: &mut dyn Backend,
    jobs: &[Job],
    slots: &BTreeMap<&Key, Slot>,
    now: Now,
) -> Result<Vec<bool>, Error> {
    let pending = slots.values().flat_map(|slot| &slot.pending_replies);
    let deadlines = pending.filter_map(|(index, _)| Some(jobs.get(*index)?.not_after));
    // Every slot has a pending reply, so there is no deadline only if there is no slot.
    let Some(deadline) = deadlines.min() else {
        return Ok(Vec::new());
    };

    let swaps: Vec<_> = slots.iter().map(|(key, slot)| slot.to_swap(key)).collect();
    backend.swap(&swaps, deadline.since(now.store).min(MAX_WAIT))
}

fn contention_error() -> Error {
    Error::new(ErrorKind::Conflict, "others keep changing the record")
}

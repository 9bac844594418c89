//! Carries out many requests with one read and one commit.
//!
//! A job is one request for one record. A round reads the rows of the unanswered jobs, decides, and
//! writes each changed row unless another writer was faster. A row's head is the record without its
//! response.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::record::mark::MarkWrite;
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
    /// Set for a claim that has a mark.
    pub mark: Option<MarkJob>,
}

/// The mark that a granted claim takes in its own commit. If that fails, the filter asks for the
/// mark by itself.
pub struct MarkJob {
    pub key: Key,
    pub write: MarkWrite,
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
    /// The row under the job's `second_key`.
    second_row: Option<Row>,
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
        mark: None,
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

            let lost_keys: Vec<&Key> = (slots.keys().zip(&won))
                .filter_map(|(key, has_won)| (!has_won).then_some(*key))
                .collect();

            open.clear();
            for ((key, mut slot), has_won) in slots.into_iter().zip(won) {
                has_written |= has_won;
                if has_won {
                    self.uploads.sync_with_record(key, slot.current().head());
                    slot.take_back_lost_marks(jobs, &lost_keys);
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

        for (&OpenJob { index, job }, Read { row, second_row }) in open.iter().zip(rows) {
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
            let was_forgotten =
                matches!(job.request, Request::Probe { .. }) && second_row.is_some();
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
            if reply == Reply::Late || !(slot.is_altered || confirms_row) {
                answer(index, Ok((reply, now)));
                continue;
            }

            let reply = if let (Reply::Claimed { attempt }, Some(mark)) = (&reply, &job.mark)
                && take_mark(&mut slots, mark, second_row.as_ref(), now)
            {
                Reply::ClaimedWithMark { attempt: *attempt }
            } else {
                reply
            };
            if let Some(slot) = slots.get_mut(&job.key) {
                slot.pending_replies.push((index, reply));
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
        self.is_altered |= matches!(
            change,
            Change::Remove | Change::Put { .. } | Change::PutMark { .. }
        );

        match change {
            Change::None | Change::KeepPart => {}
            // The row is written again as it is, so that the reply depends on a commit.
            Change::Confirm => self.changed = Some(self.current().clone()),
            Change::Remove => self.changed = Some(Found::Nothing),
            Change::PutMark { mark, expires } => self.changed = Some(Found::Mark { mark, expires }),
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
        let (encoded_head, expires) = self.current().to_row();
        Swap {
            key,
            expected: self.expected,
            // All versions have the same size, so that SQLite can overwrite a row in place.
            version: fastrand::i64(1 << 62..),
            expires,
            open_since: head.and_then(Head::open_since),
            head: encoded_head,
            response: if head.is_some() {
                self.response.as_deref()
            } else {
                Some(&[])
            },
        }
    }

    /// Reports only the claim where another writer was faster at its mark. `lost_keys` are in
    /// ascending order.
    fn take_back_lost_marks(&mut self, jobs: &[Job], lost_keys: &[&Key]) {
        for (index, reply) in &mut self.pending_replies {
            let mark = jobs.get(*index).and_then(|job| job.mark.as_ref());
            if let Reply::ClaimedWithMark { attempt } = *reply
                && mark.is_none_or(|mark| lost_keys.binary_search(&&mark.key).is_ok())
            {
                *reply = Reply::Claimed { attempt };
            }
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

/// Puts the mark of a granted claim into its slot, unless it is another record's. Returns whether it
/// did.
fn take_mark<'j>(
    slots: &mut BTreeMap<&'j Key, Slot>,
    job: &'j MarkJob,
    row: Option<&Row>,
    now: Now,
) -> bool {
    let slot = slots.entry(&job.key).or_insert_with(|| Slot::new(row, now));
    let situation = Situation {
        found: slot.current(),
        piece: &[],
        parts: &[],
        now,
        not_after: now.store,
    };

    let Decision { reply, change } = decide(&Request::Mark(job.write), &situation);
    slot.apply(change);
    reply == Reply::Applied
}

/// Reads the row of each job, and that of its second key.
fn read(backend: &mut dyn Backend, open: &[OpenJob<'_>]) -> Result<(Vec<Read>, Now), Error> {
    let second_keys: Vec<_> = open.iter().map(|open| second_key(open.job)).collect();
    let of_jobs = open.iter().map(|OpenJob { job, .. }| Wanted {
        key: &job.key,
        bytes: job.request.wanted(),
    });
    let of_second_keys = second_keys
        .iter()
        .flatten()
        .map(|key| Wanted { key, bytes: 0..0 });
    let wanted: Vec<_> = of_jobs.chain(of_second_keys).collect();

    let (mut rows, now) = backend.read(&wanted)?;
    let mut second_rows = rows.split_off(open.len().min(rows.len())).into_iter();

    let mut reads = Vec::with_capacity(rows.len());
    for (row, key) in rows.into_iter().zip(&second_keys) {
        let second_row = key.as_ref().and_then(|_| second_rows.next().flatten());
        reads.push(Read { row, second_row });
    }
    Ok((reads, now))
}

/// The key of a claim's mark, or of the note that says that a probe's record was forgotten.
fn second_key(job: &Job) -> Option<Cow<'_, Key>> {
    if let Request::Probe { owner } = &job.request {
        Some(Cow::Owned(forgotten::key(owner)))
    } else {
        job.mark.as_ref().map(|mark| Cow::Borrowed(&mark.key))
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
    // Every slot has a pending reply, or is the mark of one. So there is no deadline only if there
    // is no slot.
    let Some(deadline) = deadlines.min() else {
        return Ok(Vec::new());
    };

    let swaps: Vec<_> = slots.iter().map(|(key, slot)| slot.to_swap(key)).collect();
    backend.swap(&swaps, deadline.since(now.store).min(MAX_WAIT))
}

fn contention_error() -> Error {
    Error::new(ErrorKind::Conflict, "others keep changing the record")
}

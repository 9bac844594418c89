//! Carries out many requests with one read and one commit.

use std::collections::BTreeMap;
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

/// How often a request is decided, if others keep changing its row. A record has a few writes in all, so each loss is progress.
const MAX_ROUNDS: usize = 8;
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
    /// While it is set, no new key is claimed. Running requests still store their results.
    pub(crate) lack_of_room: Option<String>,
}

/// Takes the index of a job, and its reply.
type Answer<'a> = dyn FnMut(usize, Result<(Reply, Now), Error>) + 'a;

/// What the database has for a job.
struct Read {
    row: Option<Row>,
    /// The job is a probe for a record that an operator has deleted.
    was_forgotten: bool,
}

/// One key in a round.
struct Slot {
    /// The version that was read.
    expected: Option<i64>,
    stored: Found,
    /// `stored` with the changes of the round so far; `None` if there are none.
    changed: Option<Found>,
    /// The response that replaces the row's.
    response: Option<Vec<u8>>,
    /// The replies that wait for the commit, each with the index of its job.
    held: Vec<(usize, Reply)>,
}

/// Carries out an operator's request.
pub fn execute(backend: &mut dyn Backend, key: Key, request: Request) -> Result<Reply, Error> {
    let mut outcome = Err(contention());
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
    /// Answers each job once, and none before what its reply says is safe. The jobs of a key apply in their order.
    ///
    /// Returns whether something was written, or why the database has failed.
    pub fn run(
        &mut self,
        backend: &mut dyn Backend,
        jobs: &[Job],
        answer: &mut Answer<'_>,
    ) -> Result<bool, Error> {
        let (mut open, mut has_written): (Vec<(usize, &Job)>, _) =
            (jobs.iter().enumerate().collect(), false);
        for round in 1..=MAX_ROUNDS {
            let (rows, now) = match read(backend, &open) {
                Ok(read) => read,
                Err(error) if error.kind == ErrorKind::Conflict && round < MAX_ROUNDS => continue,
                Err(error) => {
                    open.iter()
                        .for_each(|(index, _)| answer(*index, Err(error.clone())));
                    return Err(error);
                }
            };
            let slots = self.decide(&open, rows, now, answer);
            let won = match write(backend, jobs, &slots, now) {
                Err(error) if error.kind == ErrorKind::Conflict && round < MAX_ROUNDS => {
                    vec![false; slots.len()]
                }
                Err(error) => {
                    slots
                        .into_values()
                        .for_each(|slot| slot.give_up(jobs, &error, now, answer));
                    return Err(error);
                }
                Ok(won) => won,
            };
            open.clear();
            for ((key, slot), has_won) in slots.into_iter().zip(won) {
                has_written |= has_won;
                if has_won {
                    self.uploads.follow(key, slot.found().head());
                    slot.held
                        .into_iter()
                        .for_each(|(index, reply)| answer(index, Ok((reply, now))));
                } else if round < MAX_ROUNDS {
                    open.extend(
                        slot.held
                            .iter()
                            .filter_map(|(index, _)| Some((*index, jobs.get(*index)?))),
                    );
                } else {
                    slot.give_up(jobs, &contention(), now, answer);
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

    /// Answers the jobs that need no write, and returns the keys that do.
    fn decide<'j>(
        &mut self,
        open: &[(usize, &'j Job)],
        rows: Vec<Read>,
        now: Now,
        answer: &mut Answer<'_>,
    ) -> BTreeMap<&'j Key, Slot> {
        let mut slots = BTreeMap::new();
        for (&(index, job), Read { row, was_forgotten }) in open.iter().zip(rows) {
            let slot: &mut Slot = slots
                .entry(&job.key)
                .or_insert_with(|| Slot::new(row.as_ref(), now));
            let (wanted, found) = (job.request.wanted(), slot.found());
            let piece = match &slot.response {
                Some(whole) => whole
                    .get(wanted.start..wanted.end.min(whole.len()))
                    .unwrap_or_default(),
                None => row.as_ref().map(|row| &*row.piece).unwrap_or_default(),
            };
            let parts = self.uploads.parts(&job.key, found.head());
            let Decision { reply, change } = decide(
                &job.request,
                &Situation {
                    found,
                    piece,
                    parts,
                    now,
                    not_after: job.not_after,
                },
            );
            let reply = if was_forgotten && reply == Reply::Stale {
                Reply::Applied
            } else {
                reply
            };
            if let Some(why) = self.refusal(job, found, &change) {
                answer(index, Err(Error::new(ErrorKind::Full, why)));
                continue;
            }
            // An upload that begins again must not find the parts of an earlier one.
            if reply == Reply::Received(0) && change != Change::KeepPart {
                self.uploads.remove(&job.key);
            }
            slot.apply(change);
            // A late job has seen nothing, and its deadline must not hold up the others.
            if slot.changed.is_some() && reply != Reply::Late {
                slot.held.push((index, reply));
            } else {
                answer(index, Ok((reply, now)));
            }
        }
        slots.retain(|_, slot| slot.changed.is_some());
        slots
    }

    /// Takes the room that a change needs, or says why there is none.
    fn refusal(&mut self, job: &Job, found: &Found, change: &Change) -> Option<String> {
        if let (Change::KeepPart, Some(head)) = (change, found.head()) {
            let is_kept = self.uploads.add(&job.key, head, job.request.carried());
            return (!is_kept).then(|| "too many large responses are on their way".to_owned());
        }
        let is_new = matches!(
            (&job.request, found, change),
            (Request::Claim(_), Found::Nothing, Change::Put { .. })
        );
        self.lack_of_room.as_ref().filter(|_| is_new).cloned()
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
            response: None,
            held: Vec::new(),
        }
    }

    fn found(&self) -> &Found {
        self.changed.as_ref().unwrap_or(&self.stored)
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::None | Change::KeepPart => {}
            Change::Confirm => self.changed = Some(self.found().clone()),
            Change::Remove => self.changed = Some(Found::Nothing),
            Change::Put { head, response } => {
                self.changed = Some(Found::Head(head));
                self.response = response.or(self.response.take());
            }
        }
    }

    /// An absent record is an empty row that has expired. Only the sweeper deletes, so every write meets the row of a rival.
    fn swap<'a>(&'a self, key: &'a Key) -> Swap<'a> {
        let head = self.found().head();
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

    fn give_up(self, jobs: &[Job], error: &Error, now: Now, answer: &mut Answer<'_>) {
        for (index, _) in self.held {
            let reply = jobs
                .get(index)
                .and_then(|job| job.request.reply_without_write(&self.stored, now.store));
            answer(
                index,
                reply.map(|reply| (reply, now)).ok_or_else(|| error.clone()),
            );
        }
    }
}

fn read(backend: &mut dyn Backend, open: &[(usize, &Job)]) -> Result<(Vec<Read>, Now), Error> {
    let note = |job: &Job| {
        if let Request::Probe { owner } = &job.request {
            Some(forgotten::key(owner))
        } else {
            None
        }
    };
    let notes: Vec<_> = open.iter().map(|(_, job)| note(job)).collect();
    let of_jobs = open.iter().map(|(_, job)| Wanted {
        key: &job.key,
        bytes: job.request.wanted(),
    });
    let of_notes = notes
        .iter()
        .flatten()
        .map(|key| Wanted { key, bytes: 0..0 });
    let (mut rows, now) = backend.read(&of_jobs.chain(of_notes).collect::<Vec<_>>())?;
    let mut found = rows.split_off(open.len().min(rows.len())).into_iter();
    let read = |(row, note): (_, &Option<Key>)| Read {
        row,
        was_forgotten: note.is_some() && found.next().flatten().is_some(),
    };
    Ok((rows.into_iter().zip(&notes).map(read).collect(), now))
}

fn write(
    backend: &mut dyn Backend,
    jobs: &[Job],
    slots: &BTreeMap<&Key, Slot>,
    now: Now,
) -> Result<Vec<bool>, Error> {
    let held = slots.values().flat_map(|slot| &slot.held);
    let Some(deadline) = held
        .filter_map(|(index, _)| Some(jobs.get(*index)?.not_after))
        .min()
    else {
        return Ok(Vec::new());
    };
    let swaps: Vec<_> = slots.iter().map(|(key, slot)| slot.swap(key)).collect();
    backend.swap(&swaps, deadline.since(now.store).min(MAX_WAIT))
}

fn contention() -> Error {
    Error::new(ErrorKind::Conflict, "others keep changing the record")
}

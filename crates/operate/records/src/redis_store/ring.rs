//! Reads the ring of open records, in which the proxies note each failure and each 424.
//!
//! Its entries are hints. They may be missing, repeated or garbage, so each record is read, and a
//! full scan backs up every use of the ring.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use idempotency::config::RecordFormat;
use idempotency::store::redis::ring::{CAPACITY, COUNT_FIELD, KEY_SUFFIX};

use super::fetch;
use crate::connection::Load;
use crate::pace::{Pace, Priority};
use crate::record::{Found, State};
use crate::scan::is_full_record_id;
use crate::session::{self, Node, Session};
use crate::store::Store;
use crate::{Error, clock};

/// The number of entries in one step.
const STEP: u64 = 512;
/// The steps that read a full ring. A reader that wants to go on to its scan takes no more.
pub const MAX_STEPS: u64 = CAPACITY / STEP;
/// How often a reader looks for new entries.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A reader of the ring. Each step takes the newest entries that it hasn't read.
pub struct Ring {
    store: session::Store,
    prefix: String,
    /// Opened when it is needed, and dropped after an error.
    session: Option<Session>,
    position: Position,
    next_poll: Instant,
    /// The work of the latest step.
    loads: Vec<Load>,
}

/// What one step has found.
#[derive(Default)]
pub struct Hints {
    /// The failed and abandoned records, newest first, without their responses.
    pub found: Vec<Found>,
    /// Whether the step began with the ring's newest entry.
    pub is_newest: bool,
}

/// Which entries a reader has seen.
#[derive(Clone, Default)]
struct Position {
    count: u64,
    /// The value of the entry before `count`, if it was read.
    newest: Option<Vec<u8>>,
    /// Oldest first, and none is empty.
    unread: Vec<Range<u64>>,
}

impl Ring {
    /// Returns `None` for a database, which has an index of its open records.
    pub fn for_store(store: &Store, prefix: &str) -> Option<Self> {
        let Store::Redis(store) = store else {
            return None;
        };

        Some(Self {
            store: (**store).clone(),
            prefix: prefix.to_owned(),
            session: None,
            position: Position::default(),
            next_poll: clock::now(),
            loads: Vec::new(),
        })
    }

    /// About how many keys a scan of the store has to pass.
    pub fn estimate_keys(&mut self) -> Result<u64, Error> {
        let mut session = self.take_session()?;
        let shards = session.shards().count().max(1);
        let keys: u64 = session.seed().query(&redis::cmd("DBSIZE"))?;

        self.session = Some(session);
        Ok(keys.saturating_mul(shards as u64))
    }

    /// Whether the latest step has left entries unread.
    pub const fn has_backlog(&self) -> bool {
        !self.position.unread.is_empty()
    }

    /// A backlog is read at the pace of a scan, but new entries never wait longer than one poll.
    pub fn time_to_next_step(&self, pace: &Pace) -> Duration {
        let now = clock::now();
        let until_poll = self.next_poll.saturating_duration_since(now);
        if !self.has_backlog() {
            return until_poll;
        }

        let rests = self
            .loads
            .iter()
            .map(|(server, _)| pace.wait_for(server, Priority::Urgent, now));
        rests.max().map_or(until_poll, |rest| rest.min(until_poll))
    }

    /// Charges the work of the latest step to the servers' pace.
    pub fn charge(&self, pace: &mut Pace) {
        for (server, busy) in &self.loads {
            pace.charge(server, *busy, clock::now());
        }
    }

    /// Reads the next entries, and those of their records whose keys are wanted. After an error,
    /// the next step reads the same entries over a new connection.
    pub fn step(&mut self, is_wanted: &dyn Fn(&str) -> bool) -> Result<Hints, Error> {
        self.loads.clear();
        let hints = self.read_step(is_wanted);
        // Without a load, the next step waits for the poll.
        if hints.is_err() {
            self.loads.clear();
        }
        self.next_poll = clock::now() + POLL_INTERVAL;
        hints
    }

    fn read_step(&mut self, is_wanted: &dyn Fn(&str) -> bool) -> Result<Hints, Error> {
        let is_reused = self.session.is_some();
        let mut session = self.take_session()?;
        let mut position = self.position.clone();

        let mut hints = Hints::default();
        self.poll(&mut session, &mut position)?;
        if let Some(entries) = position.take_newest() {
            hints.is_newest = entries.end == position.count;
            let values = self.read_entries(&mut session, entries)?;
            if hints.is_newest {
                position.newest = values.last().cloned().flatten();
            }

            let mut keys: BTreeSet<String> = values
                .iter()
                .filter_map(|value| self.key_of(value.as_deref()?))
                .collect();
            keys.retain(|key| is_wanted(key));

            let moved = self.read_records(&mut session, &keys, &mut hints.found)?;
            // A new session knows the new owners. What it misses too is left to the scan.
            if moved > 0 && is_reused {
                return Err(Error::store("records have moved to another server"));
            }
        }

        self.position = position;
        self.session = Some(session);
        Ok(hints)
    }

    fn take_session(&mut self) -> Result<Session, Error> {
        match self.session.take() {
            Some(session) => Ok(session),
            None => Session::open(self.store.clone()),
        }
    }

    /// Reads the ring's count, and adds the new entries to the unread ones.
    fn poll(&self, session: &mut Session, position: &mut Position) -> Result<(), Error> {
        let (count, newest): (Option<Vec<u8>>, _) = self.node(session)?.query(
            redis::cmd("HMGET")
                .arg(self.name())
                .arg(COUNT_FIELD)
                .arg(field(position.count.saturating_sub(1))),
        )?;
        let count = count.and_then(|count| str::from_utf8(&count).ok()?.parse().ok());

        position.advance(count.unwrap_or_default(), newest);
        Ok(())
    }

    fn read_entries(
        &mut self,
        session: &mut Session,
        entries: Range<u64>,
    ) -> Result<Vec<Option<Vec<u8>>>, Error> {
        let fields: Vec<String> = entries.map(field).collect();
        let node = self.node(session)?;
        let mut replies = node.query_each(|commands| {
            commands.cmd("HMGET").arg(self.name()).arg(fields);
        })?;
        self.note_load(node);

        let reply = replies.each.pop_front().transpose();
        let reply = reply.map_err(|error| node.failure(&error))?;
        Ok(redis::from_redis_value(reply.unwrap_or_default()).unwrap_or_default())
    }

    fn name(&self) -> String {
        [&self.prefix, KEY_SUFFIX].concat()
    }

    /// The server that has the ring.
    fn node<'a>(&self, session: &'a mut Session) -> Result<&'a mut Node, Error> {
        let owner = session.owner_of(&self.name())?;
        session.node_at(owner)
    }

    fn note_load(&mut self, node: &mut Node) {
        self.loads
            .push((node.name().to_owned(), node.take_busy_time()));
    }

    /// The key of the record that an entry names, unless the entry is garbage.
    fn key_of(&self, entry: &[u8]) -> Option<String> {
        let record_id = str::from_utf8(entry).ok()?;
        is_full_record_id(record_id).then(|| [&self.prefix, record_id].concat())
    }

    /// Adds the failed and abandoned records under `keys` to `found`, and returns how many keys had
    /// moved to another server.
    fn read_records(
        &mut self,
        session: &mut Session,
        keys: &BTreeSet<String>,
        found: &mut Vec<Found>,
    ) -> Result<usize, Error> {
        let mut keys_by_owner = BTreeMap::<_, Vec<&str>>::new();
        for key in keys {
            let owner = session.owner_of(key)?;
            keys_by_owner.entry(owner).or_default().push(key);
        }

        let mut moved = 0_usize;
        for (owner, keys) in keys_by_owner {
            let node = session.node_at(owner)?;
            let read = fetch::read(node, &keys, RecordFormat::Hash, false)?;
            self.note_load(node);
            moved = moved.saturating_add(read.moved);
            found.extend(read.found);
        }

        found.retain(|found| matches!(found.state, State::Failed { .. } | State::Abandoned { .. }));
        found.sort_by_key(|found| std::cmp::Reverse(found.created_ms));
        Ok(moved)
    }
}

impl Position {
    /// Moves on to `count`. `newest` is what the ring now has in the place of `self.newest`.
    fn advance(&mut self, count: u64, newest: Option<Vec<u8>>) {
        // The ring was deleted and begun again, or has gone round.
        if count < self.count || (self.count > 0 && newest != self.newest) {
            *self = Self::default();
        }

        self.unread.push(self.count..count);
        self.count = count;

        let oldest = count.saturating_sub(CAPACITY);
        self.unread.retain_mut(|entries| {
            entries.start = entries.start.max(oldest);
            entries.start < entries.end
        });
    }

    /// Removes the entries of one step from the unread ones.
    fn take_newest(&mut self) -> Option<Range<u64>> {
        let Range { start, end } = self.unread.pop()?;
        let first = start.max(end.saturating_sub(STEP));
        if start < first {
            self.unread.push(start..first);
        }
        Some(first..end)
    }
}

fn field(entry: u64) -> String {
    (entry % CAPACITY).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_entries_come_before_the_backlog_and_overwritten_ones_are_dropped() {
        let mut position = Position::default();
        position.advance(3 * CAPACITY, None);
        assert_eq!(
            position.take_newest(),
            Some(3 * CAPACITY - STEP..3 * CAPACITY)
        );

        position.advance(3 * CAPACITY + 2, None);
        assert_eq!(position.take_newest(), Some(3 * CAPACITY..3 * CAPACITY + 2));

        let rest: Vec<_> = std::iter::from_fn(|| position.take_newest()).collect();
        assert_eq!(rest.len() as u64, MAX_STEPS - 1);
        assert_eq!(rest.last().map(|last| last.start), Some(2 * CAPACITY + 2));
    }

    #[test]
    fn a_ring_that_has_begun_again_is_read_from_its_start() {
        for (count, newest) in [(2, None), (5, Some(vec![1])), (7, Some(vec![1]))] {
            let mut position = Position {
                count: 5,
                newest: Some(vec![0]),
                unread: Vec::new(),
            };
            position.advance(count, newest);
            assert_eq!(position.take_newest(), Some(0..count));
        }
    }
}

//! Says which record is asked about next. Callers take turns, and each has a share of the open
//! status queries and of the memory.
//!
//! The subject of a query is the ID of its record's attempt and state. A caller is the client
//! whose request made the record. A pass is one scan of the whole store.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::time::{Duration, Instant};

use crate::query::Subject;

/// The time between two queries: 20 a second.
const INTERVAL: Duration = Duration::from_millis(50);
/// Queries that wait for their reply.
const MAX_ASKED: usize = 32;
const MAX_ASKED_OF_CALLER: usize = 4;
/// Records in memory. Beyond these limits, each pass lets a few in at random: see `make_room`.
const MAX_RECORDS: usize = 100_000;
const MAX_RECORDS_OF_CALLER: usize = 10_000;
const EVICTIONS_PER_PASS: usize = 64;
/// Recent failures that wait to overtake the backlog.
const MAX_RECENT: usize = 32;
/// The wait after a record's first query. Each further one is half as long again.
const FIRST_WAIT: Duration = Duration::from_secs(2);
const MAX_WAIT: Duration = Duration::from_secs(300);

/// A hash of whose a record is.
pub type Caller = u64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Item {
    pub subject: Subject,
    pub store_key: [u8; 32],
    pub caller: Caller,
}

pub struct Agenda {
    entries: HashMap<Subject, ScheduledItem>,
    queues: HashMap<Caller, Queue>,
    /// When each caller that may get a query is next.
    turns: BTreeSet<(Instant, Caller)>,
    /// Oldest first. They get at most every other query, so that the others go on.
    recent: VecDeque<Subject>,
    was_last_recent: bool,
    asked: usize,
    next_query: Instant,
    /// How many records had no room in this pass, and in the one before.
    surplus: usize,
    last_surplus: usize,
}

struct ScheduledItem {
    item: Item,
    /// `None` while its query waits for the reply.
    due: Option<Instant>,
    wait: Duration,
    /// Whether the current pass has found the record.
    is_seen: bool,
}

#[derive(Default)]
struct Queue {
    waiting: BTreeSet<(Instant, Subject)>,
    asked: usize,
    last_asked_at: Option<Instant>,
}

impl Agenda {
    pub fn new(now: Instant) -> Self {
        Self {
            entries: HashMap::new(),
            queues: HashMap::new(),
            turns: BTreeSet::new(),
            recent: VecDeque::new(),
            was_last_recent: false,
            asked: 0,
            next_query: now,
            surplus: 0,
            last_surplus: 0,
        }
    }

    /// Notes that the pass has found this open record. A new one is due at once, if there is room
    /// for it.
    pub fn note_found(&mut self, item: Item, now: Instant) {
        if let Some(entry) = self.entries.get_mut(&item.subject) {
            entry.is_seen = true;
            return;
        }
        if !self.make_room(item.caller) {
            return;
        }

        let entry = ScheduledItem {
            item,
            due: Some(now),
            wait: FIRST_WAIT,
            is_seen: true,
        };
        self.entries.insert(item.subject, entry);
        self.update_queue(item.caller, |queue| {
            queue.waiting.insert((now, item.subject))
        });
    }

    /// Like `note_found`, for a record that has just failed. Its first query overtakes the backlog.
    pub fn note_recent(&mut self, item: Item, now: Instant) {
        self.note_found(item, now);

        if self.awaits_first_query(&item.subject) {
            if self.recent.len() == MAX_RECENT {
                self.recent.pop_front();
            }
            self.recent.push_back(item.subject);
        }
    }

    /// Forgets the records that a whole pass has not found, except those whose query still waits
    /// for its reply.
    pub fn end_pass(&mut self) {
        let mut closed = Vec::new();
        for (subject, entry) in &mut self.entries {
            let was_seen = std::mem::take(&mut entry.is_seen);
            if !was_seen && entry.due.is_some() {
                closed.push(*subject);
            }
        }

        for subject in &closed {
            self.forget(subject);
        }

        self.last_surplus = std::mem::take(&mut self.surplus);
    }

    /// When [`Self::take`] has an item, unless a reply or a record comes first.
    pub fn next_due(&self) -> Option<Instant> {
        if self.asked >= MAX_ASKED {
            return None;
        }

        let (turn, _) = self.turns.first()?;
        Some(self.next_query.max(*turn))
    }

    /// Returns the record to ask about now, if one is due, and counts its query as open until
    /// `postpone` or `forget` is called.
    pub fn take(&mut self, now: Instant) -> Option<Item> {
        if self.next_due()? > now {
            return None;
        }

        let recent = if self.was_last_recent {
            None
        } else {
            self.take_recent()
        };
        self.was_last_recent = recent.is_some();

        let subject = recent.or_else(|| self.next_in_turn())?;
        let entry = self.entries.get_mut(&subject)?;
        let due = entry.due.take()?;
        let item = entry.item;

        self.update_queue(item.caller, |queue| {
            queue.asked += 1;
            queue.last_asked_at = Some(now);
            queue.waiting.remove(&(due, subject))
        });
        self.asked += 1;
        self.next_query = now + INTERVAL;
        Some(item)
    }

    fn next_in_turn(&self) -> Option<Subject> {
        let (_, caller) = self.turns.first()?;
        let (_, subject) = self.queues.get(caller)?.waiting.first()?;
        Some(*subject)
    }

    /// Removes and returns the newest of the recent records whose caller may get a query.
    fn take_recent(&mut self) -> Option<Subject> {
        let mut recent = std::mem::take(&mut self.recent);
        recent.retain(|subject| self.awaits_first_query(subject));
        self.recent = recent;

        let index = self.recent.iter().rposition(|subject| {
            let entry = self.entries.get(subject);
            let queue = entry.and_then(|entry| self.queues.get(&entry.item.caller));
            queue.is_some_and(|queue| queue.asked < MAX_ASKED_OF_CALLER)
        })?;
        self.recent.remove(index)
    }

    fn awaits_first_query(&self, subject: &Subject) -> bool {
        self.entries
            .get(subject)
            .is_some_and(|entry| entry.due.is_some() && entry.wait == FIRST_WAIT)
    }

    /// Ends a record's open query and schedules the next one, after a wait that grows each time.
    pub fn postpone(&mut self, subject: &Subject, now: Instant) {
        let Some(entry) = self
            .entries
            .get_mut(subject)
            .filter(|entry| entry.due.is_none())
        else {
            return;
        };

        let due = now + entry.wait;
        let caller = entry.item.caller;
        entry.due = Some(due);
        entry.wait = (entry.wait * 3 / 2).min(MAX_WAIT);
        self.asked -= 1;
        self.update_queue(caller, |queue| {
            queue.asked -= 1;
            queue.waiting.insert((due, *subject))
        });
    }

    /// Removes a record, whether it is waiting or being asked about.
    pub fn forget(&mut self, subject: &Subject) {
        let Some(ScheduledItem { item, due, .. }) = self.entries.remove(subject) else {
            return;
        };

        if let Some(due) = due {
            self.update_queue(item.caller, |queue| queue.waiting.remove(&(due, *subject)));
        } else {
            self.asked -= 1;
            self.update_queue(item.caller, |queue| queue.asked -= 1);
        }
    }

    /// Returns whether a new record of `caller` may be added. At a limit, about
    /// `EVICTIONS_PER_PASS` records of a pass are chosen at random, and each evicts the one that is
    /// due last: of the same caller if that has its full share, and otherwise of the largest.
    /// Without this, records that are never settled would keep the same others out for ever.
    fn make_room(&mut self, caller: Caller) -> bool {
        let has_its_share = self
            .queues
            .get(&caller)
            .is_some_and(|queue| queue.len() >= MAX_RECORDS_OF_CALLER);
        if !has_its_share && self.entries.len() < MAX_RECORDS {
            return true;
        }

        self.surplus = self.surplus.saturating_add(1);
        if fastrand::usize(..self.surplus.max(self.last_surplus)) >= EVICTIONS_PER_PASS {
            return false;
        }

        let evicted_from = if has_its_share {
            self.queues.get(&caller)
        } else {
            self.queues.values().max_by_key(|queue| queue.len())
        };
        let Some((_, last)) = evicted_from.and_then(|queue| queue.waiting.last().copied()) else {
            return false;
        };
        self.forget(&last);
        true
    }

    /// Applies `change` to a caller's queue, keeps `turns` in step with it, and drops the queue if
    /// it is empty.
    fn update_queue<T>(&mut self, caller: Caller, change: impl FnOnce(&mut Queue) -> T) -> T {
        let queue = self.queues.entry(caller).or_default();
        if let Some(turn) = queue.next_turn() {
            self.turns.remove(&(turn, caller));
        }

        let result = change(queue);

        if let Some(turn) = queue.next_turn() {
            self.turns.insert((turn, caller));
        }
        if queue.len() == 0 {
            self.queues.remove(&caller);
        }
        result
    }
}

impl Queue {
    fn len(&self) -> usize {
        self.waiting.len() + self.asked
    }

    /// Returns when this caller may get its next query, or `None` if it has too many open or no
    /// record waiting. A caller that was just served comes after all others that are due, however
    /// long its own records have waited.
    fn next_turn(&self) -> Option<Instant> {
        if self.asked >= MAX_ASKED_OF_CALLER {
            return None;
        }

        let (due, _) = self.waiting.first()?;
        Some(self.last_asked_at.map_or(*due, |at| at.max(*due)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use idempotency_records::clock;

    use super::*;

    fn item(caller: Caller, number: usize) -> Item {
        Item {
            subject: (u128::from(caller) << 64 | number as u128).to_be_bytes(),
            store_key: [0; 32],
            caller,
        }
    }

    fn see(agenda: &mut Agenda, caller: Caller, records: usize, now: Instant) {
        (0..records).for_each(|number| agenda.note_found(item(caller, number), now));
    }

    /// Moves the clock to the next query.
    fn next(agenda: &mut Agenda, now: &mut Instant) -> Option<Item> {
        *now = agenda.next_due()?.max(*now);
        agenda.take(*now)
    }

    #[test]
    fn the_waits_of_a_record_grow_from_two_seconds_to_five_minutes_whatever_the_passes_find() {
        let mut now = clock::now();
        let (mut agenda, mut waits) = (Agenda::new(now), Vec::new());
        for _ in 0..17 {
            let before = now;
            see(&mut agenda, 1, 1, now);
            agenda.end_pass();
            let asked = next(&mut agenda, &mut now).unwrap();
            agenda.postpone(&asked.subject, now);
            assert_eq!(agenda.take(now + FIRST_WAIT / 2), None);
            waits.push((now - before).as_secs());
        }
        assert_eq!(
            waits,
            [
                0, 2, 3, 4, 6, 10, 15, 22, 34, 51, 76, 115, 172, 259, 300, 300, 300
            ]
        );
    }

    #[test]
    fn queries_are_limited_to_twenty_a_second_and_thirty_two_in_flight() {
        let start = clock::now();
        let (mut agenda, mut now) = (Agenda::new(start), start);
        (0..100).for_each(|caller| see(&mut agenda, caller, 1, now));
        let times: Vec<_> =
            std::iter::from_fn(|| next(&mut agenda, &mut now).map(|_| now - start)).collect();
        assert_eq!((times.len(), times[20]), (32, Duration::from_secs(1)));
    }

    #[test]
    fn a_caller_with_many_records_or_hanging_queries_delays_another_by_one_query() {
        for hangs in [false, true] {
            let mut now = clock::now();
            let (mut agenda, mut asked) = (Agenda::new(now), 0);
            see(&mut agenda, 1, 2 * MAX_RECORDS_OF_CALLER, now);
            while let Some(item) = next(&mut agenda, &mut now).filter(|_| asked < 100) {
                asked += 1;
                if !hangs {
                    agenda.postpone(&item.subject, now);
                }
            }
            assert_eq!(
                (asked, agenda.entries.len()),
                (if hangs { 4 } else { 100 }, MAX_RECORDS_OF_CALLER)
            );
            see(&mut agenda, 2, 1, now);
            assert!((0..2).any(|_| next(&mut agenda, &mut now) == Some(item(2, 0))));
        }
    }

    #[test]
    fn recent_failures_overtake_the_backlog_with_every_other_query() {
        let mut now = clock::now();
        let mut agenda = Agenda::new(now);
        (0..100).for_each(|caller| see(&mut agenda, caller, 5, now));

        now += INTERVAL;
        let recent = [item(1, 7), item(200, 7), item(2, 7)];
        for item in recent {
            agenda.note_recent(item, now);
        }

        let asked: Vec<_> = (0..6).filter_map(|_| next(&mut agenda, &mut now)).collect();
        assert_eq!([asked[4], asked[2], asked[0]], recent);
        agenda.postpone(&recent[0].subject, now);
        agenda.note_recent(recent[0], now);
        assert!(agenda.recent.is_empty());
    }

    #[test]
    fn records_beyond_the_memory_limit_are_queried_although_the_others_stay_open() {
        let mut now = clock::now();
        let (mut agenda, mut asked) = (Agenda::new(now), HashSet::new());
        let records = MAX_RECORDS_OF_CALLER + 10;
        for _pass in 0..8 {
            see(&mut agenda, 1, records, now);
            agenda.end_pass();
            for _ in 0..MAX_RECORDS_OF_CALLER / 2 {
                let item = next(&mut agenda, &mut now).unwrap();
                agenda.postpone(&item.subject, now);
                asked.insert(item.subject);
            }
        }
        assert_eq!(
            (asked.len(), agenda.entries.len()),
            (records, MAX_RECORDS_OF_CALLER)
        );
    }

    #[test]
    fn a_full_agenda_takes_the_room_for_a_new_caller_from_the_largest() {
        let now = clock::now();
        let mut agenda = Agenda::new(now);
        (0..10).for_each(|caller| see(&mut agenda, caller, MAX_RECORDS_OF_CALLER, now));
        see(&mut agenda, 10, 3, now);
        assert_eq!(
            (agenda.entries.len(), agenda.queues[&10].len()),
            (MAX_RECORDS, 3)
        );
    }

    #[test]
    fn a_record_that_a_pass_misses_is_forgotten_once_its_query_has_ended() {
        let now = clock::now();
        let mut agenda = Agenda::new(now);
        see(&mut agenda, 1, 2, now);
        let asked = agenda.take(now).unwrap();
        (0..2).for_each(|_| agenda.end_pass());
        assert_eq!((agenda.entries.len(), agenda.next_due()), (1, None));
        agenda.postpone(&asked.subject, now);
        agenda.end_pass();
        assert!(agenda.entries.is_empty() && agenda.queues.is_empty() && agenda.turns.is_empty());
        assert_eq!(agenda.asked, 0);
    }
}

//! Retries failed store writes until they are applied or stale.
//!
//! An outcome is a write that stores a response or a failure. A release frees the key of a request
//! that has not run. A tombstone is a response without its body, and to degrade a write is to
//! replace it with a smaller one.
//!
//! A failed store write never frees its claim, so its lease is renewed meanwhile. Memory is
//! bounded, and what does not fit degrades: over the byte limit or its caller's share, a response
//! becomes a tombstone or its status, then a failure. Outcomes are dropped only beyond
//! [`MAX_WRITES`]. Releases over their limit are dropped too: nothing ran, and the lease expires.
//! At shutdown, pending writes are [`spilled`](Outbox::spill) for another worker on the same store.

mod pace;
mod spill;

pub use spill::{Spill, spilled_claims};

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::rc::Rc;
use std::time::Duration;

use self::pace::Pace;
use super::{ClaimRef, Store, StoreError, Write, WriteReply, count_stale};
use crate::clock::Timestamp;
use crate::config::Rule;
use crate::metrics::Counter;
use crate::quota::budget::{Budget, Reservation};
use crate::record::codec::is_tombstone;
use crate::record::compression::inflated_length;
use crate::record::{Reason, in_flight_ttl};
use crate::request::caller::Caller;
use crate::response::replay::{bare_tombstone_of, tombstone_of};

/// Limits the work of making tombstones in a worker that shuts down, which can't spread it over
/// callbacks. After inflating this many bytes, it keeps only the status of a compressed response.
const MAX_INFLATED_BYTES: usize = 16 << 20;
/// The limit on queued releases. In an outage each refused request adds one.
const MAX_RELEASES: u64 = 65_536;
/// The limit on all writes. Only `on_store_error: allow` adds outcomes throughout an outage.
pub const MAX_WRITES: usize = 262_144;
/// The most operations in one callback.
pub const MAX_AT_ONCE: usize = 256;
/// Renewals of a very short lease must not starve its write.
const MIN_RENEWAL: Duration = Duration::from_millis(1);
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// A write counts as too large after this many successful renewals in a row, each preceded by
/// `FAILURES_PER_ROUND` failures.
const MAX_FAILED_ROUNDS: u8 = 3;
const FAILURES_PER_ROUND: u8 = 3;

/// Identifies an outbox entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId(u64);

#[derive(Debug)]
struct PendingWrite {
    claim: ClaimRef,
    write: Write,
    /// What the entry takes of a budget: the bytes of its response, or one of the `MAX_RELEASES`.
    reservation: Reservation,
    lock_ttl: Duration,
    record_ttl: Duration,
    next_try: Timestamp,
    pause: Duration,
    renew_at: Timestamp,
    give_up: Timestamp,
    /// Failed attempts since the last renewal.
    failures: u8,
    /// Consecutive renewals preceded by repeated failures.
    failed_rounds: u8,
    in_flight: InFlight,
    /// Whether the entry's latest operation has failed.
    is_retry: bool,
}

/// An entry's TTLs and retry window.
struct Terms {
    lock_ttl: Duration,
    record_ttl: Duration,
    first_try: Timestamp,
    give_up: Timestamp,
}

/// The operation of an entry that awaits the store's answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InFlight {
    Nothing,
    Write,
    Renewal,
}

/// Due times in a heap, to avoid quadratic scans. Removed or rescheduled entries are skipped.
type Due = BinaryHeap<Reverse<(Timestamp, EntryId)>>;

/// When the writes of one kind are due. Retries are paced, and hold up no first attempt.
#[derive(Debug)]
struct Schedule {
    first_attempts: Due,
    retries: Due,
    pace: Pace,
}

impl Schedule {
    const fn new(pace: Pace) -> Self {
        Self {
            first_attempts: Due::new(),
            retries: Due::new(),
            pace,
        }
    }

    fn clear(&mut self) {
        self.first_attempts = Due::new();
        self.retries = Due::new();
    }

    /// Takes the next entry that is due: a first attempt, or else a retry if the pace allows one.
    fn pop_next_due(
        &mut self,
        entries: &BTreeMap<EntryId, PendingWrite>,
        now: Timestamp,
    ) -> Option<EntryId> {
        if let Some(id) = pop_due(&mut self.first_attempts, entries, now) {
            return Some(id);
        }
        if !self.pace.has_token(now) {
            return None;
        }

        let id = pop_due(&mut self.retries, entries, now)?;
        self.pace.take_token(now);
        Some(id)
    }
}

/// Takes the earliest entry that is due, and discards the outdated times before it.
fn pop_due(
    due: &mut Due,
    entries: &BTreeMap<EntryId, PendingWrite>,
    now: Timestamp,
) -> Option<EntryId> {
    loop {
        let Reverse((due_at, id)) = *due.peek()?;
        if due_at > now {
            return None;
        }
        due.pop();

        if let Some(entry) = entries.get(&id)
            && entry.in_flight == InFlight::Nothing
            && entry.due_at() == due_at
        {
            return Some(id);
        }
    }
}

/// The writes of one worker that are still to be applied.
#[derive(Debug)]
pub struct Outbox {
    entries: BTreeMap<EntryId, PendingWrite>,
    outcomes_due: Schedule,
    /// Releases have lower priority than other writes.
    releases_due: Schedule,
    next_id: u64,
    releases: Rc<Budget>,
    bytes: Rc<Budget>,
    /// The bytes that were inflated to make tombstones, and that the worker has not yet counted as
    /// effort.
    inflated_bytes: usize,
    /// Adopted writes that the gauge `outbox` has counted since their spill. The worker must not
    /// count them twice.
    adopted_in_gauge: usize,
}

impl Outbox {
    /// An empty outbox that holds at most `max_bytes` of responses.
    #[must_use]
    pub fn new(max_bytes: u64) -> Self {
        Self {
            entries: BTreeMap::new(),
            outcomes_due: Schedule::new(Pace::OF_OUTCOMES),
            releases_due: Schedule::new(Pace::OF_RELEASES),
            next_id: 0,
            releases: Budget::new(MAX_RELEASES),
            bytes: Budget::new(max_bytes),
            inflated_bytes: 0,
            adopted_in_gauge: 0,
        }
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the bytes that were inflated since the last call.
    pub fn take_inflated_bytes(&mut self) -> usize {
        std::mem::take(&mut self.inflated_bytes)
    }

    /// Returns how many of the writes that were adopted since the last call are in the gauge
    /// already.
    pub fn take_adopted_in_gauge(&mut self) -> usize {
        std::mem::take(&mut self.adopted_in_gauge)
    }

    /// Counts the writes that are not releases.
    #[must_use]
    pub fn outcomes(&self) -> usize {
        self.entries
            .values()
            .filter(|entry| !entry.is_release())
            .count()
    }

    #[must_use]
    pub fn releases(&self) -> usize {
        usize::try_from(self.releases.taken()).unwrap_or(usize::MAX)
    }

    pub fn clear(&mut self) {
        self.entries.clear();
        self.outcomes_due.clear();
        self.releases_due.clear();
    }

    /// Queues a write and reports metrics to `count`.
    pub fn push(
        &mut self,
        claim: ClaimRef,
        mut write: Write,
        rule: &Rc<Rule>,
        now: Timestamp,
        count: &mut dyn FnMut(Counter),
    ) {
        if let Write::Fail { error, .. } = &mut write {
            // No budget counts it, and the outcome matters more.
            *error = None;
        }

        let record_ttl = match write {
            Write::Complete { record_ttl, .. } => in_flight_ttl(rule).max(record_ttl),
            Write::Fail { failed_ttl, .. } => in_flight_ttl(rule).max(failed_ttl),
            Write::Renew { .. } | Write::Release => in_flight_ttl(rule),
        };
        let terms = Terms {
            lock_ttl: rule.lock_ttl,
            record_ttl,
            first_try: now,
            give_up: now.after(record_ttl),
        };
        self.insert(claim, write, &terms, now, count);
    }

    /// Adds an entry and schedules its first attempt. A response that exceeds the budget is
    /// degraded. A write beyond `MAX_WRITES`, or a release beyond its limit, is dropped.
    fn insert(
        &mut self,
        claim: ClaimRef,
        write: Write,
        terms: &Terms,
        now: Timestamp,
        count: &mut dyn FnMut(Counter),
    ) {
        if self.len() >= MAX_WRITES {
            return count(Counter::OutboxDropped);
        }

        let caller = claim.key.caller();
        let bytes_to_inflate = inflated_size_of(&write);
        let skips_inflating = bytes_to_inflate > 0 && self.inflated_bytes >= MAX_INFLATED_BYTES;
        let (smaller, reservation) = if write == Write::Release {
            let Ok(reservation) = self.releases.reserve(caller, 1) else {
                return count(Counter::OutboxDropped);
            };
            (None, reservation)
        } else {
            let reduce = if skips_inflating {
                bare_tombstone_of
            } else {
                tombstone_of
            };
            reserve_or_degrade(&write, caller, &self.bytes, reduce)
        };

        if smaller.is_some() {
            count(Counter::Tombstones);
            if !skips_inflating {
                self.inflated_bytes = self.inflated_bytes.saturating_add(bytes_to_inflate);
            }
        }
        let write = smaller.unwrap_or(write);

        count(Counter::OutboxQueued);
        let entry = PendingWrite {
            claim,
            write,
            reservation,
            lock_ttl: terms.lock_ttl,
            record_ttl: terms.record_ttl,
            next_try: terms.first_try,
            pause: FIRST_PAUSE,
            // Renew early: attempts that Redis never answers could otherwise outlast the lease.
            renew_at: now.after(terms.lock_ttl / 12),
            give_up: terms.give_up,
            failures: 0,
            failed_rounds: 0,
            in_flight: InFlight::Nothing,
            is_retry: false,
        };

        let id = EntryId(self.next_id);
        self.entries.insert(id, entry);
        self.schedule(id);
        self.next_id = self.next_id.wrapping_add(1);
    }

    /// Starts the next operation that is due: an entry's write, or the renewal of its lease.
    /// Outcomes go before releases. The operation is in flight until `settle` gets its result.
    pub fn take_due(&mut self, now: Timestamp) -> Option<(EntryId, ClaimRef, Write)> {
        let id = self
            .outcomes_due
            .pop_next_due(&self.entries, now)
            .or_else(|| self.releases_due.pop_next_due(&self.entries, now))?;
        let entry = self.entries.get_mut(&id)?;

        // A write that fails every time must not starve its lease.
        let write = if entry.needs_renewal(now) {
            entry.in_flight = InFlight::Renewal;
            Write::Renew {
                lock_ttl: entry.lock_ttl,
                record_ttl: entry.record_ttl,
            }
        } else {
            entry.in_flight = InFlight::Write;
            entry.write.clone()
        };

        Some((id, entry.claim, write))
    }

    /// Returns when the entry's lease must be renewed. Its write may take until then.
    #[must_use]
    pub fn renewal_of(&self, id: EntryId) -> Option<Timestamp> {
        self.entries
            .get(&id)
            .filter(|entry| !entry.is_release())
            .map(|entry| entry.renew_at)
    }

    /// Refills the tokens for retries of outcomes, so that none is held back. Once the store
    /// answers again, owners have only a short grace period to write.
    pub fn on_store_reachable(&mut self) {
        self.outcomes_due.pace = Pace::OF_OUTCOMES;
    }

    /// Schedules an entry's next operation.
    fn schedule(&mut self, id: EntryId) {
        let Some(entry) = self.entries.get(&id) else {
            return;
        };

        let schedule = if entry.is_release() {
            &mut self.releases_due
        } else {
            &mut self.outcomes_due
        };
        let due = if entry.is_retry {
            &mut schedule.retries
        } else {
            &mut schedule.first_attempts
        };
        due.push(Reverse((entry.due_at(), id)));
    }

    /// Handles the result of an operation from `take_due`: removes the entry if it is finished or
    /// given up, and otherwise schedules its next operation.
    pub fn settle(
        &mut self,
        id: EntryId,
        answer: Result<WriteReply, StoreError>,
        now: Timestamp,
        count: &mut dyn FnMut(Counter),
    ) {
        let Some(entry) = self.entries.get_mut(&id) else {
            return;
        };

        let was_renewal = entry.in_flight == InFlight::Renewal;
        let was_retry = entry.is_retry;
        entry.in_flight = InFlight::Nothing;
        entry.is_retry = answer.is_err();

        // Only retries that fail count against the pace.
        if was_retry && answer.is_ok() {
            let schedule = if entry.is_release() {
                &mut self.releases_due
            } else {
                &mut self.outcomes_due
            };
            schedule.pace.give_back();
        }

        match answer {
            // The write itself may have been applied, and its reply lost. Only another attempt
            // tells that from a takeover.
            Ok(WriteReply::Stale) if was_renewal => {
                entry.next_try = now;
                entry.renew_at = now.after(entry.lock_ttl);
            }
            Ok(WriteReply::Stale) => {
                count_stale(&entry.write, count);
                return self.remove(id);
            }
            Ok(WriteReply::Applied | WriteReply::AppliedAsTombstone) if was_renewal => {
                entry.on_renewed(now);

                if let Some(inflated_bytes) = entry.degrade_if_stuck() {
                    count(Counter::Tombstones);
                    self.inflated_bytes = self.inflated_bytes.saturating_add(inflated_bytes);
                }
            }
            Ok(WriteReply::Applied) => return self.remove(id),
            Ok(WriteReply::AppliedAsTombstone) => {
                count(Counter::Tombstones);
                return self.remove(id);
            }
            // Give up the record of a redirect if the store has no room. No request ran under its
            // claim, and a caller could add such writes without limit.
            Err(StoreError::Full | StoreError::OverShare) if entry.claim.is_of_redirect() => {
                return self.remove(id);
            }
            Err(_) if now >= entry.give_up => {
                count(Counter::OutboxDropped);
                return self.remove(id);
            }
            Err(_) if was_renewal => {
                count(Counter::StoreErrors);
                entry.renew_at = now.after(entry.pause);
                // A small write fails too, so the failures say nothing about the response's size.
                entry.reset_failures();
            }
            Err(_) => {
                count(Counter::StoreErrors);
                entry.back_off(now);
            }
        }

        self.schedule(id);
    }

    /// Resets the failure counts of a write that has failed for another reason than its size, so
    /// that its response is not degraded.
    pub fn excuse(&mut self, id: EntryId) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.reset_failures();
        }
    }

    /// Makes every write due now, and every release at `releases_at`, because the worker is
    /// shutting down.
    pub fn hurry(&mut self, now: Timestamp, releases_at: Timestamp) {
        for entry in self.entries.values_mut() {
            entry.next_try = if entry.is_release() { releases_at } else { now };
            entry.renew_at = now.after(entry.lock_ttl);
            entry.is_retry = false;
        }

        let waiting: Vec<EntryId> = self
            .entries
            .iter()
            .filter(|(_, entry)| entry.in_flight == InFlight::Nothing)
            .map(|(id, _)| *id)
            .collect();
        self.outcomes_due.clear();
        self.releases_due.clear();
        for id in waiting {
            self.schedule(id);
        }
    }

    /// Tries up to [`MAX_AT_ONCE`] due writes on a synchronous store. Returns whether more may be
    /// due.
    pub fn flush(
        &mut self,
        store: &mut impl Store,
        now: Timestamp,
        count: &mut dyn FnMut(Counter),
    ) -> bool {
        for _ in 0..MAX_AT_ONCE {
            let Some((id, claim, write)) = self.take_due(now) else {
                return false;
            };
            let answer = store.write(&claim, &write, now);
            self.settle(id, answer, now, count);
        }

        true
    }

    fn remove(&mut self, id: EntryId) {
        self.entries.remove(&id);
    }
}

/// Makes a tombstone of an encoded response.
type Reduce = fn(&[u8]) -> Option<Vec<u8>>;

/// Reserves room for a write. Also returns a smaller write if the response exceeds the budget or
/// the caller's share.
fn reserve_or_degrade(
    write: &Write,
    caller: Caller,
    budget: &Rc<Budget>,
    reduce: Reduce,
) -> (Option<Write>, Reservation) {
    if let Ok(reservation) = budget.reserve(caller, write.response_bytes()) {
        return (None, reservation);
    }

    // A tombstone may exceed the share, so that the client still learns the status.
    let smaller = degraded(write, budget.free(), reduce);
    match budget.reserve_beyond_share(caller, smaller.as_ref().map_or(0, Write::response_bytes)) {
        Ok(reservation) => (smaller, reservation),
        Err(_) => (degraded(write, 0, reduce), budget.begin(caller)),
    }
}

/// Reduces a response to what fits `max_bytes` bytes: a tombstone, its status, or else a failure.
/// Returns `None` for other writes.
fn degraded(write: &Write, max_bytes: u64, reduce: Reduce) -> Option<Write> {
    let Write::Complete {
        response,
        record_ttl,
    } = write
    else {
        return None;
    };
    let fits = |kept: &[u8]| kept.len() as u64 <= max_bytes;

    let tombstone = reduce(response).unwrap_or_default();
    let kept = if fits(&tombstone) {
        Some(tombstone)
    } else {
        // A tombstone can be longer than its compressed response.
        bare_tombstone_of(response).filter(|status| !is_tombstone(response) && fits(status))
    };

    Some(match kept {
        Some(kept) => Write::Complete {
            response: Rc::from(kept),
            record_ttl: *record_ttl,
        },
        None => Write::Fail {
            reason: Reason::Truncated,
            failed_ttl: *record_ttl,
            error: None,
        },
    })
}

impl PendingWrite {
    fn is_release(&self) -> bool {
        self.write == Write::Release
    }

    /// When the entry's next operation is due.
    fn due_at(&self) -> Timestamp {
        if self.is_release() {
            self.next_try
        } else {
            self.next_try.min(self.renew_at)
        }
    }

    fn needs_renewal(&self, now: Timestamp) -> bool {
        self.renew_at <= now && !self.is_release()
    }

    /// Sets the time of the next renewal, and counts whether the write has kept failing since the
    /// last one.
    fn on_renewed(&mut self, now: Timestamp) {
        self.renew_at = now.after((self.lock_ttl / 3).max(MIN_RENEWAL));

        if self.failures >= FAILURES_PER_ROUND {
            self.failed_rounds = self.failed_rounds.saturating_add(1);
        } else {
            self.failed_rounds = 0;
        }
        self.failures = 0;
    }

    /// Drops the response's body if Redis is up but this write keeps timing out. Returns how many
    /// bytes were inflated for that, or `None` if the write stays as it is.
    fn degrade_if_stuck(&mut self) -> Option<usize> {
        if self.failed_rounds < MAX_FAILED_ROUNDS {
            return None;
        }

        let max_bytes = self.write.response_bytes().saturating_sub(1);
        let smaller = degraded(&self.write, max_bytes, tombstone_of)?;
        let inflated_bytes = inflated_size_of(&self.write);

        self.reservation.shrink_to(smaller.response_bytes());
        self.write = smaller;
        self.failed_rounds = 0;
        Some(inflated_bytes)
    }

    /// Counts a failed attempt, sets the time of the next, and doubles the pause after that one.
    fn back_off(&mut self, now: Timestamp) {
        self.failures = self.failures.saturating_add(1);
        self.next_try = now.after(self.pause);
        self.pause = self.pause.saturating_mul(2).min(MAX_PAUSE);
    }

    fn reset_failures(&mut self) {
        self.failures = 0;
        self.failed_rounds = 0;
    }
}

/// Returns how many bytes must be inflated to make a tombstone of a write.
fn inflated_size_of(write: &Write) -> usize {
    if let Write::Complete { response, .. } = write {
        inflated_length(response)
    } else {
        0
    }
}

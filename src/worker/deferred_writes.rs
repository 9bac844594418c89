//! Store work that outlives its exchange: failed final writes, and claims between passes of an
//! internal redirect.
//!
//! The outbox retries writes until the store takes them. A spill holds the unsent writes that a
//! worker left in shared data at shutdown, for another worker to adopt. A handover is a claim that
//! waits for the next pass: the new stream in which Envoy runs a redirected request.
//!
//! Envoy ends the first pass of a redirected request without any response callback, and runs the
//! filters again on the same headers. Before forwarding, the filter stores the claim's owner in a
//! filter state that survives the redirect, under a random name. When a pass closes as
//! `internal_redirect`, the worker keeps its claim. The next pass finds the owner in its filter
//! state and takes over the claim. If no pass does so within two seconds, the claim ends as failed,
//! `redirected`.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use super::host::Host;
use super::spill_index::SpillIndex;
use super::store::{Backend, Remote};
use super::warnings::Warnings;
use crate::cas::Cas;
use crate::clock::Timestamp;
use crate::config::Rule;
use crate::exchange::Handover;
use crate::metrics::{Counter, Gauge};
use crate::store::outbox::{EntryId, MAX_AT_ONCE, Outbox};
use crate::store::redis::Answer;
use crate::store::{ClaimRef, StoreError, Write, WriteReply};

/// How long a claim waits for the pass that adopts it.
const HANDOVER_WAIT: Duration = Duration::from_secs(2);
/// The limit on spilled response bytes per store. Writes beyond it are degraded, never dropped.
const MAX_SPILL_BYTES: u64 = 32 << 20;
/// Each conflict means that another worker has finished spilling.
const MAX_SPILL_TRIES: u32 = 10_000;
/// How often a worker polls for spills.
const LOOK_PAUSE: Duration = Duration::from_millis(500);

/// A worker's pending writes and handovers.
#[derive(Debug)]
pub struct DeferredWrites {
    outbox: Outbox,
    /// By the bytes of their owners.
    handovers: BTreeMap<[u8; 16], WaitingHandover>,
    /// Spills that this worker has taken, and the offsets of the writes that are not in its outbox
    /// yet.
    adopted: Vec<(Vec<u8>, usize)>,
    /// The shared-data key for writes spilled at shutdown.
    spill_name: String,
    spill_index: Option<SpillIndex>,
    next_look: Timestamp,
    warnings: Warnings,
}

/// A claim that waits for the pass that adopts it.
#[derive(Debug)]
struct WaitingHandover {
    handover: Handover,
    until: Timestamp,
}

impl DeferredWrites {
    /// Creates an empty outbox that may hold `max_bytes`. `store_name` must be the same for all
    /// workers on the same store.
    pub fn new(max_bytes: u64, store_name: &str) -> Self {
        let spill_name = format!("idem:outbox:{store_name}");
        Self {
            outbox: Outbox::new(max_bytes),
            handovers: BTreeMap::new(),
            adopted: Vec::new(),
            spill_index: None,
            spill_name,
            next_look: Timestamp::default(),
            warnings: Warnings::default(),
        }
    }

    /// Also looks for writes under the other names that may lead to this Redis.
    pub fn watch_aliases(&mut self, key_prefix: &str) {
        self.spill_index = Some(SpillIndex::new(key_prefix));
    }

    pub fn is_empty(&self) -> bool {
        self.outbox.is_empty() && self.handovers.is_empty() && self.adopted.is_empty()
    }

    /// Returns the bytes that the outbox has inflated since the last call.
    pub fn take_inflated_bytes(&mut self) -> usize {
        self.outbox.take_inflated_bytes()
    }

    /// Runs `act` on the outbox, then moves the outbox's gauges by the writes that it has added or
    /// removed. `act` also gets a function that increments a counter and warns of dropped data.
    fn with_outbox<H: Host, T>(
        &mut self,
        host: &mut H,
        act: impl FnOnce(&mut Outbox, &mut dyn FnMut(Counter)) -> T,
    ) -> T {
        let writes_before = self.outbox.len();
        let releases_before = self.outbox.releases();

        let result = act(&mut self.outbox, &mut |counter| {
            count_and_warn(host, &mut self.warnings, counter, 1)
        });

        // The worker that spilled a write may have left it in the gauge, so don't add it again.
        let writes_in_gauge = writes_before.saturating_add(self.outbox.take_adopted_in_gauge());
        let writes_added = signed(self.outbox.len()).saturating_sub(signed(writes_in_gauge));
        let releases_added = signed(self.outbox.releases()).saturating_sub(signed(releases_before));
        host.shift(Gauge::Outbox, writes_added);
        host.shift(Gauge::OutboxReleases, releases_added);

        result
    }

    /// Takes over a write that the store did not accept, or whose exchange has ended.
    pub fn add<H: Host>(
        &mut self,
        host: &mut H,
        claim: ClaimRef,
        write: Write,
        rule: &Rc<Rule>,
        now: Timestamp,
    ) {
        self.with_outbox(host, |outbox, count| {
            outbox.push(claim, write, rule, now, count)
        });
    }

    /// Keeps a claim for the next pass of its request.
    pub fn hand_over(&mut self, handover: Handover, now: Timestamp) {
        // The lease is not renewed meanwhile.
        let wait = HANDOVER_WAIT.min(handover.rule().lock_ttl / 3);
        let until = now.after(wait);

        let owner = *handover.claim().owner.bytes();
        self.handovers
            .insert(owner, WaitingHandover { handover, until });
    }

    pub fn has_handovers(&self) -> bool {
        !self.handovers.is_empty()
    }

    /// Takes the claim that an earlier pass left under this owner.
    pub fn adopt(&mut self, owner: &[u8]) -> Option<Handover> {
        let owner: &[u8; 16] = owner.try_into().ok()?;
        let waiting = self.handovers.remove(owner)?;
        Some(waiting.handover)
    }

    /// Ends up to `limit` claims that no pass adopted in time.
    pub fn expire_handovers<H: Host>(&mut self, host: &mut H, limit: usize, now: Timestamp) {
        let expired: Vec<_> = self
            .handovers
            .extract_if(.., |_, waiting| waiting.until <= now)
            .take(limit)
            .collect();

        for (_, WaitingHandover { handover, .. }) in expired {
            let (write, counter) = handover.end_unadopted();
            host.count(counter, 1);
            host.shift(Gauge::InFlight, -1);
            self.add(host, *handover.claim(), write, handover.rule(), now);
        }
    }

    /// Sends as many due writes as one callback may, and wakes the worker for the rest.
    /// `is_reachable` means that the store has just answered.
    pub fn flush<H: Host>(
        &mut self,
        host: &mut H,
        store: &mut Backend,
        is_reachable: bool,
        now: Timestamp,
    ) {
        self.adopt_writes(host, MAX_AT_ONCE, now);
        if self.outbox.is_empty() {
            return;
        }

        if is_reachable {
            self.outbox.on_store_reachable();
        }
        let is_more_due = self.with_outbox(host, |outbox, count| match store {
            Backend::Embedded(store) => outbox.flush(store, now, count),
            Backend::Remote(remote) => retry_due_writes(outbox, remote, now),
        });
        if is_more_due {
            host.wake();
        }
    }

    /// Moves up to `limit` writes of a spill to the outbox.
    fn adopt_writes<H: Host>(&mut self, host: &mut H, limit: usize, now: Timestamp) {
        let Some((spill, offset)) = self.adopted.pop() else {
            return;
        };

        let next = self.with_outbox(host, |outbox, count| {
            outbox.adopt_part(&spill, offset, limit, now, count)
        });
        if let Some(next) = next {
            self.adopted.push((spill, next));
            host.wake();
        }
    }

    /// Handles the remote store's answer to a write that `flush` sent. A write that failed for
    /// another reason than its size keeps its response.
    pub fn settle<H: Host>(
        &mut self,
        host: &mut H,
        entry: EntryId,
        answer: Answer,
        now: Timestamp,
    ) {
        let is_unrelated_to_size = matches!(answer, Answer::UploadInterrupted | Answer::NotSent);
        self.with_outbox(host, |outbox, count| {
            outbox.settle(entry, answer.to_write(), now, count)
        });
        if is_unrelated_to_size {
            self.outbox.excuse(entry);
        }
    }

    /// Adopts the writes that other workers have spilled for this store, and probes for those under
    /// its other names. Runs at most once per `LOOK_PAUSE`, and only if `can_reach` finds the store
    /// reachable.
    pub fn poll_spills<H: Host>(
        &mut self,
        host: &mut H,
        store: &mut Backend,
        now: Timestamp,
        mut can_reach: impl FnMut(&mut H) -> bool,
    ) {
        if now < self.next_look {
            return;
        }
        self.next_look = now.after(LOOK_PAUSE);

        self.adopt_spill(host, &self.spill_name.clone(), now, &mut can_reach);
        if let (Some(spill_index), Backend::Remote(remote)) = (&mut self.spill_index, store) {
            spill_index.send_probes(&host.shared_data(), &self.spill_name, remote, now, || {
                can_reach(host)
            });
        }
    }

    /// Handles the answer to a probe that `poll_spills` sent, and adopts the spill if the answer
    /// shows that it belongs to this store.
    pub fn on_spill_probe_answer<H: Host>(
        &mut self,
        host: &mut H,
        index: usize,
        answer: Result<WriteReply, StoreError>,
        now: Timestamp,
    ) {
        if let Some(spill_index) = &mut self.spill_index
            && let Some(name) = spill_index.on_probe_answer(index, answer)
        {
            self.adopt_spill(host, &name, now, &mut |_| true);
        }
    }

    /// Takes the spill `name` out of the shared data, if it has writes and this worker can reach
    /// the store.
    fn adopt_spill<H: Host>(
        &mut self,
        host: &mut H,
        name: &str,
        now: Timestamp,
        can_reach: &mut dyn FnMut(&mut H) -> bool,
    ) {
        let shared = host.shared_data();
        let Ok(slot) = shared.load(name) else { return };

        // If two workers see the same spill, only the one whose swap empties it adopts it.
        if !slot.bytes().is_empty()
            && can_reach(host)
            && shared.swap(name, slot.seen(), &[]).is_ok()
        {
            self.adopted.push((slot.into_bytes(), 0));
            self.update_notice(&shared, name, now);
        }
    }

    /// Updates the notice of the spill `name`, for workers that know the store by another name.
    fn update_notice(&self, shared: &impl Cas, name: &str, now: Timestamp) {
        if let Some(spill_index) = &self.spill_index {
            spill_index.update_notice(shared, name, now);
        }
    }

    /// Shuts down: flushes the writes it can, and spills the rest for another worker on the same
    /// store.
    pub fn leave<H: Host>(&mut self, host: &mut H, store: &mut Backend, now: Timestamp) {
        self.expire_handovers(host, usize::MAX, now.after(HANDOVER_WAIT));
        while !self.adopted.is_empty() {
            self.adopt_writes(host, usize::MAX, now);
        }

        // Delay releases: an in-flight claim that arrived after its release would block the key.
        let releases_at = match store {
            Backend::Embedded(_) => now,
            Backend::Remote(remote) => now.after(remote.timeout()),
        };
        self.outbox.hurry(now, releases_at);
        if let Backend::Embedded(_) = store {
            self.flush(host, store, true, now);
        }
        if self.outbox.is_empty() {
            return;
        }

        if !self.spill(host, now) {
            let dropped = self.outbox.len() as u64;
            count_and_warn(host, &mut self.warnings, Counter::OutboxDropped, dropped);
        }
        self.with_outbox(host, |outbox, _| outbox.clear());
    }

    /// Appends the pending writes to the store's spill in the shared data. Returns `false` on
    /// failure.
    fn spill<H: Host>(&mut self, host: &mut H, now: Timestamp) -> bool {
        let shared = host.shared_data();
        for _ in 0..MAX_SPILL_TRIES {
            let Ok(slot) = shared.load(&self.spill_name) else {
                return false;
            };
            let mut spill = self.outbox.spill(slot.bytes(), MAX_SPILL_BYTES, now);

            // Whoever drains Envoy waits for the gauge, so it must keep counting the spilled
            // outcomes. Add them before the swap, after which another worker can take them.
            let outcomes = self.outbox.outcomes();
            spill.keep_in_gauge(outcomes);
            host.shift(Gauge::Outbox, signed(outcomes));

            if shared
                .swap(&self.spill_name, slot.seen(), &spill.bytes)
                .is_ok()
            {
                self.update_notice(&shared, &self.spill_name, now);
                host.count(Counter::OutboxSpilled, spill.writes);
                count_and_warn(
                    host,
                    &mut self.warnings,
                    Counter::Tombstones,
                    spill.tombstones,
                );
                return true;
            }

            host.shift(Gauge::Outbox, -signed(outcomes));
        }

        false
    }
}

/// Submits as many due writes as one callback may. Returns whether more may be due.
fn retry_due_writes(outbox: &mut Outbox, remote: &mut Remote, now: Timestamp) -> bool {
    for _ in 0..MAX_AT_ONCE {
        let Some((entry, claim, write)) = outbox.take_due(now) else {
            return false;
        };
        let wait_until = outbox.renewal_of(entry).unwrap_or(now);
        remote.retry(entry, claim, write, wait_until, now);
    }

    true
}

fn signed(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// Counts an event, and logs dropped data.
fn count_and_warn<H: Host>(host: &mut H, warnings: &mut Warnings, counter: Counter, count: u64) {
    host.count(counter, count);

    let text = if counter == Counter::Tombstones {
        "outbox: a response has no room, so only its outcome is stored"
    } else if counter == Counter::OutboxDropped {
        "outbox: a write was dropped, so its claim ends with its lease"
    } else {
        return;
    };
    if count > 0 && warnings.admit(text, host.now()) {
        host.warn(text);
    }
}

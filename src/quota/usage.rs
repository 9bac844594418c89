//! How many records or bytes each caller of this Envoy has in Redis: a summary of bounded size in
//! shared data.
//!
//! The summary has parts. A part has what expires in one period: an exact total, and a Misra-Gries
//! summary of its 64 heaviest callers (Misra and Gries, 1982). A caller's count is never too high,
//! and is too low by at most 1/65 of the total. A worker adds its changes in batches, so most
//! requests make no host call.
//!
//! Redis can lose its records, by a restart or a flush. So a part of ended executions holds at most
//! a sixteenth of the limit, and names its latest record as a [`Witness`]. If Redis has lost the
//! witness, the part no longer counts.
//!
//! ```text
//! per part: end ms, total, number of callers | per caller: hash, amount
//!   | witness: key 32, owner 16, or zeros
//! ```
//! Numbers are u64, little endian.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cas::{Cas, CasError, Slot};
use crate::clock::Timestamp;
use crate::encoding::framing::Reader;
use crate::quota::budget::QuotaError;
use crate::quota::fill::Occupancy;
use crate::quota::share::{Caller, headroom, is_heavy};
use crate::record::ClaimRef;
use crate::record::Owner;
use crate::request::key::StoreKey;

const MAX_CALLERS_PER_PART: usize = 64;
/// A record counts for at most a tenth longer than it lives.
const PERIODS_PER_TTL: u64 = 20;
/// One witness stands for at most the limit divided by this.
const PARTS_PER_LIMIT: u64 = 16;
/// A worker batches at most the limit divided by this before it synchronizes.
const BATCHES_PER_LIMIT: u64 = 512;
/// Each conflict means that another worker has written.
const MAX_TRIES: u32 = 256;
/// The time between two searches for witnesses.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

/// One worker's view of a summary.
pub struct Usage {
    shared: Box<dyn Cas>,
    name: String,
    /// The name of a summary without witnesses, from which this one starts.
    earlier_name: Option<String>,
    limit: u64,
    /// The summary as it was last read, with the batch.
    parts: Vec<Part>,
    /// Changes that are not shared yet.
    batch: Vec<Change>,
    batch_amount: u64,
    loss_evidence: LossEvidence,
    next_search: Timestamp,
    /// The number of searches so far, which picks the witness whose turn it is.
    searches: usize,
}

/// A record that is looked up to learn whether Redis has lost data. If it is gone before it
/// expires, the other records of its part are taken to be gone too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Witness {
    pub key: StoreKey,
    pub owner: Owner,
}

/// An amount of records or bytes that counts against a caller until its period ends. Periods round
/// expiry times up, so that many charges share one part.
#[derive(Debug, Clone, Copy)]
pub struct Charge {
    /// The last millisecond of the period.
    end: u64,
    caller: Caller,
    amount: u64,
    witness: Option<Witness>,
}

#[derive(Clone, Copy)]
enum Change {
    Add(Charge),
    Remove(Charge),
    /// Redis has lost the witness with this owner.
    Lose(Owner),
}

/// The charges that expire in one period.
struct Part {
    end: u64,
    total: u64,
    /// The heaviest callers.
    callers: Vec<CallerUsage>,
    witness: Option<Witness>,
}

struct CallerUsage {
    hash: u64,
    amount: u64,
}

/// The strongest sign that Redis has lost records, since the last search for witnesses.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LossEvidence {
    None,
    /// A charge was refused, perhaps because lost records still count.
    Refused,
    /// A witness was not found.
    Lost,
}

impl Charge {
    /// Creates a charge of `amount` that lasts for `ttl`, rounded up to the end of a period.
    #[must_use]
    pub fn new(caller: Caller, amount: u64, ttl: Duration, now: Timestamp) -> Self {
        let expires = now.after(ttl).as_millis();
        // A period is a power of two long, so setting the low bits gives its last millisecond.
        let period_millis = ((expires - now.as_millis()) / PERIODS_PER_TTL).next_power_of_two();
        Self {
            end: expires | (period_millis - 1),
            caller,
            amount,
            witness: None,
        }
    }

    /// Creates a charge for the record of an execution that has ended. That record stays for `ttl`,
    /// so it is the witness.
    #[must_use]
    pub fn for_ended_claim(claim: &ClaimRef, amount: u64, ttl: Duration, now: Timestamp) -> Self {
        let witness = Some(Witness {
            key: claim.key,
            owner: claim.owner,
        });
        Self {
            witness,
            ..Self::new(claim.key.caller(), amount, ttl, now)
        }
    }

    #[must_use]
    pub const fn has_expired(&self, now: Timestamp) -> bool {
        self.end <= now.as_millis()
    }
}

impl Usage {
    /// Counts up to `limit` bytes. `store_name` is the same for all workers on the same store.
    #[must_use]
    pub fn new(shared: Box<dyn Cas>, store_name: &str, limit: u64) -> Self {
        let earlier_name = Some(["idem:usage:", store_name].concat());
        Self {
            earlier_name,
            ..Self::with_unit("bytes", shared, store_name, limit)
        }
    }

    /// Counts up to `limit` of what `unit` names.
    #[must_use]
    pub fn with_unit(unit: &str, shared: Box<dyn Cas>, store_name: &str, limit: u64) -> Self {
        Self {
            shared,
            name: format!("idem:usage of {unit}:{store_name}"),
            earlier_name: None,
            limit,
            parts: Vec::new(),
            batch: Vec::new(),
            batch_amount: 0,
            loss_evidence: LossEvidence::None,
            next_search: Timestamp::default(),
            searches: 0,
        }
    }

    /// Counts `amount` for `ttl`. Returns `false` if it exceeds the limit or the caller's share.
    pub fn take(&mut self, caller: Caller, amount: u64, ttl: Duration, now: Timestamp) -> bool {
        self.admit(Charge::new(caller, amount, ttl, now), now)
            .is_ok()
    }

    /// Counts a charge.
    ///
    /// # Errors
    /// Fails if it exceeds the limit or the caller's share.
    pub fn admit(&mut self, charge: Charge, now: Timestamp) -> Result<(), QuotaError> {
        // A small charge that fits this worker's view is only batched. A refusal needs a fresh
        // view, because other workers may have made room.
        if !self.parts.is_empty() && self.fits_batch(&charge) && self.check(&charge, now).is_ok() {
            self.batch_amount += charge.amount;
            self.apply_and_batch(Change::Add(charge));
            return Ok(());
        }

        let result = self.synchronize(Some(charge), now);
        if result.is_err() {
            self.loss_evidence = self.loss_evidence.max(LossEvidence::Refused);
        }
        result
    }

    /// Takes back a charge that has no witness.
    pub fn give_back(&mut self, charge: Charge, now: Timestamp) {
        self.apply_and_batch(Change::Remove(charge));
        if self.fits_batch(&charge) {
            self.batch_amount += charge.amount;
        } else {
            self.flush(now);
        }
    }

    /// Counts `new` in place of `old`, without checking the limit.
    pub fn replace(&mut self, old: Option<Charge>, new: Charge) {
        if let Some(old) = old {
            self.apply_and_batch(Change::Remove(old));
        }
        self.apply_and_batch(Change::Add(new));
    }

    /// Adds this worker's batch to the summary.
    pub fn flush(&mut self, now: Timestamp) {
        if !self.batch.is_empty() {
            let _ = self.synchronize(None, now);
        }
    }

    #[must_use]
    pub const fn limit(&self) -> u64 {
        self.limit
    }

    /// Measures the shared summary, because the view of an idle worker is out of date.
    #[must_use]
    pub fn occupancy(&self, has_one_caller: bool, now: Timestamp) -> Occupancy {
        let stored = self
            .shared
            .load(&self.name)
            .map(|slot| self.stored_parts(&slot));
        let parts = stored.as_ref().unwrap_or(&self.parts);

        let mut used: u64 = 0;
        let mut held_by_caller = BTreeMap::<u64, u64>::new();
        for part in parts.iter().filter(|part| part.end > now.as_millis()) {
            used = used.saturating_add(part.total);
            for caller in &part.callers {
                let held = held_by_caller.entry(caller.hash).or_default();
                *held = held.saturating_add(caller.amount);
            }
        }

        Occupancy {
            used,
            headroom: headroom(&held_by_caller, has_one_caller),
        }
    }

    /// Starts a search if one is due, and returns the witnesses to look up in Redis: all of them
    /// after a known loss, and otherwise up to two per `SEARCH_PAUSE`. It resets the evidence of a
    /// loss. Searches begin after a refusal, or at half the limit, so that a loss is known before
    /// it causes a refusal.
    pub fn due_witnesses(&mut self, now: Timestamp) -> Vec<Witness> {
        if self.loss_evidence != LossEvidence::Lost && now < self.next_search {
            return Vec::new();
        }

        self.next_search = now.after(SEARCH_PAUSE);
        let evidence = std::mem::replace(&mut self.loss_evidence, LossEvidence::None);
        if evidence == LossEvidence::None && self.total(now) < self.limit / 2 {
            return Vec::new();
        }

        let all: Vec<_> = self
            .live_parts(now)
            .filter_map(|part| part.witness)
            .collect();
        if evidence == LossEvidence::Lost {
            return all;
        }

        // A restart of Redis loses the oldest witness, so that one is always checked. The loss of a
        // single shard may affect only others, so they take turns.
        self.searches = self.searches.wrapping_add(1);
        let oldest = all.first();
        let in_turn = match self.searches.checked_rem(all.len()) {
            Some(0) | None => None,
            Some(index) => all.get(index),
        };
        oldest.into_iter().chain(in_turn).copied().collect()
    }

    /// Stops counting what the witness with this owner stands for, because Redis has lost it.
    pub fn lose(&mut self, owner: Owner) {
        if self.parts.iter().any(|part| part.is_witnessed_by(owner)) {
            self.loss_evidence = LossEvidence::Lost;
            self.apply_and_batch(Change::Lose(owner));
        }
    }

    /// Whether the charge can wait in the batch without making the other workers' view too stale.
    fn fits_batch(&self, charge: &Charge) -> bool {
        self.batch_amount.saturating_add(charge.amount) <= self.limit / BATCHES_PER_LIMIT
    }

    /// Applies a change to this worker's view, and queues it for the shared summary.
    fn apply_and_batch(&mut self, change: Change) {
        self.apply_locally(change);
        self.batch.push(change);
    }

    fn live_parts(&self, now: Timestamp) -> impl Iterator<Item = &Part> {
        self.parts
            .iter()
            .filter(move |part| part.end > now.as_millis())
    }

    fn total(&self, now: Timestamp) -> u64 {
        self.live_parts(now)
            .fold(0, |total, part| total.saturating_add(part.total))
    }

    /// Checks that a charge fits the limit and the caller's share, in this worker's view.
    fn check(&self, charge: &Charge, now: Timestamp) -> Result<(), QuotaError> {
        let Charge { caller, amount, .. } = *charge;
        let total = self.total(now);
        let free = self.limit.saturating_sub(total);
        let left = free.checked_sub(amount).ok_or(QuotaError::Full)?;

        // The charge fits if its last unit does: the caller then holds all its other units, and
        // `left + 1` are free.
        let is_within_share =
            |held: u64| caller.excess(held.saturating_add(amount.saturating_sub(1)), left + 1) == 0;
        // No caller exceeds the total, so most requests can skip the scan.
        if is_within_share(total) {
            return Ok(());
        }

        let held = self.held_by(caller, now);
        if held == 0 || is_within_share(held) {
            Ok(())
        } else if is_heavy(held, self.limit) {
            Err(QuotaError::OverShare)
        } else {
            Err(QuotaError::Full)
        }
    }

    fn held_by(&self, caller: Caller, now: Timestamp) -> u64 {
        self.live_parts(now)
            .filter_map(|part| {
                part.callers
                    .iter()
                    .find(|usage| usage.hash == caller.number())
            })
            .fold(0, |held, usage| held.saturating_add(usage.amount))
    }

    /// Adds the charge, if there is one, to this worker's view. Fails if it exceeds the limit or
    /// the caller's share.
    fn check_and_add(&mut self, charge: Option<Charge>, now: Timestamp) -> Result<(), QuotaError> {
        let Some(charge) = charge else { return Ok(()) };

        self.check(&charge, now)?;
        self.apply_locally(Change::Add(charge));
        Ok(())
    }

    /// Reloads the shared summary, adds the batch and `charge`, and writes it back by
    /// compare-and-swap. Fails if `charge` exceeds the limit or the share. If the host fails, the
    /// worker continues with its own count.
    fn synchronize(&mut self, charge: Option<Charge>, now: Timestamp) -> Result<(), QuotaError> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_amount = 0;

        for _ in 0..MAX_TRIES {
            let Ok(slot) = self.shared.load(&self.name) else {
                break;
            };
            self.parts = self.stored_parts(&slot);
            for change in &batch {
                self.apply_locally(*change);
            }
            self.parts.retain(|part| part.end > now.as_millis());

            let admission = self.check_and_add(charge, now);
            let is_changed = admission.is_ok() || !batch.is_empty();
            if !is_changed {
                return admission;
            }

            let swapped = self
                .shared
                .swap(&self.name, slot.seen(), &encode(&self.parts));
            if swapped != Err(CasError::Conflict) {
                return admission;
            }
        }

        // The summary could not be read, or every swap met a conflict.
        self.check_and_add(charge, now)
    }

    /// Decodes the shared summary, or the earlier one if this one was never written.
    fn stored_parts(&self, slot: &Slot) -> Vec<Part> {
        if matches!(slot, Slot::Absent)
            && let Some(name) = &self.earlier_name
        {
            return match self.shared.load(name) {
                Ok(earlier) => decode(earlier.bytes(), false),
                Err(_) => Vec::new(),
            };
        }

        decode(slot.bytes(), true)
    }

    /// Applies a change to this worker's view only.
    fn apply_locally(&mut self, change: Change) {
        match change {
            Change::Add(charge) => {
                let max_total = self.limit / PARTS_PER_LIMIT;
                match self.parts.iter_mut().rfind(|part| part.is_for(&charge)) {
                    Some(part) if part.has_room(&charge, max_total) => part.add(&charge),
                    Some(_) | None => self.parts.push(Part::from_charge(&charge)),
                }
            }
            Change::Remove(charge) => self.parts.retain_mut(|part| {
                if part.is_for(&charge) {
                    part.remove(&charge);
                }
                part.total > 0
            }),
            Change::Lose(owner) => self.parts.retain(|part| !part.is_witnessed_by(owner)),
        }
    }
}

impl Part {
    fn from_charge(charge: &Charge) -> Self {
        Self {
            end: charge.end,
            total: charge.amount,
            callers: vec![CallerUsage {
                hash: charge.caller.number(),
                amount: charge.amount,
            }],
            witness: charge.witness,
        }
    }

    /// Whether the charge has this part's period, and both or neither have a witness.
    fn is_for(&self, charge: &Charge) -> bool {
        self.end == charge.end && self.witness.is_some() == charge.witness.is_some()
    }

    /// Whether the charge fits into this part. Only a part with a witness is limited to
    /// `max_total`.
    fn has_room(&self, charge: &Charge, max_total: u64) -> bool {
        charge.witness.is_none() || self.total.saturating_add(charge.amount) <= max_total
    }

    fn is_witnessed_by(&self, owner: Owner) -> bool {
        self.witness.is_some_and(|witness| witness.owner == owner)
    }

    /// Counts a charge, and makes its witness the part's own.
    fn add(&mut self, charge: &Charge) {
        let hash = charge.caller.number();
        let amount = charge.amount;
        self.total = self.total.saturating_add(amount);
        self.witness = charge.witness;

        match self.callers.iter_mut().find(|usage| usage.hash == hash) {
            Some(usage) => usage.amount = usage.amount.saturating_add(amount),
            None => self.callers.push(CallerUsage { hash, amount }),
        }

        // Misra-Gries: taking the smallest amount from every caller makes room.
        if self.callers.len() > MAX_CALLERS_PER_PART {
            let amounts = self.callers.iter().map(|usage| usage.amount);
            let smallest = amounts.min().unwrap_or_default();
            self.callers.retain_mut(|usage| {
                usage.amount -= smallest;
                usage.amount > 0
            });
        }
    }

    fn remove(&mut self, charge: &Charge) {
        self.total = self.total.saturating_sub(charge.amount);
        self.callers.retain_mut(|usage| {
            if usage.hash == charge.caller.number() {
                usage.amount = usage.amount.saturating_sub(charge.amount);
            }
            usage.amount > 0
        });
    }

    /// Decodes one part in the module's format. A key of zeros means that it has no witness.
    fn read(rest: &mut Reader<'_>, has_witness: bool) -> Option<Self> {
        let end = read_number(rest)?;
        let total = read_number(rest)?;
        let count = read_number(rest)?;
        let callers = (0..count).map_while(|_| CallerUsage::read(rest)).collect();

        let mut witness = None;
        if has_witness {
            let key = *rest.array()?;
            let owner = *rest.array()?;
            witness = (key != [0; 32]).then(|| Witness {
                key: StoreKey::from_bytes(key),
                owner: Owner::from_bytes(owner),
            });
        }

        Some(Self {
            end,
            total,
            callers,
            witness,
        })
    }
}

impl CallerUsage {
    fn read(rest: &mut Reader<'_>) -> Option<Self> {
        let hash = read_number(rest)?;
        let amount = read_number(rest)?;
        Some(Self { hash, amount })
    }
}

fn read_number(rest: &mut Reader<'_>) -> Option<u64> {
    rest.array().map(|bytes| u64::from_le_bytes(*bytes))
}

fn encode(parts: &[Part]) -> Vec<u8> {
    let mut bytes = Vec::new();

    for part in parts {
        for number in [part.end, part.total, part.callers.len() as u64] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        for usage in &part.callers {
            bytes.extend_from_slice(&usage.hash.to_le_bytes());
            bytes.extend_from_slice(&usage.amount.to_le_bytes());
        }
        bytes.extend(part.witness.map_or([0; 32], |witness| *witness.key.bytes()));
        bytes.extend(
            part.witness
                .map_or([0; 16], |witness| *witness.owner.bytes()),
        );
    }

    bytes
}

fn decode(bytes: &[u8], has_witnesses: bool) -> Vec<Part> {
    let mut rest = Reader(bytes);
    std::iter::from_fn(|| Part::read(&mut rest, has_witnesses)).collect()
}

//! How many records or bytes each caller of this Envoy has in Redis: a summary of bounded size in shared data.
//!
//! The summary has parts. A part has what expires in one period: an exact total, and a Misra-Gries summary of its 64 heaviest callers
//! (Misra and Gries, 1982). A caller's count is never too high, and is too low by at most 1/65 of the total. A worker adds its changes
//! in batches, so most requests make no host call.
//!
//! Redis can lose its records, by a restart or a flush. So a part of ended executions holds at most a sixteenth of the limit, and names
//! its latest record as a [`Witness`]. If Redis has lost the witness, the part no longer counts.
//!
//! ```text
//! per part: end ms, total, number of callers | per caller: hash, amount | witness: key 32, owner 16, or zeros
//! ```
//! Numbers are u64, little endian. Version 0.2 keeps bytes under another name, without witnesses.

use std::time::Duration;

use crate::cas::{Cas, CasError, Slot};
use crate::clock::Timestamp;
use crate::encoding::framing::Reader;
use crate::quota::budget::QuotaError;
use crate::quota::share::{Caller, is_heavy};
use crate::record::ClaimRef;
use crate::record::Owner;
use crate::request::key::StoreKey;

const CALLERS: usize = 64;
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
    doubt: Doubt,
    next_search: Timestamp,
    searches: usize,
}

/// A record that Redis has unless it lost data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Witness {
    pub key: StoreKey,
    pub owner: Owner,
}

/// An amount that counts until its period ends.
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

struct Part {
    end: u64,
    total: u64,
    /// The hash of each caller, and its amount.
    callers: Vec<[u64; 2]>,
    witness: Option<Witness>,
}

/// What has happened since the last search for witnesses.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Doubt {
    None,
    Refused,
    Lost,
}

impl Charge {
    /// Charges `amount` for `ttl` from now on.
    #[must_use]
    pub fn new(caller: Caller, amount: u64, ttl: Duration, now: Timestamp) -> Self {
        let expires = now.after(ttl).as_millis();
        let length = ((expires - now.as_millis()) / PERIODS_PER_TTL).next_power_of_two();
        Self {
            end: expires | (length - 1),
            caller,
            amount,
            witness: None,
        }
    }

    /// Charges `amount` for a record that stays for `ttl`, and so can be a witness.
    #[must_use]
    pub fn of_ended(claim: &ClaimRef, amount: u64, ttl: Duration, now: Timestamp) -> Self {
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
            ..Self::of("bytes", shared, store_name, limit)
        }
    }

    /// Counts up to `limit` of what `unit` names.
    #[must_use]
    pub fn of(unit: &str, shared: Box<dyn Cas>, store_name: &str, limit: u64) -> Self {
        Self {
            shared,
            name: format!("idem:usage of {unit}:{store_name}"),
            earlier_name: None,
            limit,
            parts: Vec::new(),
            batch: Vec::new(),
            batch_amount: 0,
            doubt: Doubt::None,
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
        // Only a fresh view may refuse: other workers make room, too.
        if !self.parts.is_empty() && self.fits_batch(&charge) && self.check(&charge, now).is_ok() {
            self.batch_amount += charge.amount;
            self.push(Change::Add(charge));
            return Ok(());
        }
        self.synchronize(Some(charge), now)
            .inspect_err(|_| self.doubt = self.doubt.max(Doubt::Refused))
    }

    /// Takes back a charge that has no witness.
    pub fn give_back(&mut self, charge: Charge, now: Timestamp) {
        self.push(Change::Remove(charge));
        if self.fits_batch(&charge) {
            self.batch_amount += charge.amount;
        } else {
            self.flush(now);
        }
    }

    /// Counts `new` in place of `old`, whatever the limit.
    pub fn replace(&mut self, old: Option<Charge>, new: Charge) {
        if let Some(old) = old {
            self.push(Change::Remove(old));
        }
        self.push(Change::Add(new));
    }

    /// Adds this worker's batch to the summary.
    pub fn flush(&mut self, now: Timestamp) {
        if !self.batch.is_empty() {
            let _ = self.synchronize(None, now);
        }
    }

    /// Returns the witnesses to look for in Redis. A search begins at half the limit, so that a loss is known before it refuses anything.
    pub fn due_witnesses(&mut self, now: Timestamp) -> Vec<Witness> {
        if self.doubt != Doubt::Lost && now < self.next_search {
            return Vec::new();
        }
        self.next_search = now.after(SEARCH_PAUSE);
        let doubt = std::mem::replace(&mut self.doubt, Doubt::None);
        if doubt == Doubt::None && self.total(now) < self.limit / 2 {
            return Vec::new();
        }
        let all: Vec<_> = self
            .live_parts(now)
            .filter_map(|part| part.witness)
            .collect();
        if doubt == Doubt::Lost {
            return all;
        }
        // A restart loses the oldest one. A single shard may have only others, so they take turns.
        self.searches = self.searches.wrapping_add(1);
        let other = self
            .searches
            .checked_rem(all.len())
            .filter(|at| *at > 0)
            .and_then(|at| all.get(at));
        all.first().into_iter().chain(other).copied().collect()
    }

    /// Stops counting what the witness with this owner stands for, because Redis has lost it.
    pub fn lose(&mut self, owner: Owner) {
        if self.parts.iter().any(|part| part.is_witnessed_by(owner)) {
            self.doubt = Doubt::Lost;
            self.push(Change::Lose(owner));
        }
    }

    fn fits_batch(&self, charge: &Charge) -> bool {
        self.batch_amount.saturating_add(charge.amount) <= self.limit / BATCHES_PER_LIMIT
    }

    fn push(&mut self, change: Change) {
        self.apply(change);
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

    /// Whether a charge has room in this worker's view.
    fn check(
        &self,
        &Charge { caller, amount, .. }: &Charge,
        now: Timestamp,
    ) -> Result<(), QuotaError> {
        let total = self.total(now);
        let left = self
            .limit
            .saturating_sub(total)
            .checked_sub(amount)
            .ok_or(QuotaError::Full)?;
        // The share decides about the last unit of the charge.
        let is_within =
            |held: u64| caller.excess(held.saturating_add(amount.saturating_sub(1)), left + 1) == 0;
        // No caller exceeds the total, so most requests can skip the scan.
        if is_within(total) {
            return Ok(());
        }
        let own = self.live_parts(now).filter_map(|part| {
            part.callers
                .iter()
                .find(|[hash, _]| *hash == caller.number())
        });
        match own.fold(0_u64, |held, [_, amount]| held.saturating_add(*amount)) {
            held if held == 0 || is_within(held) => Ok(()),
            held if is_heavy(held, self.limit) => Err(QuotaError::OverShare),
            _ => Err(QuotaError::Full),
        }
    }

    /// Adds a charge to this worker's view if it has room.
    fn count(&mut self, charge: Option<Charge>, now: Timestamp) -> Result<(), QuotaError> {
        let Some(charge) = charge else { return Ok(()) };
        self.check(&charge, now)
            .map(|()| self.apply(Change::Add(charge)))
    }

    /// Adds the batch and one more charge to the summary in one step, and returns whether that charge has room. If the host fails, the
    /// worker continues with its own count.
    fn synchronize(&mut self, charge: Option<Charge>, now: Timestamp) -> Result<(), QuotaError> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_amount = 0;
        for _ in 0..MAX_TRIES {
            let Ok(slot) = self.shared.load(&self.name) else {
                break;
            };
            self.parts = match (&slot, &self.earlier_name) {
                (Slot::Absent, Some(name)) => self
                    .shared
                    .load(name)
                    .map(|earlier| decode(earlier.bytes(), false))
                    .unwrap_or_default(),
                _ => decode(slot.bytes(), true),
            };
            batch.iter().for_each(|change| self.apply(*change));
            self.parts.retain(|part| part.end > now.as_millis());
            let counted = self.count(charge, now);
            let is_changed = counted.is_ok() || !batch.is_empty();
            if !is_changed
                || self
                    .shared
                    .swap(&self.name, slot.seen(), &encode(&self.parts))
                    != Err(CasError::Lost)
            {
                return counted;
            }
        }
        self.count(charge, now)
    }

    fn apply(&mut self, change: Change) {
        let max_total = self.limit / PARTS_PER_LIMIT;
        let is_for = |part: &Part, charge: &Charge| {
            part.end == charge.end && part.witness.is_some() == charge.witness.is_some()
        };
        match change {
            Change::Add(charge) => {
                let has_room = |part: &&mut Part| {
                    charge.witness.is_none()
                        || part.total.saturating_add(charge.amount) <= max_total
                };
                match self
                    .parts
                    .iter_mut()
                    .rfind(|part| is_for(part, &charge))
                    .filter(has_room)
                {
                    Some(part) => part.add(&charge),
                    None => self.parts.push(Part::of(&charge)),
                }
            }
            Change::Remove(charge) => self.parts.retain_mut(|part| {
                if is_for(part, &charge) {
                    part.remove(&charge);
                }
                part.total > 0
            }),
            Change::Lose(owner) => self.parts.retain(|part| !part.is_witnessed_by(owner)),
        }
    }
}

impl Part {
    fn of(
        &Charge {
            end,
            caller,
            amount,
            witness,
        }: &Charge,
    ) -> Self {
        Self {
            end,
            total: amount,
            callers: vec![[caller.number(), amount]],
            witness,
        }
    }

    fn is_witnessed_by(&self, owner: Owner) -> bool {
        self.witness.is_some_and(|witness| witness.owner == owner)
    }

    fn add(
        &mut self,
        &Charge {
            caller,
            amount,
            witness,
            ..
        }: &Charge,
    ) {
        self.total = self.total.saturating_add(amount);
        self.witness = witness;
        match self
            .callers
            .iter_mut()
            .find(|[hash, _]| *hash == caller.number())
        {
            Some([_, held]) => *held = held.saturating_add(amount),
            None => self.callers.push([caller.number(), amount]),
        }
        if self.callers.len() > CALLERS {
            let least = self
                .callers
                .iter()
                .map(|[_, held]| *held)
                .min()
                .unwrap_or_default();
            self.callers.retain_mut(|[_, held]| {
                *held -= least;
                *held > 0
            });
        }
    }

    fn remove(&mut self, &Charge { caller, amount, .. }: &Charge) {
        self.total = self.total.saturating_sub(amount);
        self.callers.retain_mut(|[hash, held]| {
            if *hash == caller.number() {
                *held = held.saturating_sub(amount);
            }
            *held > 0
        });
    }

    fn read(rest: &mut Reader<'_>, has_witness: bool) -> Option<Self> {
        let mut number = || rest.array().map(|bytes| u64::from_le_bytes(*bytes));
        let (end, total, count) = (number()?, number()?, number()?);
        let callers = (0..count)
            .map_while(|_| Some([number()?, number()?]))
            .collect();
        let mut witness = None;
        if has_witness {
            let (key, owner) = (*rest.array()?, *rest.array()?);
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

fn encode(parts: &[Part]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for Part {
        end,
        total,
        callers,
        witness,
    } in parts
    {
        for number in [*end, *total, callers.len() as u64]
            .iter()
            .chain(callers.as_flattened())
        {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes.extend(witness.map_or([0; 32], |witness| *witness.key.bytes()));
        bytes.extend(witness.map_or([0; 16], |witness| *witness.owner.bytes()));
    }
    bytes
}

fn decode(bytes: &[u8], has_witnesses: bool) -> Vec<Part> {
    let mut rest = Reader(bytes);
    std::iter::from_fn(|| Part::read(&mut rest, has_witnesses)).collect()
}

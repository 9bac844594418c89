//! Tracks each caller's records and bytes in a remote store, per Envoy.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::clock::Timestamp;
use crate::config::{Mode, Rule};
use crate::quota::budget::QuotaError;
use crate::quota::demand::Demand;
use crate::quota::fill::Fill;
use crate::quota::usage::{Charge, Usage, Witness};
use crate::record::Owner;
use crate::record::mark::life_for;
use crate::response::replay::{bare_tombstone_of, tombstone_of};
use crate::store::marking::RecordLife;
use crate::store::{ClaimRef, Write};

/// How often the claims that ended without their exchange are forgotten.
const SWEEP_PAUSE: Duration = Duration::from_secs(60);

/// What a mark takes at most in any store, with its key and its indexes.
const STORED_MARK_BYTES: u64 = 200;

/// The configured usage counters.
#[derive(Default)]
pub struct Records {
    /// The records of enforced rules.
    enforced: Option<Usage>,
    /// The records of rules in shadow mode, which must not use up the room of the others.
    shadow: Option<Usage>,
    /// The bytes of the responses and the marks.
    bytes: Option<Usage>,
    /// The bytes of the labels, which only open records have.
    labels: Option<Usage>,
    /// This worker's claims that have not ended.
    open: BTreeMap<Owner, Open>,
    next_sweep: Timestamp,
    /// The demand of all rules, also of those in shadow mode, and also without a quota.
    pub(crate) record_demand: Demand,
    pub(crate) byte_demand: Demand,
}

/// How full the quotas of the enforced rules are.
pub struct QuotaFills {
    pub records: Fill,
    pub bytes: Fill,
    pub labels: Fill,
}

/// What a claim that has not ended is charged to the quotas.
struct Open {
    mode: Mode,
    record: Charge,
    labels: Option<LabelCharge>,
}

/// What the labels of an open record count.
#[derive(Clone, Copy)]
struct LabelCharge {
    charge: Charge,
    bytes: u64,
}

impl fmt::Debug for Records {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Records")
    }
}

impl Records {
    /// Takes the counters of enforced records, of shadow records, and of bytes.
    #[must_use]
    pub fn new(enforced: Option<Usage>, shadow: Option<Usage>, bytes: Option<Usage>) -> Self {
        Self {
            enforced,
            shadow,
            bytes,
            ..Self::default()
        }
    }

    /// Also counts labels. A caller chooses their size, which can be several times that of the rest
    /// of a record.
    #[must_use]
    pub(crate) fn with_labels(self, labels: Option<Usage>) -> Self {
        Self { labels, ..self }
    }

    /// Shares the counts with the other workers, and periodically forgets open claims that have
    /// expired.
    pub fn flush(&mut self, now: Timestamp) {
        for usage in self.counters() {
            usage.flush(now);
        }

        if now >= self.next_sweep {
            self.next_sweep = now.after(SWEEP_PAUSE);
            self.open.retain(|_, open| !open.record.has_expired(now));
        }
    }

    /// Stops counting records that the store has lost, and returns the witnesses to look for next.
    /// A witness is a sample record that stands for a group of counted ones. `lost` has the owners
    /// of those that the store no longer has.
    pub fn follow_store(&mut self, lost: &[Owner], now: Timestamp) -> Vec<Witness> {
        let mut due = Vec::new();
        for usage in self.counters() {
            for owner in lost {
                usage.lose(*owner);
            }
            usage.flush(now);
            due.extend(usage.due_witnesses(now));
        }
        due
    }

    pub(super) fn fills(&self, has_one_caller: bool, now: Timestamp) -> QuotaFills {
        let measure = |usage: &Usage| usage.occupancy(has_one_caller, now);
        let shadow = self.shadow.as_ref().map(measure).unwrap_or_default();

        let fill = |usage: &Usage| {
            let enforced = measure(usage);
            // Until a rule is enforced, the shadow records show how the callers divide the traffic.
            let callers = if enforced.used == 0 { shadow } else { enforced };
            Fill {
                used: enforced.used,
                limit: callers.usable_part(usage.limit()),
            }
        };

        QuotaFills {
            records: self.enforced.as_ref().map(fill).unwrap_or_default(),
            bytes: self.bytes.as_ref().map(fill).unwrap_or_default(),
            labels: self.labels.as_ref().map(fill).unwrap_or_default(),
        }
    }

    /// Returns the largest form of `response` that fits the byte quota, and counts it: all of it,
    /// or a tombstone. If neither fits, returns only the status, uncounted.
    pub(super) fn admit_response(
        &mut self,
        claim: &ClaimRef,
        response: Vec<u8>,
        ttl: Duration,
        now: Timestamp,
    ) -> Vec<u8> {
        self.byte_demand.add(response.len() as u64, ttl);

        let Some(usage) = &mut self.bytes else {
            return response;
        };
        let mut admits = |kept: &[u8]| {
            let charge = Charge::for_ended_claim(claim, kept.len() as u64, ttl, now);
            usage.admit(charge, now).is_ok()
        };

        if admits(&response) {
            return response;
        }
        if let Some(tombstone) = tombstone_of(&response)
            && admits(&tombstone)
        {
            return tombstone;
        }
        bare_tombstone_of(&response).unwrap_or(response)
    }

    /// Counts the mark of a claim that has ended with `write` among the bytes, if they have room. One
    /// that doesn't fit is still bounded, by the quota for its record.
    pub(super) fn count_mark(
        &mut self,
        claim: &ClaimRef,
        write: &Write,
        mode: Mode,
        now: Timestamp,
    ) {
        let RecordLife::Final(ttl) = RecordLife::after(write) else {
            return;
        };
        let life = life_for(ttl);
        self.byte_demand.add(STORED_MARK_BYTES, life);

        if mode == Mode::Enforce
            && let Some(usage) = &mut self.bytes
        {
            let charge = Charge::for_ended_claim(claim, STORED_MARK_BYTES, life, now);
            let _ = usage.admit(charge, now);
        }
    }

    /// Counts the record of a new claim.
    ///
    /// # Errors
    /// Fails if the limit or the caller's share is exceeded.
    pub(super) fn add(
        &mut self,
        claim: &ClaimRef,
        rule: &Rule,
        label_bytes: usize,
        now: Timestamp,
    ) -> Result<(), QuotaError> {
        let Some(usage) = self.counter_of(rule.mode) else {
            return Ok(());
        };
        let record = Charge::new(claim.key.caller(), 1, rule.record_ttl, now);
        usage.admit(record, now)?;

        let admitted = self.admit_labels(claim, rule, label_bytes as u64, now);
        let open = Open {
            mode: rule.mode,
            record,
            labels: admitted.unwrap_or_default(),
        };
        self.open.insert(claim.owner, open);

        if let Err(why) = admitted {
            self.remove(claim, now);
            return Err(why);
        }
        Ok(())
    }

    /// Counts the labels of a new claim. Returns `None` if it has none, or labels are not counted.
    fn admit_labels(
        &mut self,
        claim: &ClaimRef,
        rule: &Rule,
        bytes: u64,
        now: Timestamp,
    ) -> Result<Option<LabelCharge>, QuotaError> {
        let Some(usage) = &mut self.labels else {
            return Ok(None);
        };
        if bytes == 0 {
            return Ok(None);
        }

        let charge = Charge::new(claim.key.caller(), bytes, rule.record_ttl, now);
        usage.admit(charge, now)?;
        Ok(Some(LabelCharge { charge, bytes }))
    }

    /// Counts a claim's record for as long as its final `write` keeps it.
    pub(super) fn end(&mut self, claim: &ClaimRef, write: &Write, rule: &Rule, now: Timestamp) {
        let ttl = match write {
            Write::Complete { record_ttl, .. } => *record_ttl,
            Write::Fail { failed_ttl, .. } => *failed_ttl,
            Write::Release => return self.remove(claim, now),
            Write::Renew { .. } => return,
        };
        let open = self.open.remove(&claim.owner);
        self.record_demand.add(1, ttl);

        // The first attempt has counted the record of a takeover.
        if claim.attempt == 1
            && let Some(usage) = self.counter_of(rule.mode)
        {
            let open_charge = open.as_ref().map(|open| open.record);
            usage.replace(open_charge, Charge::for_ended_claim(claim, 1, ttl, now));
        }

        let Some(usage) = &mut self.labels else {
            return;
        };
        let Some(LabelCharge { charge, bytes }) = open.and_then(|open| open.labels) else {
            return;
        };
        if let Write::Fail { error, .. } = write {
            let error_bytes = error.as_ref().map_or(0, |error| error.len() as u64);
            let bytes = bytes.saturating_add(error_bytes);
            usage.replace(
                Some(charge),
                Charge::for_ended_claim(claim, bytes, ttl, now),
            );
        } else {
            usage.give_back(charge, now);
        }
    }

    /// Stops counting the record of a claim that is released.
    pub(super) fn remove(&mut self, claim: &ClaimRef, now: Timestamp) {
        let Some(open) = self.open.remove(&claim.owner) else {
            return;
        };

        if let Some(usage) = self.counter_of(open.mode) {
            usage.give_back(open.record, now);
        }
        if let Some(usage) = &mut self.labels
            && let Some(labels) = open.labels
        {
            usage.give_back(labels.charge, now);
        }
    }

    const fn counter_of(&mut self, mode: Mode) -> Option<&mut Usage> {
        match mode {
            Mode::Shadow => self.shadow.as_mut(),
            Mode::Enforce | Mode::Off => self.enforced.as_mut(),
        }
    }

    fn counters(&mut self) -> impl Iterator<Item = &mut Usage> {
        [
            &mut self.enforced,
            &mut self.shadow,
            &mut self.bytes,
            &mut self.labels,
        ]
        .into_iter()
        .flatten()
    }
}

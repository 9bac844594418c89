//! Serializes an outbox at shutdown, so that another worker on the same store can adopt it.
//!
//! A spill is the unsent writes that a worker leaves in shared data. To adopt one is to queue its
//! writes in another outbox.
//!
//! ```text
//! version u8 = 1 | per entry: length u32, then one of
//!   caller u64       of the next write; absent in a spill of 0.1.0
//!   in gauge u32     absent in a spill of 0.3.0 or earlier
//!   a write          key 32, owner 16, fingerprint 32, attempt u32, lock_ttl, record_ttl,
//!                    remaining,
//!     complete       1 u8, 0 u8, record_ttl, response
//!     fail           2 u8, reason u8, failed_ttl, status u16
//!     release        3 u8, 0 u8, wait
//! ```
//! Entries have no tag, so [`SpillEntry::read`] tells them apart by their length. Times are
//! durations, in milliseconds as u64, since the clocks of two workers may not be the same.

use std::rc::Rc;
use std::time::Duration;

use super::{Outbox, PendingWrite, Terms};
use crate::clock::Timestamp;
use crate::encoding::framing::Reader;
use crate::metrics::Counter;
use crate::quota::budget::Budget;
use crate::record::compression::is_compressed;
use crate::record::{Owner, Reason};
use crate::request::caller::Caller;
use crate::request::fingerprint::Fingerprint;
use crate::request::key::StoreKey;
use crate::response::replay::{bare_tombstone_of, tombstone_of};
use crate::store::{ClaimRef, Write};

const VERSION: u8 = 1;
const COMPLETE: u8 = 1;
const FAIL: u8 = 2;
const RELEASE: u8 = 3;
/// The bytes of an entry before its response.
const FIXED_BYTES: usize = 118;
const STATUS_BYTES: usize = 2;
/// The bytes of an entry's caller, and of the lengths of both.
const FRAMING_BYTES: usize = 16;
/// The longest timeout of any store operation.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// A spill is one callback. After this many tombstones, it keeps only the status of a response that
/// it would have to inflate.
const MAX_INFLATED_RESPONSES: u64 = 64;
/// An adopted write counts once more for each part of this size that is inflated for its tombstone.
const INFLATED_BYTES_PER_WRITE: usize = 16 << 10;

/// The unsent writes of a worker that shuts down, encoded for shared data.
#[derive(Debug, PartialEq, Eq)]
pub struct Spill {
    /// For [`Outbox::adopt`].
    pub bytes: Vec<u8>,
    /// How many writes are in it.
    pub writes: u64,
    /// The number of responses dropped for lack of space.
    pub tombstones: u64,
}

impl Spill {
    /// Appends a note that this many of the writes are still counted in the gauge `outbox`, so that
    /// the worker that adopts them doesn't add them again.
    pub fn keep_in_gauge(&mut self, writes: usize) {
        if writes > 0 {
            let count = u32::try_from(writes).unwrap_or(u32::MAX);
            self.push_entry(&count.to_le_bytes());
        }
    }

    /// Appends an entry after its length.
    fn push_entry(&mut self, entry: &[u8]) {
        // A response is far shorter than 4 GiB.
        let length = u32::try_from(entry.len()).unwrap_or(0);
        self.bytes.extend_from_slice(&length.to_le_bytes());
        self.bytes.extend_from_slice(entry);
    }
}

impl Outbox {
    /// Serializes all pending writes, after those of the `earlier` spill. Responses beyond
    /// `max_bytes` in all, or beyond their caller's share of that, are degraded: reduced to a
    /// tombstone, which has only the status and the headers that lead to the result, or to a
    /// failure if not even the status fits.
    #[must_use]
    pub fn spill(&self, earlier: &[u8], max_bytes: u64, now: Timestamp) -> Spill {
        // A VM's memory never shrinks, so a buffer that grows by doubling would take three times
        // its size for good.
        let capacity = self.spill_capacity(earlier, max_bytes);
        let mut spill = Spill {
            bytes: Vec::with_capacity(capacity),
            writes: 0,
            tombstones: 0,
        };
        if earlier.is_empty() {
            spill.bytes.push(VERSION);
        } else {
            spill.bytes.extend_from_slice(earlier);
        }

        // The earlier spill's responses count against the same limit. Each reservation is kept
        // until the end, because dropping it would free its bytes.
        let budget = Budget::new(max_bytes);
        let mut reservations = Vec::new();
        for (caller, entry) in encoded_writes(earlier) {
            let held_bytes = budget
                .free()
                .min(entry.len().saturating_sub(FIXED_BYTES) as u64);
            if let Ok(reservation) = budget.reserve_beyond_share(caller, held_bytes) {
                reservations.push(reservation);
            }
        }

        for entry in self.entries.values() {
            let caller = entry.claim.key.caller();
            // A tombstone's headers come from the inflated response. A bare tombstone has only the
            // status, which can be read without inflating.
            let skips_inflating = spill.tombstones >= MAX_INFLATED_RESPONSES
                && matches!(&entry.write, Write::Complete { response, .. } if is_compressed(response));
            let reduce = if skips_inflating {
                bare_tombstone_of
            } else {
                tombstone_of
            };
            let (degraded, reservation) =
                super::reserve_or_degrade(&entry.write, caller, &budget, reduce);
            reservations.push(reservation);
            if degraded.is_some() {
                spill.tombstones = spill.tombstones.saturating_add(1);
            }

            let write = degraded.as_ref().unwrap_or(&entry.write);

            spill.push_entry(&caller.number().to_le_bytes());
            spill.push_entry(&encode(entry, write, now));
            spill.writes = spill.writes.saturating_add(1);
        }

        spill
    }

    /// Returns the size in bytes to allocate for a spill.
    fn spill_capacity(&self, earlier: &[u8], max_bytes: u64) -> usize {
        let response_bytes: u64 = self
            .entries
            .values()
            .map(|entry| entry.reservation.bytes())
            .sum();
        // The extra entry is that of `keep_in_gauge`.
        let entry_bytes = (self.len() + 1) * (FRAMING_BYTES + FIXED_BYTES + STATUS_BYTES);

        1 + earlier.len() + entry_bytes + response_bytes.min(max_bytes) as usize
    }

    /// Takes over what another outbox spilled. Bytes that can't be read are left out.
    pub fn adopt(&mut self, bytes: &[u8], now: Timestamp, count: &mut dyn FnMut(Counter)) {
        self.adopt_part(bytes, 0, usize::MAX, now, count);
    }

    /// Takes over up to `limit` writes of a spill, from the byte `offset` on. Inflating a response
    /// counts against the limit too. Returns the offset to continue at, or `None` at the end.
    pub fn adopt_part(
        &mut self,
        bytes: &[u8],
        offset: usize,
        limit: usize,
        now: Timestamp,
        count: &mut dyn FnMut(Counter),
    ) -> Option<usize> {
        let body = without_version(bytes);
        let mut reader = Reader(body.get(offset..)?);
        let inflated_before = self.inflated_bytes;
        let mut writes = 0;

        loop {
            let inflated = self.inflated_bytes - inflated_before;
            if writes + inflated.div_ceil(INFLATED_BYTES_PER_WRITE) >= limit {
                return Some(body.len() - reader.0.len());
            }
            writes += 1;

            let decoded = match SpillEntry::read(&mut reader)? {
                SpillEntry::Write(caller, encoded) => decode(caller, encoded),
                SpillEntry::InGauge(writes) => {
                    let in_gauge = (writes as usize).min(super::MAX_WRITES);
                    self.adopted_in_gauge = self.adopted_in_gauge.saturating_add(in_gauge);
                    continue;
                }
            };
            let Some(entry) = decoded else { continue };

            let terms = Terms {
                lock_ttl: entry.lock_ttl,
                record_ttl: entry.record_ttl,
                first_try: now.after(entry.wait),
                give_up: now.after(entry.remaining.min(entry.record_ttl)),
            };
            self.insert(entry.claim, entry.write, &terms, now, count);
        }
    }
}

/// Lists the claims of a spill that its store most likely has, and says for how long its writes
/// matter.
///
/// These are the claims of executed requests, or if there are none, those of releases.
#[must_use]
pub fn spilled_claims(bytes: &[u8]) -> (Vec<ClaimRef>, Duration) {
    let mut executed = Vec::new();
    let mut released = Vec::new();
    let mut max_remaining = Duration::ZERO;

    for entry in encoded_writes(bytes).filter_map(|(caller, encoded)| decode(caller, encoded)) {
        // The record of a redirect has the same owner in every store, so it identifies none.
        if entry.claim.is_of_redirect() {
            continue;
        }

        max_remaining = max_remaining.max(entry.remaining);
        if entry.write == Write::Release {
            released.push(entry.claim);
        } else {
            executed.push(entry.claim);
        }
    }

    let claims = if executed.is_empty() {
        released
    } else {
        executed
    };
    (claims, max_remaining)
}

fn encoded_writes(bytes: &[u8]) -> impl Iterator<Item = (Caller, &[u8])> {
    let mut reader = Reader(without_version(bytes));
    std::iter::from_fn(move || SpillEntry::read(&mut reader)).filter_map(|entry| match entry {
        SpillEntry::Write(caller, encoded) => Some((caller, encoded)),
        SpillEntry::InGauge(_) => None,
    })
}

/// Strips the version byte. A spill of another version yields nothing.
fn without_version(spill: &[u8]) -> &[u8] {
    spill.strip_prefix(&[VERSION]).unwrap_or_default()
}

enum SpillEntry<'a> {
    /// A write, still encoded, because decoding copies its response.
    Write(Caller, &'a [u8]),
    /// How many of the writes before it are still in the gauge `outbox`.
    InGauge(u32),
}

impl<'a> SpillEntry<'a> {
    /// Reads the next entry, together with the caller in front of it.
    fn read(reader: &mut Reader<'a>) -> Option<Self> {
        let mut caller = Caller::UNKNOWN;
        loop {
            let length = u32::from_le_bytes(*reader.array()?);
            let entry = reader.take(length as usize)?;

            if let Ok(number) = <[u8; 8]>::try_from(entry) {
                caller = Caller::from_number(u64::from_le_bytes(number));
            } else if let Ok(writes) = <[u8; 4]>::try_from(entry) {
                return Some(Self::InGauge(u32::from_le_bytes(writes)));
            } else {
                return Some(Self::Write(caller, entry));
            }
        }
    }
}

struct SpilledWrite {
    claim: ClaimRef,
    write: Write,
    lock_ttl: Duration,
    record_ttl: Duration,
    /// The time until the write is given up.
    remaining: Duration,
    /// The time until its next attempt. Only a release waits, for its claim to arrive first.
    wait: Duration,
}

/// Encodes `write`, which is that of `entry` or its degraded form.
fn encode(entry: &PendingWrite, write: &Write, now: Timestamp) -> Vec<u8> {
    let claim = &entry.claim;

    let mut bytes =
        Vec::with_capacity(FIXED_BYTES + STATUS_BYTES + write.response_bytes() as usize);
    bytes.extend_from_slice(claim.key.bytes());
    bytes.extend_from_slice(claim.owner.bytes());
    bytes.extend_from_slice(claim.fingerprint.bytes());
    bytes.extend_from_slice(&claim.attempt.to_le_bytes());
    push_duration(&mut bytes, entry.lock_ttl);
    push_duration(&mut bytes, entry.record_ttl);
    push_duration(&mut bytes, entry.give_up.since(now));

    match write {
        Write::Complete {
            response,
            record_ttl,
        } => {
            bytes.extend([COMPLETE, 0]);
            push_duration(&mut bytes, *record_ttl);
            bytes.extend_from_slice(response);
        }
        Write::Fail {
            reason, failed_ttl, ..
        } => {
            bytes.extend([FAIL, reason.code()]);
            push_duration(&mut bytes, *failed_ttl);
            bytes.extend(reason.status().to_le_bytes());
        }
        Write::Release | Write::Renew { .. } => {
            bytes.extend([RELEASE, 0]);
            push_duration(&mut bytes, entry.next_try.since(now));
        }
    }
    bytes
}

/// Parses what `encode` wrote. Returns `None` for any other entry.
fn decode(caller: Caller, bytes: &[u8]) -> Option<SpilledWrite> {
    let mut reader = Reader(bytes);
    let key = StoreKey::from_bytes(*reader.array()?).with_caller(caller);
    let owner = Owner::from_bytes(*reader.array()?);
    let fingerprint = Fingerprint::from_bytes(*reader.array()?);
    let attempt = u32::from_le_bytes(*reader.array()?);
    let lock_ttl = read_duration(&mut reader)?;
    let record_ttl = read_duration(&mut reader)?;
    let remaining = read_duration(&mut reader)?;
    let [kind, reason] = *reader.array::<2>()?;

    let mut wait = Duration::ZERO;
    let write = match kind {
        COMPLETE => Write::Complete {
            record_ttl: read_duration(&mut reader)?,
            response: Rc::from(reader.0),
        },
        FAIL => {
            let failed_ttl = read_duration(&mut reader)?;
            // Version 0.1.0 wrote no status.
            let status = reader
                .array()
                .map_or(0, |status| u16::from_le_bytes(*status));
            Write::Fail {
                reason: Reason::from_code(reason, status)?,
                failed_ttl,
                error: None,
            }
        }
        RELEASE => {
            wait = read_duration(&mut reader)?.min(MAX_WAIT);
            Write::Release
        }
        _ => return None,
    };

    let claim = ClaimRef {
        key,
        owner,
        fingerprint,
        attempt,
    };
    Some(SpilledWrite {
        claim,
        write,
        lock_ttl,
        record_ttl,
        remaining,
        wait,
    })
}

fn push_duration(bytes: &mut Vec<u8>, duration: Duration) {
    let millis = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    bytes.extend(millis.to_le_bytes());
}

fn read_duration(reader: &mut Reader<'_>) -> Option<Duration> {
    Some(Duration::from_millis(u64::from_le_bytes(*reader.array()?)))
}

#[cfg(test)]
mod tests {

    use super::super::EntryId;
    use super::*;
    use crate::record::codec::ResponseEncoder;
    use crate::request::policy::fixture;

    fn claim_ref(byte: u8) -> ClaimRef {
        ClaimRef {
            key: StoreKey::from_bytes([byte; 32]),
            owner: Owner::from_bytes([byte; 16]),
            fingerprint: Fingerprint::from_bytes([byte; 32]),
            attempt: u32::from(byte),
        }
    }

    /// A claim whose key belongs to the caller with this number.
    fn claim_of(caller: u8) -> ClaimRef {
        let claim = claim_ref(caller);
        ClaimRef {
            key: claim.key.with_caller(Caller::from_number(caller.into())),
            ..claim
        }
    }

    /// A response of about 1 KB.
    fn completion() -> Write {
        let mut encoder = ResponseEncoder::begin(201, [], None).unwrap();
        encoder.push(&[7; 1000]);
        Write::Complete {
            response: Rc::from(encoder.finish()),
            record_ttl: Duration::from_secs(60),
        }
    }

    /// The writes that are due in an outbox that has adopted this spill.
    fn adopted(bytes: &[u8], now: Timestamp) -> Vec<(ClaimRef, Write)> {
        let mut taken = Outbox::new(1 << 20);
        taken.adopt(bytes, now, &mut |_| {});
        std::iter::from_fn(|| taken.take_due(now))
            .map(|(_, claim_ref, write)| (claim_ref, write))
            .collect()
    }

    #[test]
    fn what_is_spilled_is_what_is_adopted() {
        let rule = Rc::new(fixture::rule());
        let now = Timestamp::from_millis(5_000);
        let response: Rc<[u8]> = Rc::from(ResponseEncoder::tombstone(201, []).unwrap());
        let record_ttl = Duration::from_secs(60);
        #[rustfmt::skip]
        let writes = [
            Write::Complete { response, record_ttl },
            Write::Fail { reason: Reason::Status(502), failed_ttl: record_ttl, error: None },
            Write::Release,
        ];

        let mut left = Outbox::new(1 << 20);
        for (index, write) in (1..).zip(&writes) {
            left.push(claim_ref(index), write.clone(), &rule, now, &mut |_| {});
        }

        let spill = left.spill(&[], 1 << 20, now);
        assert_eq!((spill.writes, spill.tombstones), (3, 0));
        assert_eq!(
            adopted(&spill.bytes, now),
            (1..).map(claim_ref).zip(writes).collect::<Vec<_>>()
        );
    }

    /// The renewal says how long the record is kept: with the time that is left for trying, a claim
    /// that nobody may take over would be forgotten with its lease.
    #[test]
    fn an_adopted_claim_is_renewed_for_as_long_as_before() {
        let rule = Rc::new(fixture::rule());
        let lock_ttl = rule.lock_ttl;
        let record_ttl = lock_ttl + rule.failed_ttl;
        let now = Timestamp::from_millis(5_000);
        let mut left = Outbox::new(1 << 20);
        let fail = Write::Fail {
            reason: Reason::Timeout,
            failed_ttl: rule.failed_ttl,
            error: None,
        };
        left.push(claim_ref(1), fail.clone(), &rule, now, &mut |_| {});

        // The outbox spills ten seconds before it would give the write up.
        let late = now.after(record_ttl).as_millis() - 10_000;
        let bytes = left.spill(&[], 1 << 20, Timestamp::from_millis(late)).bytes;

        let mut taken = Outbox::new(1 << 20);
        let now = Timestamp::from_millis(77);
        taken.adopt(&bytes, now, &mut |_| {});

        let due = now.after(lock_ttl / 3);
        assert_eq!(
            taken.take_due(due),
            Some((
                EntryId(0),
                claim_ref(1),
                Write::Renew {
                    lock_ttl,
                    record_ttl
                }
            ))
        );

        taken.settle(
            EntryId(0),
            Err(crate::store::StoreError::Unavailable),
            due,
            &mut |_| {},
        );
        assert!(taken.is_empty(), "its time is over as it was before");
    }

    #[test]
    fn a_caller_that_fills_the_outbox_or_the_spill_loses_only_its_own_writes() {
        let rule = Rc::new(fixture::rule());
        let now = Timestamp::from_millis(5_000);
        let complete = completion();
        let release = &Write::Release;

        // The flood is pushed to each of `workers`, which spill in turn. `kept` of its writes stay
        // whole. The other caller comes last.
        for (write, flood, workers, in_outbox, in_spill, kept, own) in [
            (&complete, 2_000, 1, 20_000, 1 << 20, 10..20, &complete),
            (&complete, 2_000, 1, 4 << 20, 20_000, 10..20, &complete),
            (&complete, 40, 9, 1 << 20, 20_000, 10..20, &complete),
            (release, 66_000, 2, 0, 0, 16_500..66_000, release),
            (release, 200, 2, 1 << 20, 20_000, 400..401, &complete),
        ] {
            let mut bytes = Vec::new();
            for worker in 1..=workers {
                let mut left = Outbox::new(in_outbox);
                (0..flood)
                    .for_each(|_| left.push(claim_of(1), write.clone(), &rule, now, &mut |_| {}));
                if worker == workers {
                    left.push(claim_of(2), own.clone(), &rule, now, &mut |_| {});
                }
                bytes = left.spill(&bytes, in_spill, now).bytes;
            }

            let taken = adopted(&bytes, now);
            let case = format!("{workers} floods of {flood}");
            let whole = |caller, write: &Write| {
                taken
                    .iter()
                    .filter(|kept| kept.0 == claim_of(caller) && kept.1 == *write)
                    .count()
            };
            assert!(kept.contains(&whole(1, write)), "{case}");
            assert_eq!(whole(2, own), 1, "{case}");
        }
    }

    #[test]
    fn several_callers_over_their_shares_keep_their_statuses() {
        let rule = Rc::new(fixture::rule());
        let now = Timestamp::from_millis(5_000);
        let mut outbox = Outbox::new(1_000_000);
        for caller in (1..=4).cycle().take(1_200) {
            outbox.push(claim_of(caller), completion(), &rule, now, &mut |_| {});
        }

        let spill = outbox.spill(&[], 500_000, now);
        assert!(spill.tombstones > 0);

        let taken = adopted(&spill.bytes, now);
        assert_eq!(
            taken
                .iter()
                .filter(|(_, write)| matches!(write, Write::Complete { .. }))
                .count(),
            1_200
        );
    }

    #[test]
    fn a_response_without_room_degrades_and_no_end_of_an_execution_is_dropped() {
        let rule = Rc::new(fixture::rule());
        let now = Timestamp::from_millis(5_000);
        let response = || {
            let mut encoder =
                ResponseEncoder::begin(201, [(&b"location"[..], &b"/1"[..])], None).unwrap();
            encoder.push(&[7; 1000]);
            Write::Complete {
                response: Rc::from(encoder.finish()),
                record_ttl: Duration::from_secs(60),
            }
        };

        let mut left = Outbox::new(1 << 20);
        for index in 1..=4 {
            left.push(claim_ref(index), response(), &rule, now, &mut |_| {});
        }

        // Room for one response and one tombstone.
        let spill = left.spill(&[], 1_100, now);
        assert_eq!((spill.writes, spill.tombstones), (4, 3));

        let taken = adopted(&spill.bytes, now);
        assert_eq!((taken.len(), &taken[0].1), (4, &response()));
        for (_, write) in &taken[1..] {
            let is_tombstone =
                matches!(write, Write::Complete { response, .. } if response.len() <= 1000);
            assert!(
                is_tombstone || matches!(write, Write::Fail { .. }),
                "{write:?}"
            );
        }
    }
}

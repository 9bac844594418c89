//! Computes the new record for a write that [`crate::record::decide_write`] allows.

use std::time::Duration;

use super::{ClaimRef, Write};
use crate::clock::Timestamp;
use crate::config::OnAbandoned;
use crate::record::{ClaimTerms, Record, RecordState, in_flight};

/// Returns the record as it is after a renewal, a failure or a release. `None` means that it is to
/// be deleted. `write` must not be a completion, which is for `completed`.
#[must_use]
pub fn changed<R>(
    found: Option<Record<R>>,
    claim: &ClaimRef,
    write: &Write,
    now: Timestamp,
) -> Option<Record<R>> {
    let live = found.filter(|record| now < record.expires);

    match write {
        Write::Renew {
            lock_ttl,
            record_ttl,
        } => {
            let renewed = recreated(claim, *lock_ttl, *record_ttl, now);
            let Some(record) = live else {
                return Some(renewed);
            };

            Some(Record {
                expires: renewed.expires,
                state: renewed.state,
                ..record
            })
        }
        Write::Fail {
            reason, failed_ttl, ..
        } => {
            let record = live.unwrap_or_else(|| recreated(claim, Duration::ZERO, *failed_ttl, now));
            let state = RecordState::Failed { reason: *reason };
            Some(Record {
                state,
                expires: now.after(*failed_ttl),
                ..record
            })
        }
        // An earlier attempt may have run: the next one has to know, so its record stays, without a
        // lease.
        Write::Release => live
            .filter(|record| record.attempt > 1)
            .map(|record| Record {
                state: RecordState::InFlight { lease_until: now },
                ..record
            }),
        // What is kept of a response is the store's choice: see [`completed`].
        Write::Complete { .. } => None,
    }
}

/// Returns the record as it is after a completion. `response` is what the store keeps of the
/// response.
#[must_use]
pub fn completed<R>(
    found: Option<Record<R>>,
    claim: &ClaimRef,
    response: R,
    record_ttl: Duration,
    now: Timestamp,
) -> Record<R> {
    let live = found.filter(|record| now < record.expires);
    let record = live.unwrap_or_else(|| recreated(claim, Duration::ZERO, record_ttl, now));

    Record {
        state: RecordState::Completed { response },
        expires: now.after(record_ttl),
        ..record
    }
}

/// Recreates the claim's record if the store has lost it.
fn recreated<R>(
    claim: &ClaimRef,
    lock_ttl: Duration,
    record_ttl: Duration,
    now: Timestamp,
) -> Record<R> {
    let terms = ClaimTerms {
        owner: claim.owner,
        fingerprint: claim.fingerprint,
        lock_ttl,
        record_ttl,
        on_abandoned: OnAbandoned::Retain,
    };
    in_flight(&terms, claim.attempt, now)
}

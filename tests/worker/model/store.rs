//! The model's remote store, and deliberate bugs in it that the model must detect.
//!
//! A [`Mistake`] changes an operation before the correct `ReferenceStore` gets it.

use idempotency::clock::Timestamp;
use idempotency::config::OnAbandoned;
use idempotency::record::Reason;
use idempotency::record::mark::{Mark, MarkChange, MarkWrite};
use idempotency::store::redis::{Answer, Operation};
use idempotency::store::{StoreError, Write, WriteReply};
use simulation::proxy::carry_out;
use simulation::reference::ReferenceStore;

/// A deliberate mistake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mistake {
    /// Every writer is treated as the owner.
    NoFencing,
    /// The host's "no version": a swap in shared data overwrites whatever is there.
    NoVersions,
    /// A claim holds as long as its record is kept.
    LeaseIsRecordTtl,
    /// A client disconnect releases the claim.
    ReleaseOnClientGone,
    /// The store acknowledges a failed record without writing it.
    FailureForgotten,
    /// The rule takes over regardless of its configuration.
    AlwaysTakeover,
    /// A takeover does not compare fingerprints.
    FingerprintIgnored,
    /// The worker is never notified of a lost reply.
    Silence,
    /// A request that replaces a mark doesn't compare its owner.
    AnyMarkReplaced,
    /// A claim that finds a mark of its own record leaves the earlier owner in it.
    MarkNotRewritten,
}

/// Carries an operation out, with the mistake.
pub fn carry_out_with(
    mistake: Option<Mistake>,
    store: &mut ReferenceStore,
    operation: &Operation,
    now: Timestamp,
) -> Answer {
    // These are the owner and the fingerprint of the record that is there.
    let found = store
        .0
        .get(operation.store_key())
        .map(|found| (found.owner, found.fingerprint));

    let mut operation = operation.clone();
    match (mistake, &mut operation) {
        (Some(Mistake::NoFencing), Operation::Write(claim_ref, _)) => {
            claim_ref.owner = found.map_or(claim_ref.owner, |(owner, _)| owner);
        }
        (Some(Mistake::LeaseIsRecordTtl), Operation::Claim(claim)) => {
            claim.terms.lock_ttl = claim.terms.record_ttl;
        }
        (
            Some(Mistake::LeaseIsRecordTtl),
            Operation::Write(
                _,
                Write::Renew {
                    lock_ttl,
                    record_ttl,
                },
            ),
        ) => {
            *lock_ttl = *record_ttl;
        }
        (Some(Mistake::ReleaseOnClientGone), Operation::Write(_, write)) => {
            if let Write::Fail {
                reason: Reason::ClientGone,
                ..
            } = write
            {
                *write = Write::Release;
            }
        }
        (Some(Mistake::FailureForgotten), Operation::Write(_, Write::Fail { .. })) => {
            return Answer::Write(Ok(WriteReply::Applied));
        }
        (Some(Mistake::AlwaysTakeover), Operation::Claim(claim)) => {
            claim.terms.on_abandoned = OnAbandoned::Takeover;
        }
        (Some(Mistake::FingerprintIgnored), Operation::Claim(claim)) => {
            claim.terms.fingerprint =
                found.map_or(claim.terms.fingerprint, |(_, fingerprint)| fingerprint);
        }
        (Some(Mistake::AnyMarkReplaced), Operation::Mark(write, _)) => {
            let found = stored_mark(store, write, now);
            if let MarkChange::Take {
                replaces: replaces @ Some(_),
                ..
            } = &mut write.change
            {
                *replaces = found.map(|mark| mark.owner);
            }
        }
        (Some(Mistake::MarkNotRewritten), Operation::Mark(write, _)) => {
            if let MarkChange::Take { .. } = write.change
                && let Some(found) = stored_mark(store, write, now)
                && found.record == write.mark.record
            {
                write.mark = found;
            }
        }
        // `NoVersions` and `Silence` act outside this store.
        _ => {}
    }

    carry_out(store, &operation, now)
}

fn stored_mark(store: &ReferenceStore, write: &MarkWrite, now: Timestamp) -> Option<Mark> {
    Mark::from_entry(store.0.get(&write.entry_key())?, now)
}

/// Returns the result of an unanswered operation, which may have been applied.
pub fn unavailable(operation: &Operation) -> Answer {
    match operation {
        Operation::Claim(_) => Answer::Claim(Err(StoreError::Unavailable)),
        Operation::Write(..)
        | Operation::Probe(..)
        | Operation::Mark(..)
        | Operation::LookUp(..) => Answer::Write(Err(StoreError::Unavailable)),
    }
}

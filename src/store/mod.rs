//! The operations every store offers, and what each may answer.
//!
//! The contract (tested by one suite against every store):
//!
//! - One key, one state machine; each operation is one atomic step; time is the store's.
//! - A claim answers exactly one [`ClaimReply`]. A claim that finds its own owner in flight is claimed.
//! - Renew, complete, fail and release act only on an in-flight record with their owner. The same operation
//!   again on the terminal record it made is [`WriteReply::Applied`] and writes nothing; anything else is
//!   [`WriteReply::Stale`] and writes nothing. Complete, fail and renew also write when the record is gone.
//! - The same operation with the same owner twice is the same as once: a reply may be lost.
//! - A [`StoreError`] means the operation may have been executed.

pub mod outbox;
pub mod redis;
pub mod shared_data;
pub mod transition;
pub mod usage;

use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use self::shared_data::StoreEvents;
use crate::clock::Timestamp;
use crate::fingerprint::Fingerprint;
use crate::key::StoreKey;
use crate::metrics::Counter;
use crate::record::{ClaimTerms, Owner, Provenance, Reason, WriteKind};

/// A claim to be made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    pub key: StoreKey,
    pub terms: ClaimTerms,
    /// For operators; a store may leave it out.
    pub provenance: Rc<Provenance>,
}

/// A claim that holds, or may hold: what every later write is fenced by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClaimRef {
    pub key: StoreKey,
    /// The claim's token.
    pub owner: Owner,
    /// What the key is used for: needed where the record is gone and has to be written again.
    pub fingerprint: Fingerprint,
    pub attempt: u32,
}

impl ClaimRef {
    /// The claim under which the redirect is kept that this request got. All workers compute the same owner.
    #[must_use]
    pub fn of_redirect(&self) -> Self {
        let key = self.key.of_redirect(self.fingerprint.bytes());
        Self { key, owner: Owner::from_bytes(key.tag()), ..*self }
    }

    /// Whether [`Self::of_redirect`] made it.
    #[must_use]
    pub fn is_of_redirect(&self) -> bool {
        *self.owner.bytes() == self.key.tag()
    }
}

/// A fenced operation on a [`ClaimRef`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    /// Extend the lease and the record's life.
    Renew {
        /// The lease.
        lock_ttl: Duration,
        /// The record's life.
        record_ttl: Duration,
    },
    /// Keep the response.
    Complete {
        /// As [`crate::record::codec`] encodes it.
        response: Rc<[u8]>,
        /// The record's life, from now.
        record_ttl: Duration,
    },
    /// Keep the failure.
    Fail {
        reason: Reason,
        /// The record's life, from now.
        failed_ttl: Duration,
    },
    /// Release the claim.
    Release,
}

impl Write {
    /// The kind, as the record's rules know it.
    #[must_use]
    pub const fn kind(&self) -> WriteKind {
        match self {
            Self::Renew { .. } => WriteKind::Renew,
            Self::Complete { .. } => WriteKind::Complete,
            Self::Fail { .. } => WriteKind::Fail,
            Self::Release => WriteKind::Release,
        }
    }
}

/// Counts a write that came after another claim had taken the key over. Nothing ran for a claim that was to be released.
pub fn count_stale(write: &Write, count: &mut dyn FnMut(Counter)) {
    count(Counter::StaleWrites);
    if !matches!(write, Write::Release) {
        count(Counter::ClaimsLost);
    }
}

/// The result of a claim.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ClaimReply {
    /// The claim holds: execute.
    Claimed {
        /// 1 for the first execution.
        attempt: u32,
    },
    /// Another request has the claim.
    InFlight {
        fingerprint: Fingerprint,
        /// Since when.
        elapsed: Duration,
        /// How long its lease still holds.
        remaining: Duration,
    },
    /// The lease has expired, and this claim may not take over.
    Abandoned { fingerprint: Fingerprint },
    /// An earlier request has completed.
    Completed {
        fingerprint: Fingerprint,
        /// As [`crate::record::codec`] encodes it.
        response: Vec<u8>,
    },
    /// An earlier request has failed.
    Failed { fingerprint: Fingerprint, reason: Reason },
}

impl ClaimReply {
    /// What the record that was found is for.
    #[must_use]
    pub const fn fingerprint(&self) -> Option<Fingerprint> {
        match self {
            Self::Claimed { .. } => None,
            Self::InFlight { fingerprint, .. }
            | Self::Abandoned { fingerprint }
            | Self::Completed { fingerprint, .. }
            | Self::Failed { fingerprint, .. } => Some(*fingerprint),
        }
    }
}

/// The result of a fenced operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum WriteReply {
    /// The record is in the requested state.
    Applied,
    /// The response had no room: what was written is a tombstone.
    AppliedAsTombstone,
    /// The record has another owner or another outcome, so nothing was written.
    Stale,
}

/// Why a store gave no answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StoreError {
    /// No room for a new record. Never let through.
    Full,
    /// No room for a new record of this caller, which holds more than its share. Never let through.
    OverShare,
    /// No answer in time, or one that can't be trusted. It may have been executed.
    Unavailable,
    /// The record is of an unknown format: never "absent", never let through.
    Unreadable,
}

impl StoreError {
    /// The word used in logs and metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::OverShare => "over_share",
            Self::Unavailable => "unavailable",
            Self::Unreadable => "unreadable",
        }
    }
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A store that answers at once.
pub trait Store {
    /// Tries to claim the key.
    ///
    /// # Errors
    /// [`StoreError::Full`] when a new record has no room; the others as they say.
    fn claim(&mut self, claim: &Claim, now: Timestamp) -> Result<ClaimReply, StoreError>;

    /// Carries out a fenced operation.
    ///
    /// # Errors
    /// [`StoreError::Full`] when a record that is gone has no room to be written again; the others as they say. It may
    /// have been executed.
    fn write(&mut self, claim: &ClaimRef, write: &Write, now: Timestamp) -> Result<WriteReply, StoreError>;

    /// What happened beside the answers since this was last called.
    fn take_events(&mut self) -> StoreEvents {
        StoreEvents::default()
    }
}

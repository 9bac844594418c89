//! The operations every store offers, and what each may answer.
//!
//! The contract (tested by one suite against every store):
//!
//! - One key, one state machine; each operation is one atomic step; time is the store's.
//! - A claim answers exactly one [`ClaimReply`]. A claim that finds its own owner in flight is
//!   claimed.
//! - Renew, complete, fail and release act only on an in-flight record with their owner. The same
//!   operation again on the terminal record it made is [`WriteReply::Applied`] and writes nothing;
//!   anything else is [`WriteReply::Stale`] and writes nothing. Complete, fail and renew also write
//!   when the record is gone.
//! - The same operation with the same owner twice is the same as once: a reply may be lost.
//! - A [`StoreError`] means the operation may have been executed.
//! - A mark changes by the rules of [`crate::record::mark`]. [`marking`] has the steps by which a
//!   claim gets one.

pub mod embedded;
pub mod marking;
pub mod outbox;
pub mod redis;
pub mod tables;
pub mod transition;

use std::rc::Rc;
use std::time::Duration;

use self::embedded::StoreEvents;
use crate::clock::Timestamp;
use crate::metrics::Counter;
pub use crate::record::ClaimRef;
use crate::record::mark::{MarkReply, MarkWrite, MarkedRecord};
use crate::record::{ClaimTerms, Provenance, Reason, WriteKind};
use crate::request::fingerprint::Fingerprint;
use crate::request::key::{MarkName, StoreKey};

#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serialize", derive(serde::Serialize, serde::Deserialize))]
pub struct Claim {
    pub key: StoreKey,
    pub terms: ClaimTerms,
    /// For operators; a store may leave it out.
    pub provenance: Rc<Provenance>,
    /// The mark that the request must hold too.
    #[cfg_attr(feature = "serialize", serde(default))]
    pub mark: Option<MarkName>,
}

/// A change to a claimed record. It is fenced: it has no effect once the record has another owner.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serialize", derive(serde::Serialize, serde::Deserialize))]
pub enum Write {
    /// Extend the lease and the record's TTL.
    Renew {
        /// The lease duration.
        lock_ttl: Duration,
        /// The record's TTL.
        record_ttl: Duration,
    },
    /// Store the response.
    Complete {
        /// As [`crate::record::codec`] encodes it.
        response: Rc<[u8]>,
        /// The record's TTL, from now.
        record_ttl: Duration,
    },
    /// Store the failure.
    Fail {
        reason: Reason,
        /// The record's TTL, from now.
        failed_ttl: Duration,
        /// The label `error`, for operators. A store or the outbox may leave it out.
        error: Option<Rc<str>>,
    },
    /// Release the claim.
    Release,
}

impl Write {
    #[must_use]
    pub const fn kind(&self) -> WriteKind {
        match self {
            Self::Renew { .. } => WriteKind::Renew,
            Self::Complete { .. } => WriteKind::Complete,
            Self::Fail { .. } => WriteKind::Fail,
            Self::Release => WriteKind::Release,
        }
    }

    pub(crate) fn response_bytes(&self) -> u64 {
        match self {
            Self::Complete { response, .. } => response.len() as u64,
            Self::Renew { .. } | Self::Fail { .. } | Self::Release => 0,
        }
    }
}

/// Counts a stale write. A stale release is not counted as a lost claim.
pub fn count_stale(write: &Write, count: &mut dyn FnMut(Counter)) {
    count(Counter::StaleWrites);
    if !matches!(write, Write::Release) {
        count(Counter::ClaimsLost);
    }
}

/// The result of a claim.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serialize", derive(serde::Serialize, serde::Deserialize))]
pub enum ClaimReply {
    /// The claim was granted.
    Claimed {
        /// 1 for the first execution.
        attempt: u32,
    },
    /// Another request has the claim.
    InFlight {
        fingerprint: Fingerprint,
        /// Time since the claim.
        elapsed: Duration,
        /// Time left on the lease.
        remaining: Duration,
    },
    /// The lease has expired, and this claim may not take over.
    Abandoned {
        fingerprint: Fingerprint,
        /// The id of the request that ran; empty if the store doesn't have it.
        request: String,
    },
    /// An earlier request has completed.
    Completed {
        fingerprint: Fingerprint,
        /// As [`crate::record::codec`] encodes it.
        response: Vec<u8>,
    },
    /// An earlier request has failed.
    Failed {
        fingerprint: Fingerprint,
        reason: Reason,
        request: String,
    },
    /// The same request has come with another credential. This claim has left no record.
    OtherCredential(FirstRequest),
}

/// How far the request has got whose record a mark names.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serialize", derive(serde::Serialize, serde::Deserialize))]
pub enum FirstRequest {
    InFlight {
        elapsed: Duration,
        remaining: Duration,
    },
    /// Its lease has expired. `request` is its id, or empty.
    Abandoned { request: String },
    /// It has completed or failed. The status is 0 if the service gave none.
    Ended { status: u16, request: String },
}

impl ClaimReply {
    /// Returns the existing record's fingerprint.
    #[must_use]
    pub const fn fingerprint(&self) -> Option<Fingerprint> {
        match self {
            Self::Claimed { .. } | Self::OtherCredential(_) => None,
            Self::InFlight { fingerprint, .. }
            | Self::Abandoned { fingerprint, .. }
            | Self::Completed { fingerprint, .. }
            | Self::Failed { fingerprint, .. } => Some(*fingerprint),
        }
    }
}

/// The result of a fenced operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serialize", derive(serde::Serialize, serde::Deserialize))]
pub enum WriteReply {
    /// The record is in the requested state.
    Applied,
    /// The response didn't fit, so a tombstone was stored: the response without its body.
    AppliedAsTombstone,
    /// The record has another owner or another outcome, so nothing was written.
    Stale,
}

/// Why a store operation failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
#[cfg_attr(feature = "serialize", derive(serde::Serialize, serde::Deserialize))]
#[error("{}", self.as_str())]
pub enum StoreError {
    /// The store is full. This never fails open.
    Full,
    /// The caller exceeds its share. This never fails open.
    OverShare,
    /// The reply timed out or was invalid. The operation may have run.
    Unavailable,
    /// The record's format is unknown. It never counts as absent or fails open.
    Unreadable,
    /// The store has shown a sign of an earlier execution, and has then failed: while a response
    /// was read, or a mark was followed. This never fails open.
    Interrupted,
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
            Self::Interrupted => "interrupted",
        }
    }
}

/// A synchronous store.
pub trait Store {
    /// Tries to claim the key.
    ///
    /// # Errors
    /// Returns a [`StoreError`], such as `Full` if a new record doesn't fit.
    fn claim(&mut self, claim: &Claim, now: Timestamp) -> Result<ClaimReply, StoreError>;

    /// Applies a fenced operation.
    ///
    /// # Errors
    /// Returns a [`StoreError`], such as `Full` if a lost record can't be recreated. The write may
    /// have been applied.
    fn write(
        &mut self,
        claim: &ClaimRef,
        write: &Write,
        now: Timestamp,
    ) -> Result<WriteReply, StoreError>;

    /// Returns the events since the last call.
    fn take_events(&mut self) -> StoreEvents {
        StoreEvents::default()
    }
}

/// An embedded table, which holds either records or marks. Its own [`Store::claim`] ignores the
/// claim's mark: see [`tables::Tables`].
pub trait Table: Store {
    /// Describes the record under `key`, and changes nothing.
    ///
    /// # Errors
    /// Returns a [`StoreError`] if the table can't be read.
    fn look_up(&mut self, key: &StoreKey, now: Timestamp) -> Result<MarkedRecord, StoreError>;

    /// Changes a mark.
    ///
    /// # Errors
    /// Returns a [`StoreError`], such as `Full` if a new mark doesn't fit.
    fn write_mark(&mut self, write: &MarkWrite, now: Timestamp) -> Result<MarkReply, StoreError>;
}

//! Records and their state transitions.
//!
//! Every store applies these rules in one atomic step: the shared-data table, the SQL stores
//! ([`row`]) and the tests' reference call these functions, the Redis scripts say the same in Lua.
//! The rules know no clock and no store.
//!
//! | found, beside an operation | claim | renew | complete / fail | release |
//! |---|---|---|---|---|
//! | nothing, or an expired record | insert, attempt 1 | re-create | write | applied |
//! | in flight, this owner | claimed, as before | extend | write | delete (1) |
//! | in flight, other owner, lease alive | in flight | stale | stale | stale |
//! | in flight, other owner, lease over | takeover or abandoned | stale | stale | stale |
//! | terminal record made by the same operation and owner | its answer | stale | applied | stale |
//! | any other terminal record | its answer | stale | stale | stale |
//!
//! (1) In a later attempt, it ends the lease instead.
//!
//! A claim is a request's exclusive right to run under its key. It holds until its lease ends,
//! unless it is renewed. Later writes are fenced: they carry the claim's random token, the owner,
//! and are stale if the record has another one.

mod claim_ref;
pub mod codec;
pub mod compression;
pub mod encryption;
#[doc(hidden)]
pub mod mark;
mod provenance;
#[doc(hidden)]
pub mod row;

use std::fmt;
use std::time::Duration;

use sha2::{Digest as _, Sha256};

pub use self::claim_ref::ClaimRef;
use crate::clock::Timestamp;
use crate::config::{OnAbandoned, Rule};
use crate::request::fingerprint::Fingerprint;

pub use provenance::Provenance;
pub(crate) use provenance::identifier;

/// The random 128-bit token of a claim; every later write is fenced by it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[cfg_attr(feature = "serialize", derive(serde::Serialize, serde::Deserialize))]
pub struct Owner([u8; 16]);

impl Owner {
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    #[must_use]
    pub const fn bytes(&self) -> &[u8; 16] {
        &self.0
    }

    /// Derives the owner of the same request's next claim. It is as unpredictable as this one.
    #[must_use]
    pub fn successor(&self) -> Self {
        let digest: [u8; 32] = Sha256::digest(self.0).into();
        Self(digest.first_chunk().copied().unwrap_or_default())
    }
}

impl fmt::Debug for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Owner({:02x?}…)",
            self.0.first_chunk::<2>().unwrap_or(&[0, 0])
        )
    }
}

/// Why an execution failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[cfg_attr(feature = "serialize", derive(serde::Serialize, serde::Deserialize))]
pub enum Reason {
    /// The upstream answered with a failure, and this HTTP status. It is 0 if no such status is
    /// known: see `Reason::FAILURE_WITHOUT_STATUS`.
    Status(u16),
    /// The upstream timed out.
    Timeout,
    /// The upstream reset the stream, or broke the protocol.
    Reset,
    /// The response was incomplete.
    Truncated,
    /// The client disconnected after the request was forwarded.
    ClientGone,
    /// A proxy between this one and the upstream answered for a request that may have run.
    Intermediary,
    /// Another filter's own reply took the place of the upstream's response.
    Replaced,
    /// No pass adopted the claim after an internal redirect.
    Redirected,
    /// The key is older than the store's memory, so its request may have run without leaving a
    /// record.
    Forgotten,
}

impl Reason {
    /// A failure that the service reported, without a failing HTTP status to go with it. This is
    /// the reason of a gRPC error, and of a record of version 0.1.0, which stored no status.
    pub(crate) const FAILURE_WITHOUT_STATUS: Self = Self::Status(0);

    /// One reason of each kind.
    pub const ALL: [Self; 9] = [
        Self::FAILURE_WITHOUT_STATUS,
        Self::Timeout,
        Self::Reset,
        Self::Truncated,
        Self::ClientGone,
        Self::Intermediary,
        Self::Replaced,
        Self::Redirected,
        Self::Forgotten,
    ];

    /// The word used in answers, logs and metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Status(_) => "status",
            Self::Timeout => "timeout",
            Self::Reset => "reset",
            Self::Truncated => "truncated",
            Self::ClientGone => "client_gone",
            Self::Intermediary => "intermediary",
            Self::Replaced => "replaced",
            Self::Redirected => "redirected",
            Self::Forgotten => "forgotten",
        }
    }

    /// Returns the code stored in records.
    #[must_use]
    pub const fn code(self) -> u8 {
        match self {
            Self::Status(_) => 1,
            Self::Timeout => 2,
            Self::Reset => 3,
            Self::Truncated => 4,
            Self::ClientGone => 5,
            Self::Intermediary => 6,
            Self::Replaced => 7,
            Self::Redirected => 8,
            Self::Forgotten => 9,
        }
    }

    /// The upstream's status, or 0.
    #[must_use]
    pub const fn status(self) -> u16 {
        if let Self::Status(status) = self {
            status
        } else {
            0
        }
    }

    /// The reason with this [`code`](Self::code) and this [`status`](Self::status).
    #[must_use]
    pub fn from_code(code: u8, status: u16) -> Option<Self> {
        std::iter::once(Self::Status(status))
            .chain(Self::ALL)
            .find(|reason| reason.code() == code)
    }
}

/// A record. `R` is the store's handle to a response.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Record<R> {
    /// The request's fingerprint.
    pub fingerprint: Fingerprint,
    /// The claim's token.
    pub owner: Owner,
    /// 1 for the first execution, one more at each takeover.
    pub attempt: u32,
    /// When this attempt was claimed.
    pub created: Timestamp,
    /// When the record expires.
    pub expires: Timestamp,
    pub state: RecordState<R>,
}

/// The state of an execution.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum RecordState<R> {
    /// The request is running, or its worker died.
    InFlight {
        /// When the claim counts as abandoned.
        lease_until: Timestamp,
    },
    /// The upstream's response.
    Completed {
        /// The kept response, or a tombstone of it.
        response: R,
    },
    /// The execution failed or its outcome is unknown. It may have had effects.
    Failed { reason: Reason },
}

/// A request's attempt to claim its key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serialize", derive(serde::Serialize, serde::Deserialize))]
pub struct ClaimTerms {
    /// The token of this attempt.
    pub owner: Owner,
    /// The request's fingerprint.
    pub fingerprint: Fingerprint,
    /// The lease duration.
    pub lock_ttl: Duration,
    /// The record's TTL, so that a takeover knows the attempt number.
    pub record_ttl: Duration,
    /// Whether a record whose lease has expired may be taken over.
    pub on_abandoned: OnAbandoned,
}

/// The result of a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimDecision {
    /// Write [`in_flight`] with this attempt number; the claim holds.
    Take {
        /// 1, or one more than the abandoned record's.
        attempt: u32,
    },
    /// This owner already holds the claim; its earlier reply was lost.
    Own {
        /// The attempt that the owner holds.
        attempt: u32,
    },
    /// Another owner holds a live lease.
    InFlight {
        /// Time since the claim.
        elapsed: Duration,
        /// Time left on the lease.
        remaining: Duration,
    },
    /// The lease expired, but this request may not take over.
    Abandoned,
    /// Completed: read the response.
    Completed,
    Failed {
        reason: Reason,
    },
}

/// Decides a claim, given the stored record.
#[must_use]
pub fn decide_claim<R>(
    found: Option<&Record<R>>,
    terms: &ClaimTerms,
    now: Timestamp,
) -> ClaimDecision {
    let Some(record) = found.filter(|record| now < record.expires) else {
        return ClaimDecision::Take { attempt: 1 };
    };

    match &record.state {
        RecordState::InFlight { .. } if record.owner == terms.owner => ClaimDecision::Own {
            attempt: record.attempt,
        },
        RecordState::InFlight { lease_until } if now < *lease_until => ClaimDecision::InFlight {
            elapsed: now.since(record.created),
            remaining: lease_until.since(now),
        },
        // A takeover runs the request again, so only the same request may do it: another one is a
        // mismatch.
        RecordState::InFlight { .. }
            if terms.on_abandoned == OnAbandoned::Takeover
                && record.fingerprint == terms.fingerprint =>
        {
            ClaimDecision::Take {
                attempt: record.attempt.saturating_add(1),
            }
        }
        RecordState::InFlight { .. } => ClaimDecision::Abandoned,
        RecordState::Completed { .. } => ClaimDecision::Completed,
        RecordState::Failed { reason } => ClaimDecision::Failed { reason: *reason },
    }
}

/// Returns how long a record in flight lives after its latest write.
///
/// Under `on_abandoned: retain`, the record counts as a failure once its lease has ended, so it
/// lives for at least `failed_ttl` after that.
#[must_use]
pub fn in_flight_ttl(rule: &Rule) -> Duration {
    match rule.on_abandoned {
        OnAbandoned::Takeover => rule.record_ttl,
        OnAbandoned::Retain => rule
            .record_ttl
            .max(rule.lock_ttl.saturating_add(rule.failed_ttl)),
    }
}

/// Builds the record for a granted claim.
#[must_use]
pub fn in_flight<R>(terms: &ClaimTerms, attempt: u32, now: Timestamp) -> Record<R> {
    Record {
        fingerprint: terms.fingerprint,
        owner: terms.owner,
        attempt,
        created: now,
        // The record outlives its lease, or a takeover could not tell the attempt.
        expires: now.after(terms.record_ttl.max(terms.lock_ttl)),
        state: RecordState::InFlight {
            lease_until: now.after(terms.lock_ttl),
        },
    }
}

/// The kind of a fenced operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteKind {
    /// Extend the lease.
    Renew,
    /// Store the response.
    Complete,
    /// Store the failure.
    Fail,
    /// Release the claim.
    Release,
}

/// What a fenced operation may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteDecision {
    /// Write (or, for a release, delete).
    Apply,
    /// The record is already in the requested state.
    AlreadyApplied,
    /// The record has another owner or another outcome, so nothing may be written.
    Stale,
}

/// Decides a fenced operation, given the stored record.
#[must_use]
pub fn decide_write<R>(
    found: Option<&Record<R>>,
    owner: &Owner,
    kind: WriteKind,
    now: Timestamp,
) -> WriteDecision {
    let Some(record) = found.filter(|record| now < record.expires) else {
        // The record is lost, and no retry has claimed the key. Write it again, or a retry would
        // run the request a second time.
        return match kind {
            WriteKind::Renew | WriteKind::Complete | WriteKind::Fail => WriteDecision::Apply,
            WriteKind::Release => WriteDecision::AlreadyApplied,
        };
    };
    if record.owner != *owner {
        return WriteDecision::Stale;
    }

    match (&record.state, kind) {
        (RecordState::InFlight { .. }, _) => WriteDecision::Apply,
        (RecordState::Completed { .. }, WriteKind::Complete)
        | (RecordState::Failed { .. }, WriteKind::Fail) => WriteDecision::AlreadyApplied,
        (
            RecordState::Completed { .. },
            WriteKind::Renew | WriteKind::Fail | WriteKind::Release,
        )
        | (
            RecordState::Failed { .. },
            WriteKind::Renew | WriteKind::Complete | WriteKind::Release,
        ) => WriteDecision::Stale,
    }
}

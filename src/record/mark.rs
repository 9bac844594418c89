//! Marks, and the rules by which every store changes them.
//!
//! A retry with a refreshed token has another scope, and so a record of its own. Its mark has the
//! same [name](MarkName) as that of the first request, and says which record that request has. A
//! request runs only if it holds both its record and the mark.
//!
//! | found, beside a change | take | keep | remove |
//! |---|---|---|---|
//! | nothing | write | write | applied |
//! | this owner's | write | write | delete |
//! | another owner's, for the same record | write | other | other |
//! | for another record, with the owner that is to be replaced | write | other | other |
//! | any other | other | other | other |

use std::time::Duration;

use super::{Owner, Record, RecordState};
use crate::clock::Timestamp;
use crate::request::fingerprint::Fingerprint;
use crate::request::key::{MarkName, StoreKey};

/// The length of an encoded mark: its record's key, and its owner.
pub const MARK_BYTES: usize = 32 + size_of::<MarkOwner>();

/// The most by which a new mark outlives its record, so that the record's last write seldom has to
/// move it.
const MAX_SLACK: Duration = Duration::from_secs(30 * 60);
/// The most by which any mark outlives its record: an hour, less a margin for delays.
const MAX_EXCESS: Duration = Duration::from_secs(50 * 60);

/// The first bytes of a claim's [`Owner`]. They only have to differ between the claims of one
/// request. With a sixth byte, Redis would take 16 more for each mark.
pub type MarkOwner = [u8; 5];

/// Names the record of the request that has run, or is running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serialize", derive(serde::Serialize, serde::Deserialize))]
pub struct Mark {
    pub record: StoreKey,
    /// That of the latest claim which the record was granted.
    pub owner: MarkOwner,
}

/// What the holder of a record asks of its mark. `life` is the time from now after which the mark
/// expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(feature = "serialize", derive(serde::Serialize, serde::Deserialize))]
pub enum MarkChange {
    /// Takes the mark for a claim that has been granted.
    Take {
        life: Duration,
        /// The owner of a mark whose record was seen to refuse nothing. If that record has been
        /// claimed again since, the mark has another owner, and stays.
        replaces: Option<MarkOwner>,
    },
    /// Lets the mark follow its record's expiry.
    Keep {
        life: Duration,
    },
    Remove,
}

/// One atomic change of a mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(feature = "serialize", derive(serde::Serialize, serde::Deserialize))]
pub struct MarkWrite {
    pub name: MarkName,
    /// The mark as the writer wants it.
    pub mark: Mark,
    pub change: MarkChange,
}

/// The result of a [`MarkWrite`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serialize", derive(serde::Serialize, serde::Deserialize))]
pub enum MarkReply {
    Applied,
    /// The mark is another's, and has not changed.
    Other(Mark),
}

/// What a store does for a [`MarkWrite`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MarkDecision {
    Write { life: Duration },
    Delete,
    Answer(MarkReply),
}

/// What a request with another credential learns of the record that a mark names. `request` is the
/// id of the request that ran, or empty.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serialize", derive(serde::Serialize, serde::Deserialize))]
pub enum MarkedRecord {
    Gone,
    InFlight {
        elapsed: Duration,
        remaining: Duration,
    },
    Abandoned {
        request: String,
    },
    /// The status is 0 if the service gave none.
    Failed {
        status: u16,
        request: String,
    },
    Completed {
        status: u16,
        request: String,
    },
}

impl Mark {
    #[must_use]
    pub fn new(record: StoreKey, owner: &Owner) -> Self {
        Self {
            record,
            owner: owner.bytes().first_chunk().copied().unwrap_or_default(),
        }
    }

    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        [self.record.bytes().as_slice(), &self.owner].concat()
    }

    /// Returns `None` unless `bytes` are exactly one mark.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (record, owner) = bytes.split_first_chunk()?;
        Some(Self {
            record: StoreKey::from_bytes(*record),
            owner: owner.try_into().ok()?,
        })
    }

    /// Returns the mark in the shape in which an embedded table holds it: a completed record with
    /// an empty `response`, whose fingerprint is the key of the record that it names.
    #[must_use]
    pub fn to_entry<R>(&self, response: R, life: Duration, now: Timestamp) -> Record<R> {
        Record {
            fingerprint: Fingerprint::from_bytes(*self.record.bytes()),
            owner: Owner::from_bytes(padded(&self.owner)),
            attempt: 1,
            created: now,
            expires: now.after(life),
            state: RecordState::Completed { response },
        }
    }

    /// Reads what [`Self::to_entry`] has made, unless it has expired.
    #[must_use]
    pub fn from_entry<R>(entry: &Record<R>, now: Timestamp) -> Option<Self> {
        let record = StoreKey::from_bytes(*entry.fingerprint.bytes());
        (now < entry.expires).then(|| Self::new(record, &entry.owner))
    }
}

impl MarkWrite {
    /// Decides the write, given the stored mark. `scripts/mark.lua` says the same for Redis.
    #[must_use]
    pub fn decide(&self, found: Option<Mark>) -> MarkDecision {
        if let Some(found) = found
            && !self.may_change(&found)
        {
            return MarkDecision::Answer(MarkReply::Other(found));
        }

        match self.change {
            MarkChange::Take { life, .. } | MarkChange::Keep { life } => {
                MarkDecision::Write { life }
            }
            MarkChange::Remove if found.is_some() => MarkDecision::Delete,
            MarkChange::Remove => MarkDecision::Answer(MarkReply::Applied),
        }
    }

    fn may_change(&self, found: &Mark) -> bool {
        match self.change {
            MarkChange::Take { replaces, .. } => {
                found.record == self.mark.record || Some(found.owner) == replaces
            }
            MarkChange::Keep { .. } | MarkChange::Remove => *found == self.mark,
        }
    }

    /// Returns the mark's key in an embedded table, where it counts for its record's caller.
    #[must_use]
    pub fn entry_key(&self) -> StoreKey {
        StoreKey::from_bytes(padded(self.name.bytes())).with_caller(self.mark.record.caller())
    }
}

impl MarkedRecord {
    /// Describes a stored record. `status_of` reads the status of its response.
    #[must_use]
    pub fn from_record<R>(
        found: Option<&Record<R>>,
        request: &str,
        status_of: impl FnOnce(&R) -> u16,
        now: Timestamp,
    ) -> Self {
        let Some(record) = found.filter(|record| now < record.expires) else {
            return Self::Gone;
        };

        let request = request.to_owned();
        match &record.state {
            RecordState::InFlight { lease_until } if now < *lease_until => Self::InFlight {
                elapsed: now.since(record.created),
                remaining: lease_until.since(now),
            },
            RecordState::InFlight { .. } => Self::Abandoned { request },
            RecordState::Failed { reason } => Self::Failed {
                status: reason.status(),
                request,
            },
            RecordState::Completed { response } => Self::Completed {
                status: status_of(response),
                request,
            },
        }
    }
}

/// Returns how long a mark is to live if its record lives for `record_ttl`.
#[must_use]
pub fn life_for(record_ttl: Duration) -> Duration {
    record_ttl.saturating_add((record_ttl / 8).min(MAX_SLACK))
}

/// Whether a mark that lives for `life` lasts as long as a record with `record_ttl`, and not much
/// longer.
#[must_use]
pub fn outlasts_closely(life: Duration, record_ttl: Duration) -> bool {
    life.checked_sub(record_ttl)
        .is_some_and(|excess| excess <= (record_ttl / 4).min(MAX_EXCESS))
}

/// Returns `bytes`, followed by zeros.
fn padded<const N: usize>(bytes: &[u8]) -> [u8; N] {
    std::array::from_fn(|index| bytes.get(index).copied().unwrap_or_default())
}

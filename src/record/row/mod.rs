//! A record as a row of a database, and what each request does to it.
//!
//! A database only reads rows and swaps them, so [`decide`] has all that the Lua scripts have for
//! Redis: besides the rules of [`super`], the deadline, the fingerprint's version, the grace after
//! an outage, responses in parts, and the operator's fence.

mod head;
mod rules;

use std::ops::Range;
use std::time::Duration;

pub use self::head::{Head, Resolution, Upload};
pub use self::rules::decide;
use super::codec::STATUS_END;
use super::mark::{Mark, MarkWrite, MarkedRecord};
use super::{ClaimTerms, Owner, Provenance, Reason};
use crate::clock::Timestamp;
use crate::request::fingerprint::Fingerprint;

/// The most bytes of a response that one reply carries. A longer one is downloaded in parts.
pub const MAX_PIECE_BYTES: usize = 256 << 10;

/// The first byte of a mark's head, which no record's head has.
const MARK_FORMAT: u8 = b'm';

/// A moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// On the store's clock, which doesn't jump. Every decision is by this one.
    pub store: Timestamp,
    /// In milliseconds since 1970, for operators.
    pub wall: u64,
}

/// What a key holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found {
    /// No row, or an expired one.
    Nothing,
    /// A row that this version can't read. It never counts as absent.
    Unreadable,
    Head(Box<Head>),
    Mark {
        mark: Mark,
        expires: Timestamp,
    },
}

/// What [`decide`] knows besides the request.
#[derive(Debug, Clone, Copy)]
pub struct Situation<'a> {
    pub found: &'a Found,
    /// The bytes of the response that [`Request::wanted`] names.
    pub piece: &'a [u8],
    /// The parts so far of the response that the record waits for. They may be lost at any time.
    pub parts: &'a [u8],
    pub now: Now,
    /// After this time, the request's sender has given it up.
    pub not_after: Timestamp,
}

/// The owner that writes, with the fields that are needed to recreate a lost record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Writer {
    pub owner: Owner,
    pub fingerprint: Fingerprint,
    pub fingerprint_version: u8,
    pub attempt: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    pub terms: ClaimTerms,
    pub fingerprint_version: u8,
    pub provenance: Provenance,
    /// The longest response that the reply may carry, in bytes.
    pub room_bytes: usize,
    /// How long a live owner needs to write after an outage.
    pub grace: Duration,
    /// Whether the store may just have had an outage.
    pub suspects_outage: bool,
}

/// An operation that the filter or an operator asks of the store, not an HTTP request.
///
/// A `life` is the time from now after which the record expires.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    Claim(Claim),
    Renew {
        writer: Writer,
        lock_ttl: Duration,
        life: Duration,
    },
    Complete {
        writer: Writer,
        life: Duration,
        response: Vec<u8>,
    },
    Fail {
        writer: Writer,
        life: Duration,
        reason: Reason,
        /// The label `error`, or nothing.
        error: String,
    },
    Release {
        owner: Owner,
    },
    /// Asks whether the record has this owner, after a write that changes nothing.
    Probe {
        owner: Owner,
    },
    /// Completes the record with a tombstone. Retries `wait` for a response of `total` bytes.
    Outcome {
        writer: Writer,
        life: Duration,
        total: usize,
        wait: Duration,
        tombstone: Vec<u8>,
    },
    /// A part of the response that an `Outcome` has announced.
    Part {
        writer: Writer,
        life: Duration,
        total: usize,
        offset: usize,
        bytes: Vec<u8>,
    },
    Download {
        owner: Owner,
        length: usize,
        offset: usize,
        bytes: usize,
    },
    /// Changes a mark. Its row has the mark as its head.
    Mark(MarkWrite),
    /// Describes the record that a mark names.
    LookUp,
    /// An operator deletes the record.
    Forget {
        shown: Shown,
    },
    /// An operator completes the record. The new `owner` makes the old one's writes stale. The
    /// record keeps its expiry if that is later than `life` from now.
    Resolve {
        shown: Shown,
        owner: Owner,
        life: Duration,
        response: Vec<u8>,
        resolution: Resolution,
    },
}

/// The record as it was shown to the operator. The change is refused if it differs by now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shown {
    /// As [`Head::state_word`] has it.
    pub state: &'static str,
    pub owner: Owner,
    pub attempt: u32,
    /// Whether the record may be changed even while its lease holds.
    pub any_lease: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The request came after its deadline, and has done nothing.
    Late,
    Unreadable,
    Claimed {
        attempt: u32,
    },
    /// The claim's mark was taken in the same commit.
    ClaimedWithMark {
        attempt: u32,
    },
    /// The mark is another's.
    OtherMark(Mark),
    Described(MarkedRecord),
    /// `received` is set while a response is on its way.
    InFlight {
        fingerprint: Fingerprint,
        elapsed: Duration,
        remaining: Duration,
        received: Option<usize>,
    },
    /// `request` is the id of the request that ran, or empty.
    Abandoned {
        fingerprint: Fingerprint,
        request: String,
    },
    Completed {
        fingerprint: Fingerprint,
        response: Vec<u8>,
    },
    /// The response has to be downloaded.
    Large {
        fingerprint: Fingerprint,
        owner: Owner,
        length: usize,
    },
    Failed {
        fingerprint: Fingerprint,
        reason: Reason,
        request: String,
    },
    Applied,
    /// Applied, but retries have been given the tombstone, which therefore stays.
    Tombstone,
    Stale,
    /// How many bytes of an upload the store has.
    Received(usize),
    /// A part has come before its outcome.
    NoOutcome,
    Part(Vec<u8>),
    /// The record is not the one that was shown, or whose download began.
    Changed,
    Gone,
    /// The lease holds, so an operator must not change the record.
    Alive,
}

/// What must be on disk before the reply is sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    None,
    /// Writes the row as it is, or its absence. A row that can be read may not be safe yet, and a
    /// write that was given up may still be on its way: this write waits for both.
    Confirm,
    Remove,
    /// `None` keeps the row's response.
    Put {
        head: Box<Head>,
        response: Option<Vec<u8>>,
    },
    PutMark {
        mark: Mark,
        expires: Timestamp,
    },
    /// Adds the request's bytes to the parts. Nothing is written.
    KeepPart,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    pub reply: Reply,
    pub change: Change,
}

impl Found {
    /// Decodes the head of a row, unless the row has expired.
    #[must_use]
    pub fn from_row(head: &[u8], expires: Timestamp, now: Timestamp) -> Self {
        if now >= expires {
            return Self::Nothing;
        }
        let found = match head {
            [MARK_FORMAT, mark @ ..] => Mark::decode(mark).map(|mark| Self::Mark { mark, expires }),
            _ => Head::decode(head, expires).map(|head| Self::Head(Box::new(head))),
        };
        found.unwrap_or(Self::Unreadable)
    }

    /// Returns the head of the row that holds this, and its expiry. Nothing is an empty head that
    /// has expired.
    #[must_use]
    pub fn to_row(&self) -> (Vec<u8>, Timestamp) {
        match self {
            Self::Head(head) => (head.encode(), head.record.expires),
            Self::Mark { mark, expires } => ([vec![MARK_FORMAT], mark.encode()].concat(), *expires),
            Self::Nothing | Self::Unreadable => Default::default(),
        }
    }

    #[must_use]
    pub fn head(&self) -> Option<&Head> {
        if let Self::Head(head) = self {
            Some(head)
        } else {
            None
        }
    }
}

impl Request {
    /// Returns the range of the stored response that the database must read for the reply.
    #[must_use]
    pub fn wanted(&self) -> Range<usize> {
        if let Self::Claim(claim) = self {
            0..claim.room_bytes.min(MAX_PIECE_BYTES)
        } else if let Self::Download { offset, bytes, .. } = self {
            *offset..offset.saturating_add((*bytes).min(MAX_PIECE_BYTES))
        } else if let Self::LookUp = self {
            0..STATUS_END
        } else {
            0..0
        }
    }

    /// The bytes of a response that the request carries.
    #[must_use]
    pub fn carried(&self) -> &[u8] {
        match self {
            Self::Complete {
                response: bytes, ..
            }
            | Self::Resolve {
                response: bytes, ..
            }
            | Self::Outcome {
                tombstone: bytes, ..
            }
            | Self::Part { bytes, .. } => bytes,
            Self::Claim(_)
            | Self::Renew { .. }
            | Self::Fail { .. }
            | Self::Release { .. }
            | Self::Probe { .. }
            | Self::Download { .. }
            | Self::Mark(_)
            | Self::LookUp
            | Self::Forget { .. } => &[],
        }
    }

    /// Returns the reply to fall back on if the request's change can't be written: "in flight" for
    /// a claim that found another owner's record, and otherwise `None`.
    ///
    /// An error would hide that record, and `on_store_error: allow` would run the request again.
    #[must_use]
    pub fn reply_without_write(&self, found: &Found, now: Timestamp) -> Option<Reply> {
        let Self::Claim(claim) = self else {
            return None;
        };
        let head = found.head()?;
        if head.record.owner == claim.terms.owner {
            return None;
        }

        Some(head.in_flight_reply(claim.grace, None, now))
    }
}

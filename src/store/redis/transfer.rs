//! The steps that carry a large response to Redis or from it, in parts that fit the window.
//!
//! ```text
//! Complete ─ too large, or failed ─> Outcome ─> Upload ─> Upload … ─> applied
//! Claim ──── the record's response is too large ─> Download ─> Download … ─> completed
//! ```
//!
//! [`Step::Outcome`] completes the record with a tombstone, so the request can't run again whatever
//! becomes of its response. The last upload joins the parts, and the record is then the same as one
//! that was written at once.

use std::borrow::Cow;
use std::time::Duration;

use super::fault::{Cause, Fault};
use super::operation::{decimal, millis, parse_fingerprint, push_claim_ref, text};
use super::resp::Value;
use crate::quota::budget::Reservation;
use crate::request::fingerprint::Fingerprint;
use crate::response::replay::{bare_tombstone_of, tombstone_of};
use crate::store::{ClaimRef, ClaimReply};

/// The largest value that stores an outcome.
pub const MAX_OUTCOME_BYTES: usize = 200;
/// Exceeds the largest stored response, which is about 17 MiB.
pub const MAX_RESPONSE_BYTES: usize = 32 << 20;

/// What a command sends next.
#[derive(Debug)]
pub enum Step {
    /// The operation itself.
    Whole,
    /// A tombstone, the response without its body, which records that the execution has ended.
    Outcome,
    /// The part of the response that begins at this offset.
    Upload(usize),
    Download(Box<Download>),
}

/// A response on its way to Redis.
pub struct Upload<'a> {
    pub claim: &'a ClaimRef,
    pub response: &'a [u8],
    pub record_ttl: Duration,
}

impl<'a> Upload<'a> {
    /// Appends the arguments that store the outcome. Retries wait for the response for at least
    /// `wait`.
    pub fn push_outcome(&self, argv: &mut Vec<Cow<'a, [u8]>>, wait: Duration) {
        let tombstone = tombstone_of(self.response)
            .filter(|tombstone| tombstone.len() <= MAX_OUTCOME_BYTES)
            .or_else(|| bare_tombstone_of(self.response))
            .unwrap_or_default();

        self.push_claim_ttl_and_length(argv);
        argv.extend([text("outcome"), millis(wait), Cow::Owned(tombstone)]);
    }

    /// Appends the arguments that store up to `max_bytes` bytes from `offset` on.
    pub fn push_part(&self, argv: &mut Vec<Cow<'a, [u8]>>, offset: usize, max_bytes: usize) {
        self.push_claim_ttl_and_length(argv);
        argv.extend([
            text("part"),
            decimal(offset as u64),
            Cow::Borrowed(self.part(offset, max_bytes)),
        ]);
    }

    /// Returns up to `max_bytes` of the response, from `offset` on.
    pub fn part(&self, offset: usize, max_bytes: usize) -> &'a [u8] {
        let rest = self.response.get(offset..).unwrap_or_default();
        rest.get(..max_bytes).unwrap_or(rest)
    }

    fn push_claim_ttl_and_length(&self, argv: &mut Vec<Cow<'a, [u8]>>) {
        push_claim_ref(argv, self.claim);
        argv.extend([millis(self.record_ttl), decimal(self.response.len() as u64)]);
    }

    /// Returns the step that `upload.lua` asks for, or `None` if its reply is that of a whole
    /// write.
    pub fn next_step(&self, words: &[Value<'_>]) -> Option<Step> {
        match words {
            [Value::Bulk(b"no_outcome")] => Some(Step::Outcome),
            [Value::Bulk(b"received"), bytes] => {
                let offset = usize::try_from(bytes.number()?).ok()?;
                (offset < self.response.len()).then_some(Step::Upload(offset))
            }
            _ => None,
        }
    }
}

/// The progress of another request's upload, as a claim for the same key has seen it.
///
/// A client may retry as soon as it has the response. On a free path the last part is then a few
/// round trips away, so the claim is repeated for as long as parts arrive at that pace.
#[derive(Debug)]
pub struct Arrival {
    /// The result if the claim goes no further. A store error could let the request run
    /// unprotected.
    pub reply: ClaimReply,
    /// The bytes of the response that Redis had at the last claim.
    received: u64,
    claims: u8,
    /// The claims that found no new part.
    stalls: u8,
}

impl Arrival {
    const MAX_CLAIMS: u8 = 12;
    const MAX_STALLS: u8 = 2;

    /// Tracks an upload's progress from one reply of `claim.lua` to the next. Returns `None` if the
    /// claim is not to be repeated: no upload is under way, it has stalled, or too many claims were
    /// sent.
    pub fn follow(before: Option<Self>, reply: &ClaimReply, words: &[Value<'_>]) -> Option<Self> {
        let [Value::Bulk(b"in_flight"), _, _, _, received] = words else {
            return None;
        };
        let received = received.number()?;

        let mut claims = 1;
        let mut stalls = 0;
        if let Some(before) = before {
            claims = before.claims + 1;
            stalls = before.stalls + u8::from(before.received == received);
        }
        if claims >= Self::MAX_CLAIMS || stalls >= Self::MAX_STALLS {
            return None;
        }

        Some(Self {
            reply: reply.clone(),
            received,
            claims,
            stalls,
        })
    }
}

/// A response on its way from Redis.
#[derive(Debug)]
pub struct Download {
    fingerprint: Fingerprint,
    /// The record's owner, by which each part is known to be of the same response.
    owner: Vec<u8>,
    pub length: usize,
    response: Vec<u8>,
    /// Absent while the download waits for memory.
    pub reservation: Option<Reservation>,
}

impl Download {
    /// Begins a download if `claim.lua` has answered that the response is too large for its reply.
    ///
    /// # Errors
    /// Returns a [`Fault`] for a record that no filter has written.
    pub fn begin(words: &[Value<'_>]) -> Result<Option<Self>, Fault> {
        let [
            Value::Bulk(b"large"),
            Value::Bulk(hex),
            Value::Bulk(owner),
            length,
        ] = words
        else {
            return Ok(None);
        };

        let length = length
            .number()
            .and_then(|length| usize::try_from(length).ok())
            .filter(|length| *length <= MAX_RESPONSE_BYTES);

        Ok(Some(Self {
            fingerprint: parse_fingerprint(hex)?,
            owner: owner.to_vec(),
            length: length.ok_or(Fault::Unreadable)?,
            response: Vec::new(),
            reservation: None,
        }))
    }

    /// Returns how many bytes are still to be read.
    pub const fn missing_bytes(&self) -> usize {
        self.length.saturating_sub(self.response.len())
    }

    /// Appends the arguments that read the next `max_bytes` bytes.
    pub fn push_arguments<'a>(&'a self, argv: &mut Vec<Cow<'a, [u8]>>, max_bytes: usize) {
        argv.push(Cow::Borrowed(&self.owner));
        let numbers = [
            self.length,
            self.response.len(),
            max_bytes.min(self.missing_bytes()),
        ];
        argv.extend(numbers.map(|number| decimal(number as u64)));
    }

    /// Appends the part that `download.lua` has answered with. Returns the claim's result, or
    /// `None` while parts are missing.
    ///
    /// # Errors
    /// Returns a [`Fault`] for an invalid reply, or a record that has changed.
    pub fn on_reply(&mut self, words: &[Value<'_>]) -> Result<Option<ClaimReply>, Fault> {
        let part = match words {
            [Value::Bulk(b"part"), Value::Bulk(part)]
                if (1..=self.missing_bytes()).contains(&part.len()) =>
            {
                part
            }
            [Value::Bulk(b"changed" | b"unreadable")] => return Err(Fault::Unreadable),
            _ => return Err(Fault::Unavailable(Cause::UnexpectedReply)),
        };

        self.response.reserve_exact(self.missing_bytes());
        self.response.extend_from_slice(part);
        if self.missing_bytes() > 0 {
            return Ok(None);
        }

        Ok(Some(ClaimReply::Completed {
            fingerprint: self.fingerprint,
            response: std::mem::take(&mut self.response),
        }))
    }
}

//! All of a record but its response and its expiry, and its bytes in a row.
//!
//! The fields by their sizes in bytes, with numbers big-endian:
//!
//! - 1: the format, 1
//! - 16, 32, 1: the owner, the fingerprint and its version
//! - 4, 8, 8: the attempt, and when it was claimed: on the store's clock, and since 1970
//! - 1: the state
//! - 8: `i`, in flight: the end of the lease
//! - 1, 2: `f`, failed: the code of the reason, and the service's status
//! - 4: `c`, completed: the length of the response
//! - 4, 8, 4: `u`, completed while its response is uploaded: that of the tombstone, how long
//!   retries wait, the whole length
//! - any size: the rule, the trace and the request id, each after 2 bytes of length
//! - 8: only if an operator has resolved it: when; then the former state, who and why, as texts
//! - any size: only in `i` and `f`, if it has either: the labels and the error, as texts

use std::time::Duration;

use super::Reply;
use crate::clock::Timestamp;
use crate::record::{Owner, Provenance, Reason, Record, RecordState};
use crate::request::fingerprint::Fingerprint;

const FORMAT: u8 = 1;
/// The initial capacity of an encoding, which has room for the usual texts.
const USUAL_BYTES: usize = 192;

/// All of a record but the bytes of its response. It has nothing to do with an HTTP head.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Head {
    /// The record, with the length of its response in place of the response.
    pub record: Record<usize>,
    pub fingerprint_version: u8,
    /// `created` in milliseconds since 1970.
    pub claimed_at: u64,
    pub provenance: Provenance,
    /// Of a failed record: the label `error`, or nothing.
    pub error: String,
    /// Set while the response is a tombstone that the whole one is to replace.
    pub upload: Option<Upload>,
    pub resolution: Option<Resolution>,
}

/// A long response that its owner is sending to the store in parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Upload {
    /// Retries wait for the response until this time.
    pub until: Timestamp,
    pub total: usize,
}

/// An operator's decision on how an execution ended.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Resolution {
    /// In milliseconds since 1970. The store sets it.
    pub at: u64,
    /// The state before the resolution.
    pub from: String,
    pub by: String,
    pub note: String,
}

impl Head {
    #[must_use]
    pub const fn state_word(&self) -> &'static str {
        match self.record.state {
            RecordState::InFlight { .. } => "in_flight",
            RecordState::Completed { .. } => "completed",
            RecordState::Failed { .. } => "failed",
        }
    }

    /// Returns when the record was claimed, if it is in flight or failed. Operators look for such
    /// records, which have no response.
    #[must_use]
    pub fn open_since(&self) -> Option<Timestamp> {
        self.response_length()
            .is_none()
            .then_some(self.record.created)
    }

    #[must_use]
    pub const fn response_length(&self) -> Option<usize> {
        if let RecordState::Completed { response } = self.record.state {
            Some(response)
        } else {
            None
        }
    }

    /// Builds the reply that tells a retry to wait for `remaining`. `received` is the number of
    /// bytes so far of a response that is being uploaded.
    pub(super) fn in_flight_reply(
        &self,
        remaining: Duration,
        received: Option<usize>,
        now: Timestamp,
    ) -> Reply {
        let Record {
            fingerprint,
            created,
            ..
        } = self.record;
        Reply::InFlight {
            fingerprint,
            elapsed: now.since(created),
            remaining,
            received,
        }
    }

    /// Encodes the head in the layout that the module's documentation shows.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let Record {
            fingerprint,
            owner,
            attempt,
            created,
            state,
            ..
        } = &self.record;

        let mut out = Vec::with_capacity(USUAL_BYTES);
        out.push(FORMAT);
        out.extend_from_slice(owner.bytes());
        out.extend_from_slice(fingerprint.bytes());
        out.push(self.fingerprint_version);
        out.extend(attempt.to_be_bytes());
        out.extend(created.as_millis().to_be_bytes());
        out.extend(self.claimed_at.to_be_bytes());

        match state {
            RecordState::InFlight { lease_until } => {
                out.push(b'i');
                out.extend(lease_until.as_millis().to_be_bytes());
            }
            RecordState::Failed { reason } => {
                out.extend([b'f', reason.code()]);
                out.extend(reason.status().to_be_bytes());
            }
            RecordState::Completed { response } => {
                out.push(if self.upload.is_some() { b'u' } else { b'c' });
                push_length(&mut out, *response);
                if let Some(Upload { until, total }) = self.upload {
                    out.extend(until.as_millis().to_be_bytes());
                    push_length(&mut out, total);
                }
            }
        }

        let Provenance {
            rule,
            trace,
            request,
            labels,
        } = &self.provenance;
        push_texts(&mut out, [rule, trace, request]);

        let has_labels = !labels.is_empty() || !self.error.is_empty();
        if self.open_since().is_some() && has_labels {
            push_texts(&mut out, [labels, &self.error]);
        }

        if let Some(Resolution { at, from, by, note }) = &self.resolution {
            out.extend(at.to_be_bytes());
            push_texts(&mut out, [from, by, note]);
        }

        out
    }

    /// Decodes the head of a row that expires at `expires`. Returns `None` for another format, and
    /// for bytes that are missing or left over.
    #[must_use]
    pub fn decode(bytes: &[u8], expires: Timestamp) -> Option<Self> {
        let rest = &mut bytes.strip_prefix(&[FORMAT])?;
        let owner = Owner::from_bytes(take(rest)?);
        let fingerprint = Fingerprint::from_bytes(take(rest)?);
        let [fingerprint_version] = take(rest)?;
        let attempt = u32::from_be_bytes(take(rest)?);
        let created = take_time(rest)?;
        let claimed_at = u64::from_be_bytes(take(rest)?);

        let [letter] = take(rest)?;
        let state = take_state(letter, rest)?;
        let upload = if letter == b'u' {
            Some(Upload {
                until: take_time(rest)?,
                total: take_length(rest)?,
            })
        } else {
            None
        };

        let mut provenance = Provenance {
            rule: take_text(rest)?,
            trace: take_text(rest)?,
            request: take_text(rest)?,
            labels: String::new(),
        };
        let mut error = String::new();
        if matches!(letter, b'i' | b'f') && !rest.is_empty() {
            provenance.labels = take_text(rest)?;
            error = take_text(rest)?;
        }

        let resolution = if rest.is_empty() {
            None
        } else {
            Some(take_resolution(rest)?)
        };
        if !rest.is_empty() {
            return None;
        }

        Some(Self {
            record: Record {
                fingerprint,
                owner,
                attempt,
                created,
                expires,
                state,
            },
            fingerprint_version,
            claimed_at,
            provenance,
            error,
            upload,
            resolution,
        })
    }
}

/// Appends each text after two bytes of length. A text is cut at 65,535 bytes.
fn push_texts<const N: usize>(out: &mut Vec<u8>, texts: [&String; N]) {
    for text in texts {
        let length = u16::try_from(text.len()).unwrap_or(u16::MAX);
        out.extend(length.to_be_bytes());
        out.extend(text.bytes().take(length.into()));
    }
}

fn push_length(out: &mut Vec<u8>, length: usize) {
    out.extend(u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes());
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    rest.split_off(..N)?.try_into().ok()
}

fn take_text(rest: &mut &[u8]) -> Option<String> {
    let length = usize::from(u16::from_be_bytes(take(rest)?));
    Some(String::from_utf8_lossy(rest.split_off(..length)?).into_owned())
}

fn take_time(rest: &mut &[u8]) -> Option<Timestamp> {
    Some(Timestamp::from_millis(u64::from_be_bytes(take(rest)?)))
}

fn take_length(rest: &mut &[u8]) -> Option<usize> {
    usize::try_from(u32::from_be_bytes(take(rest)?)).ok()
}

/// Reads the state that `letter` announces.
fn take_state(letter: u8, rest: &mut &[u8]) -> Option<RecordState<usize>> {
    match letter {
        b'i' => {
            let lease_until = take_time(rest)?;
            Some(RecordState::InFlight { lease_until })
        }
        b'f' => {
            let [code] = take(rest)?;
            let status = u16::from_be_bytes(take(rest)?);
            let reason = Reason::from_code(code, status)?;
            Some(RecordState::Failed { reason })
        }
        b'c' | b'u' => {
            let response = take_length(rest)?;
            Some(RecordState::Completed { response })
        }
        _ => None,
    }
}

fn take_resolution(rest: &mut &[u8]) -> Option<Resolution> {
    Some(Resolution {
        at: u64::from_be_bytes(take(rest)?),
        from: take_text(rest)?,
        by: take_text(rest)?,
        note: take_text(rest)?,
    })
}

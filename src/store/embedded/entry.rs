//! The 120-byte encoding of a record in a bucket.
//!
//! ```text
//!   0 state u8 | 1 reason u8 | 2 slot u8 | 3 fingerprint version u8 | 4 status u16 | 6 zero u16
//!   8 attempt u32 | 12 body length u32 | 16 tag | 32 owner | 48 fingerprint (32)
//!  80 created u64 | 88 expires u64 | 96 lease end or body generation u64 | 104 body checksum u64
//! 112 caller u64
//! ```
//! Numbers are little-endian, moments in milliseconds. Unused fields are zero. While a record is in
//! flight, the body length is the room that is set aside for it.

use super::body::{BodyMark, MARK_BYTES};
use crate::clock::Timestamp;
use crate::record::{Owner, Reason, Record, RecordState};
use crate::request::caller::Caller;
use crate::request::fingerprint::Fingerprint;

/// Bytes of an entry.
pub(super) const ENTRY_BYTES: usize = 120;

const IN_FLIGHT: u8 = 1;
const COMPLETED_BODY: u8 = 2;
const COMPLETED_STATUS: u8 = 3;
const FAILED: u8 = 4;

/// How the table refers to a kept response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResponseRef {
    /// Stored in the entry's slot. `status` is the fallback if the body is lost.
    Body {
        status: u16,
        generation: u64,
        length: u32,
        checksum: u64,
    },
    /// Nothing but the status.
    Status(u16),
}

impl ResponseRef {
    pub(super) const fn status(&self) -> u16 {
        match self {
            Self::Body { status, .. } | Self::Status(status) => *status,
        }
    }
}

/// A record and its place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BucketEntry {
    /// The lookup key within the bucket.
    pub(super) tag: [u8; 16],
    /// The body slot, owned exclusively from the claim on.
    pub(super) slot: u8,
    /// How the fingerprint was computed.
    pub(super) fingerprint_version: u8,
    /// The caller charged for it.
    pub(super) caller: Caller,
    /// The slot bytes reserved while in flight, including the mark.
    pub(super) reserved_bytes: u32,
    pub(super) record: Record<ResponseRef>,
}

impl BucketEntry {
    /// Returns the mark that the value in the entry's slot must carry, or `None` if the entry has
    /// no body.
    pub(super) fn body_mark(&self) -> Option<BodyMark> {
        match self.record.state {
            RecordState::Completed {
                response:
                    ResponseRef::Body {
                        generation,
                        length,
                        checksum,
                        ..
                    },
            } => Some(BodyMark {
                tag: self.tag,
                owner: self.record.owner,
                generation,
                length,
                checksum,
            }),
            RecordState::Completed {
                response: ResponseRef::Status(_),
            }
            | RecordState::InFlight { .. }
            | RecordState::Failed { .. } => None,
        }
    }

    pub(super) fn encode(&self) -> [u8; ENTRY_BYTES] {
        let record = &self.record;

        let mut reason_code = 0;
        let mut status = 0;
        let mut length = 0;
        let mut lease_or_generation = 0;
        let mut checksum = 0;
        let state = match record.state {
            RecordState::InFlight { lease_until } => {
                length = self.reserved_bytes;
                lease_or_generation = lease_until.as_millis();
                IN_FLIGHT
            }
            RecordState::Completed { response } => {
                status = response.status();
                match self.body_mark() {
                    Some(mark) => {
                        length = mark.length;
                        lease_or_generation = mark.generation;
                        checksum = mark.checksum;
                        COMPLETED_BODY
                    }
                    None => COMPLETED_STATUS,
                }
            }
            RecordState::Failed { reason } => {
                reason_code = reason.code();
                status = reason.status();
                FAILED
            }
        };

        let mut bytes = [0; ENTRY_BYTES];
        let mut fields = Fields(&mut bytes);
        fields.put([state, reason_code, self.slot, self.fingerprint_version]);
        fields.put(status.to_le_bytes());
        fields.put([0; 2]);
        fields.put(record.attempt.to_le_bytes());
        fields.put(length.to_le_bytes());
        fields.put(self.tag);
        fields.put(*record.owner.bytes());
        fields.put(*record.fingerprint.bytes());
        fields.put(record.created.as_millis().to_le_bytes());
        fields.put(record.expires.as_millis().to_le_bytes());
        fields.put(lease_or_generation.to_le_bytes());
        fields.put(checksum.to_le_bytes());
        fields.put(self.caller.number().to_le_bytes());
        bytes
    }

    /// Parses an entry. Returns `None` for anything that `encode` did not write.
    pub(super) fn decode(bytes: &[u8; ENTRY_BYTES]) -> Option<Self> {
        let [state, reason, slot, fingerprint_version] = array(bytes, 0);
        let status = u16::from_le_bytes(array(bytes, 4));
        let length = u32::from_le_bytes(array(bytes, 12));
        let lease_or_generation = u64::from_le_bytes(array(bytes, 96));
        let checksum = u64::from_le_bytes(array(bytes, 104));

        let has_reason = reason != 0;
        if array(bytes, 6) != [0; 2] || has_reason != (state == FAILED) {
            return None;
        }

        let reserved_bytes = if state == IN_FLIGHT { length } else { 0 };
        let state = match state {
            IN_FLIGHT => RecordState::InFlight {
                lease_until: Timestamp::from_millis(lease_or_generation),
            },
            COMPLETED_BODY => RecordState::Completed {
                response: ResponseRef::Body {
                    status,
                    generation: lease_or_generation,
                    length,
                    checksum,
                },
            },
            COMPLETED_STATUS => RecordState::Completed {
                response: ResponseRef::Status(status),
            },
            FAILED => RecordState::Failed {
                reason: Reason::from_code(reason, status)?,
            },
            _ => return None,
        };

        Some(Self {
            tag: array(bytes, TAG_AT),
            slot,
            fingerprint_version,
            caller: caller_of(bytes),
            reserved_bytes,
            record: Record {
                fingerprint: Fingerprint::from_bytes(array(bytes, 48)),
                owner: Owner::from_bytes(array(bytes, 32)),
                attempt: u32::from_le_bytes(array(bytes, 8)),
                created: Timestamp::from_millis(u64::from_le_bytes(array(bytes, 80))),
                expires: Timestamp::from_millis(u64::from_le_bytes(array(bytes, EXPIRES_AT))),
                state,
            },
        })
    }
}

const TAG_AT: usize = 16;
const EXPIRES_AT: usize = 88;
const CALLER_AT: usize = 112;

// These accessors scan a bucket without decoding whole entries.

pub(super) fn tag_of(bytes: &[u8; ENTRY_BYTES]) -> [u8; 16] {
    array(bytes, TAG_AT)
}

pub(super) fn slot_of(bytes: &[u8; ENTRY_BYTES]) -> u8 {
    let [slot] = array(bytes, 2);
    slot
}

pub(super) fn caller_of(bytes: &[u8; ENTRY_BYTES]) -> Caller {
    Caller::from_number(u64::from_le_bytes(array(bytes, CALLER_AT)))
}

pub(super) fn is_expired(bytes: &[u8; ENTRY_BYTES], now: Timestamp) -> bool {
    now >= Timestamp::from_millis(u64::from_le_bytes(array(bytes, EXPIRES_AT)))
}

/// Returns the slot bytes used or reserved, including marks.
pub(super) fn held_bytes(bytes: &[u8; ENTRY_BYTES]) -> u64 {
    let length = u64::from(u32::from_le_bytes(array(bytes, 12)));
    match array(bytes, 0) {
        [COMPLETED_BODY] => length + MARK_BYTES as u64,
        [IN_FLIGHT] => length,
        [_] => 0,
    }
}

/// Reads `N` bytes at `at`. All offsets used are in bounds.
fn array<const N: usize>(bytes: &[u8; ENTRY_BYTES], at: usize) -> [u8; N] {
    bytes
        .get(at..)
        .and_then(|rest| rest.first_chunk())
        .copied()
        .unwrap_or([0; N])
}

/// Writes fields one after the other, and holds the bytes that are still to be written.
pub(super) struct Fields<'a>(pub(super) &'a mut [u8]);

impl Fields<'_> {
    pub(super) fn put<const N: usize>(&mut self, field: [u8; N]) {
        if let Some((head, rest)) = std::mem::take(&mut self.0).split_first_chunk_mut() {
            *head = field;
            self.0 = rest;
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub(in super::super) fn any_entry() -> impl Strategy<Value = BucketEntry> {
        let state = prop_oneof![
            any::<u64>().prop_map(|at| RecordState::InFlight {
                lease_until: Timestamp::from_millis(at)
            }),
            any::<(u16, u64, u32, u64)>().prop_map(|(status, generation, length, checksum)| {
                RecordState::Completed {
                    response: ResponseRef::Body {
                        status,
                        generation,
                        length,
                        checksum,
                    },
                }
            }),
            any::<u16>().prop_map(|status| RecordState::Completed {
                response: ResponseRef::Status(status)
            }),
            proptest::sample::select(Reason::ALL.to_vec())
                .prop_map(|reason| RecordState::Failed { reason }),
        ];
        (
            any::<([u8; 16], u8, u8, [u8; 16], [u8; 32], u32, u64, [u64; 2])>(),
            state,
        )
            .prop_map(
                |(
                    (
                        tag,
                        slot,
                        fingerprint_version,
                        owner,
                        fingerprint,
                        attempt,
                        created,
                        [expires, caller],
                    ),
                    state,
                )| {
                    BucketEntry {
                        tag,
                        slot,
                        fingerprint_version,
                        caller: Caller::from_number(caller),
                        reserved_bytes: if matches!(state, RecordState::InFlight { .. }) {
                            attempt
                        } else {
                            0
                        },
                        record: Record {
                            fingerprint: Fingerprint::from_bytes(fingerprint),
                            owner: Owner::from_bytes(owner),
                            attempt,
                            created: Timestamp::from_millis(created),
                            expires: Timestamp::from_millis(expires),
                            state,
                        },
                    }
                },
            )
    }

    proptest! {
        #[test]
        fn what_was_encoded_is_what_is_decoded(entry in any_entry(), now in any::<u64>()) {
            let bytes = entry.encode();
            let now = Timestamp::from_millis(now);
            prop_assert_eq!(tag_of(&bytes), entry.tag);
            prop_assert_eq!(slot_of(&bytes), entry.slot);
            prop_assert_eq!(is_expired(&bytes, now), now >= entry.record.expires);
            let held = entry.body_mark().map_or(u64::from(entry.reserved_bytes), |mark| u64::from(mark.length) + MARK_BYTES as u64);
            prop_assert_eq!(held_bytes(&bytes), held);
            let last = BucketEntry { caller: Caller::from_number(u64::MAX), ..BucketEntry::decode(&bytes).unwrap() }.encode();
            prop_assert!(last.ends_with(&[0xff; 8]), "the last field ends the entry");
            prop_assert_eq!(BucketEntry::decode(&bytes), Some(entry));
        }

        #[test]
        fn any_bytes_decode_or_are_refused(bytes in proptest::collection::vec(any::<u8>(), ENTRY_BYTES)) {
            let _ = BucketEntry::decode(bytes.first_chunk().unwrap());
        }
    }
}

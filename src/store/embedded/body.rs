//! A body slot's value: a response and a mark that identifies its record.
//!
//! ```text
//! response | "IDB1" | length u32 | generation u64 | checksum u64 | tag 16 | owner 16
//! ```
//! Numbers are little-endian. The mark comes last, so that a replay cuts it off and copies nothing.

use crate::record::Owner;

/// Bytes of the mark.
pub(super) const MARK_BYTES: usize = 56;

const MAGIC: [u8; 4] = *b"IDB1";

/// Identifies the record that owns a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct BodyMark {
    pub(super) tag: [u8; 16],
    pub(super) owner: Owner,
    /// The version of the bucket whose entry first refers to the body.
    pub(super) generation: u64,
    pub(super) length: u32,
    pub(super) checksum: u64,
}

impl BodyMark {
    /// The mark at the end of a slot's value, if there is one that fits the length.
    pub(super) fn read(value: &[u8]) -> Option<Self> {
        let (response, mark) = value.split_last_chunk::<MARK_BYTES>()?;
        let mark = mark.strip_prefix(&MAGIC)?;
        let (length, mark) = mark.split_first_chunk()?;
        let (generation, mark) = mark.split_first_chunk()?;
        let (checksum, mark) = mark.split_first_chunk()?;
        let (tag, mark) = mark.split_first_chunk()?;
        let (owner, []) = mark.split_first_chunk()? else {
            return None;
        };

        let length = u32::from_le_bytes(*length);
        (response.len() as u64 == u64::from(length)).then_some(Self {
            tag: *tag,
            owner: Owner::from_bytes(*owner),
            generation: u64::from_le_bytes(*generation),
            length,
            checksum: u64::from_le_bytes(*checksum),
        })
    }
}

/// A slot's value that no entry refers to yet. It is built once, and each attempt to write it gives
/// it a new mark.
#[derive(Debug)]
pub(super) struct BodyDraft {
    value: Vec<u8>,
    mark: BodyMark,
}

impl BodyDraft {
    /// Copies a response into a new draft. Returns `None` if it is too long to encode.
    pub(super) fn new(tag: [u8; 16], owner: Owner, response: &[u8]) -> Option<Self> {
        let length = u32::try_from(response.len()).ok()?;
        let mut value = Vec::with_capacity(response.len().saturating_add(MARK_BYTES));
        value.extend_from_slice(response);

        Some(Self {
            mark: BodyMark {
                tag,
                owner,
                generation: 0,
                length,
                checksum: checksum(response),
            },
            value,
        })
    }

    /// Bytes of the value.
    pub(super) fn size(&self) -> u32 {
        self.mark.length.saturating_add(MARK_BYTES as u32)
    }

    /// Writes the mark for this generation after the response, in place of any earlier one. Returns
    /// the slot's value and the mark.
    pub(super) fn stamp(&mut self, generation: u64) -> (&[u8], BodyMark) {
        let mark = BodyMark {
            generation,
            ..self.mark
        };

        self.value.truncate(mark.length as usize);
        self.value.extend_from_slice(&MAGIC);
        self.value.extend_from_slice(&mark.length.to_le_bytes());
        self.value.extend_from_slice(&mark.generation.to_le_bytes());
        self.value.extend_from_slice(&mark.checksum.to_le_bytes());
        self.value.extend_from_slice(&mark.tag);
        self.value.extend_from_slice(mark.owner.bytes());

        (&self.value, mark)
    }
}

/// Extracts the response if its mark and checksum match `expected`.
pub(super) fn take_response(mut value: Vec<u8>, expected: &BodyMark) -> Option<Vec<u8>> {
    if BodyMark::read(&value) != Some(*expected) {
        return None;
    }

    value.truncate(expected.length as usize);
    (checksum(&value) == expected.checksum).then_some(value)
}

/// Computes a fast 64-bit hash. It guards against torn or foreign bytes, not against forged ones:
/// everything that can write to the host's map is trusted.
pub(super) fn checksum(bytes: &[u8]) -> u64 {
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;

    let (words, rest) = bytes.as_chunks::<8>();
    let mut last = [0; 8];
    for (padded, byte) in last.iter_mut().zip(rest) {
        *padded = *byte;
    }

    let mut sum = ODD ^ bytes.len() as u64;
    for word in words.iter().chain([&last]) {
        sum = (sum ^ u64::from_le_bytes(*word)).wrapping_mul(ODD);
        sum ^= sum >> 29;
    }
    sum
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn value(response: &[u8], generation: u64) -> (Vec<u8>, BodyMark) {
        let mut draft = BodyDraft::new([1; 16], Owner::from_bytes([2; 16]), response).unwrap();
        draft.stamp(generation + 1);
        let (value, mark) = draft.stamp(generation);
        (value.to_vec(), mark)
    }

    proptest! {
        #[test]
        fn a_marked_response_round_trips(response in proptest::collection::vec(any::<u8>(), 0..200)) {
            let (value, mark) = value(&response, 7);
            prop_assert_eq!(value.len(), response.len() + MARK_BYTES);
            prop_assert_eq!(take_response(value, &mark), Some(response));
        }

        #[test]
        fn any_bytes_are_read_or_refused(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = BodyMark::read(&bytes);
        }

        #[test]
        fn a_changed_byte_is_never_replayed(
            response in proptest::collection::vec(any::<u8>(), 1..100),
            at in any::<proptest::sample::Index>(),
            flip in 1u8..,
        ) {
            let (mut value, mark) = value(&response, 7);
            let at = at.index(value.len());
            value[at] ^= flip;
            prop_assert_eq!(take_response(value, &mark), None);
        }
    }

    #[test]
    #[rustfmt::skip]
    fn bytes_of_another_record_are_never_taken() {
        let (value, mark) = value(b"one", 7);
        for other in [
            BodyMark { tag: [9; 16], ..mark },
            BodyMark { owner: Owner::from_bytes([9; 16]), ..mark },
            BodyMark { generation: 8, ..mark },
            BodyMark { length: 2, ..mark },
            BodyMark { checksum: 0, ..mark },
        ] {
            assert_eq!(take_response(value.clone(), &other), None);
        }
        assert_eq!(take_response(value[1..].to_vec(), &mark), None);
        assert_eq!(take_response(Vec::new(), &mark), None);
    }

    #[test]
    fn checksums_tell_lengths_and_orders_apart() {
        let sums: std::collections::BTreeSet<u64> = [
            &b""[..],
            b"\0",
            b"\0\0",
            &[0; 8],
            &[0; 9],
            &[0; 16],
            b"ab",
            b"ba",
            b"12345678abcdefgh",
            b"abcdefgh12345678",
        ]
        .into_iter()
        .map(checksum)
        .collect();
        assert_eq!(sums.len(), 10);
    }
}

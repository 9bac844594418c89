//! A bucket's value: a header and its entries, changed in place.
//!
//! ```text
//! "IDM" | format u8 | entry size u16 | count u16 | version u64 | granted u32
//!   | count entries, see the entry module
//! ```
//! Numbers are little-endian. The version counts the bucket's writes: it is the generation of a
//! body that the write publishes, and it orders the ledger updates. `granted` is how much its slots
//! may hold together.

use std::collections::BTreeMap;

pub(super) use super::entry::ENTRY_BYTES;
use super::entry::{self, BucketEntry, Fields};
use super::ledger::Account;
use crate::clock::Timestamp;
use crate::request::caller::Caller;
use crate::store::StoreError;

/// The format this build writes.
pub(super) const FORMAT_VERSION: u8 = 2;
/// Bytes of the header.
pub(super) const HEADER_BYTES: usize = 20;

const MAGIC: [u8; 3] = *b"IDM";

/// A mutable copy of a bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Bucket {
    /// The whole value; the header is written by `encode_next_version`.
    bytes: Vec<u8>,
    version: u64,
    /// The byte budget of its slots.
    pub(super) granted: u32,
}

impl Bucket {
    /// A bucket that was never written.
    pub(super) fn unwritten(granted: u32) -> Self {
        Self {
            bytes: vec![0; HEADER_BYTES],
            version: 0,
            granted,
        }
    }

    /// Parses a bucket in any supported format into the current one.
    pub(super) fn read(bytes: Vec<u8>, ways: u8) -> Result<Self, StoreError> {
        match bytes.strip_prefix(&MAGIC).and_then(<[u8]>::first) {
            Some(&FORMAT_VERSION) => Self::read_v2(bytes, ways).ok_or(StoreError::Unreadable),
            Some(_) | None => Err(StoreError::Unreadable),
        }
    }

    /// Parses format 2, and checks that the header matches the entries and that each of them is
    /// valid.
    fn read_v2(bytes: Vec<u8>, ways: u8) -> Option<Self> {
        let (header, entries) = bytes.split_first_chunk::<HEADER_BYTES>()?;
        let (_magic_and_format, header) = header.split_first_chunk::<4>()?;
        let (entry_size, header) = header.split_first_chunk()?;
        let (count, header) = header.split_first_chunk()?;
        let (version, header) = header.split_first_chunk()?;
        let granted = header.first_chunk()?;

        let entry_size = usize::from(u16::from_le_bytes(*entry_size));
        let count = usize::from(u16::from_le_bytes(*count));
        let version = u64::from_le_bytes(*version);
        let granted = u32::from_le_bytes(*granted);

        let (entries, rest) = entries.as_chunks::<ENTRY_BYTES>();
        if entry_size != ENTRY_BYTES
            || !rest.is_empty()
            || entries.len() != count
            || count > usize::from(ways)
        {
            return None;
        }

        // Each entry must have a slot of its own.
        let mut taken_slots: u64 = 0;
        for entry in entries {
            let slot = BucketEntry::decode(entry)?.slot;
            let bit = 1u64.checked_shl(u32::from(slot))?;
            if slot >= ways || taken_slots & bit != 0 {
                return None;
            }
            taken_slots |= bit;
        }

        Some(Self {
            bytes,
            version,
            granted,
        })
    }

    /// The version that the next write makes.
    pub(super) const fn next_version(&self) -> u64 {
        self.version.wrapping_add(1)
    }

    pub(super) fn len(&self) -> usize {
        self.raw_entries().len()
    }

    /// Returns the entry at index `at`, if any.
    pub(super) fn get(&self, at: usize) -> Option<BucketEntry> {
        self.raw_entries().get(at).and_then(BucketEntry::decode)
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = (usize, BucketEntry)> {
        self.raw_entries()
            .iter()
            .enumerate()
            .filter_map(|(at, bytes)| Some((at, BucketEntry::decode(bytes)?)))
    }

    pub(super) fn find(&self, tag: &[u8; 16]) -> Option<(usize, BucketEntry)> {
        let at = self
            .raw_entries()
            .iter()
            .position(|bytes| entry::tag_of(bytes) == *tag)?;
        Some((at, self.get(at)?))
    }

    /// The first expired entry at or after index `from`.
    pub(super) fn next_expired(&self, from: usize, now: Timestamp) -> Option<(usize, BucketEntry)> {
        let rest = self.raw_entries().get(from..)?;
        let offset = rest
            .iter()
            .position(|bytes| entry::is_expired(bytes, now))?;

        let at = from + offset;
        Some((at, self.get(at)?))
    }

    /// Frees the bytes that records in flight have reserved for their responses, and appends the
    /// slots of those records to `slots`.
    pub(super) fn cancel_reservations(&mut self, slots: &mut Vec<u8>) {
        for at in 0..self.len() {
            if let Some(mut entry) = self.get(at).filter(|entry| entry.reserved_bytes > 0) {
                slots.push(entry.slot);
                entry.reserved_bytes = 0;
                self.put(at, &entry);
            }
        }
    }

    /// Counts a caller's entries.
    pub(super) fn held_by(&self, caller: Caller) -> u64 {
        self.raw_entries()
            .iter()
            .filter(|bytes| entry::caller_of(bytes) == caller)
            .count() as u64
    }

    /// Returns the slot bytes used or reserved, including marks.
    pub(super) fn held_bytes(&self) -> u64 {
        self.raw_entries().iter().map(entry::held_bytes).sum()
    }

    /// Builds the ledger account for the bucket's next version: its grant, and the caller that
    /// holds the most bytes in it.
    pub(super) fn account(&self) -> Account {
        let held = self
            .raw_entries()
            .iter()
            .map(|bytes| (entry::caller_of(bytes), entry::held_bytes(bytes)));
        let (holder, held) = sum_by_caller(held)
            .into_iter()
            .max_by_key(|(_, held)| *held)
            .unwrap_or_default();

        Account {
            granted: self.granted,
            // The low half is enough to tell which of two versions is newer: they lie close
            // together.
            version: self.next_version() as u32,
            held: u32::try_from(held).unwrap_or(u32::MAX),
            holder: Caller::from_number(holder),
        }
    }

    /// Counts entries per caller.
    pub(super) fn count_by_caller(&self) -> BTreeMap<u64, u64> {
        sum_by_caller(
            self.raw_entries()
                .iter()
                .map(|bytes| (entry::caller_of(bytes), 1)),
        )
    }

    /// Finds an unused slot. The search begins at `start` modulo `ways`, and wraps around.
    pub(super) fn free_slot(&self, ways: u8, start: u8) -> Option<u8> {
        let taken_slots = self
            .raw_entries()
            .iter()
            .filter_map(|bytes| 1u64.checked_shl(u32::from(entry::slot_of(bytes))))
            .fold(0, |bits, bit| bits | bit);

        let start = start.checked_rem(ways)?;
        (start..ways)
            .chain(0..start)
            .find(|slot| taken_slots & (1u64 << (slot & 63)) == 0)
    }

    /// Replaces the entry at `at`, or appends it.
    pub(super) fn put(&mut self, at: usize, entry: &BucketEntry) {
        let offset = HEADER_BYTES + at * ENTRY_BYTES;
        match self.bytes.get_mut(offset..offset + ENTRY_BYTES) {
            Some(stored) => stored.copy_from_slice(&entry.encode()),
            None => self.bytes.extend_from_slice(&entry.encode()),
        }
    }

    /// Takes an entry out; the last one moves to its place.
    pub(super) fn remove(&mut self, at: usize) {
        let last = self.len().saturating_sub(1);
        let last_offset = HEADER_BYTES + last * ENTRY_BYTES;
        if at < last {
            self.bytes.copy_within(
                last_offset..last_offset + ENTRY_BYTES,
                HEADER_BYTES + at * ENTRY_BYTES,
            );
        }
        if at <= last {
            self.bytes.truncate(last_offset);
        }
    }

    /// Writes the next version's header and returns the value.
    pub(super) fn encode_next_version(&mut self) -> &[u8] {
        let count = u16::try_from(self.len()).unwrap_or(u16::MAX);
        let version = self.next_version();

        if let Some(header) = self.bytes.first_chunk_mut::<HEADER_BYTES>() {
            let mut fields = Fields(header);
            fields.put(MAGIC);
            fields.put([FORMAT_VERSION]);
            fields.put((ENTRY_BYTES as u16).to_le_bytes());
            fields.put(count.to_le_bytes());
            fields.put(version.to_le_bytes());
            fields.put(self.granted.to_le_bytes());
        }

        &self.bytes
    }

    fn raw_entries(&self) -> &[[u8; ENTRY_BYTES]] {
        self.bytes
            .get(HEADER_BYTES..)
            .unwrap_or_default()
            .as_chunks::<ENTRY_BYTES>()
            .0
    }
}

fn sum_by_caller(parts: impl Iterator<Item = (Caller, u64)>) -> BTreeMap<u64, u64> {
    let mut sums = BTreeMap::new();
    for (caller, part) in parts {
        *sums.entry(caller.number()).or_default() += part;
    }
    sums
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::strategy::ValueTree as _;

    use super::super::entry::tests::any_entry;
    use super::*;

    const WAYS: u8 = 64;

    fn any_bucket() -> impl Strategy<Value = (Bucket, Vec<BucketEntry>)> {
        proptest::collection::vec(any_entry(), 0..=usize::from(WAYS)).prop_map(|mut entries| {
            let mut bucket = Bucket::unwritten(7);
            for (at, entry) in entries.iter_mut().enumerate() {
                entry.slot = u8::try_from(at).unwrap();
                bucket.put(at, entry);
            }
            (bucket, entries)
        })
    }

    proptest! {
        #[test]
        fn an_encoded_bucket_round_trips((mut bucket, entries) in any_bucket()) {
            let read = Bucket::read(bucket.encode_next_version().to_vec(), WAYS).unwrap();
            prop_assert_eq!((read.next_version(), read.granted), (2, 7));
            prop_assert_eq!(read.entries().map(|(_, entry)| entry).collect::<Vec<_>>(), entries);
        }

        #[test]
        fn any_bytes_are_unreadable(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
            prop_assert_eq!(Bucket::read(bytes, WAYS), Err(StoreError::Unreadable));
        }

        #[test]
        fn a_damaged_header_or_length_is_unreadable((mut bucket, _) in any_bucket(), at in 0usize..8, flip in 1u8..) {
            let bytes = bucket.encode_next_version().to_vec();
            let mut damaged = bytes.clone();
            damaged[at] ^= flip;
            prop_assert_eq!(Bucket::read(damaged, WAYS), Err(StoreError::Unreadable));
            prop_assert_eq!(Bucket::read(bytes[..bytes.len() - 1].to_vec(), WAYS), Err(StoreError::Unreadable));
        }

        #[test]
        fn a_damaged_entry_is_read_or_unreadable((mut bucket, entries) in any_bucket(), at in any::<usize>(), to: u8) {
            prop_assume!(!entries.is_empty());
            let mut bytes = bucket.encode_next_version().to_vec();
            let at = HEADER_BYTES + at % (bytes.len() - HEADER_BYTES);
            bytes[at] = to;
            if let Ok(read) = Bucket::read(bytes, WAYS) {
                prop_assert_eq!(read.entries().count(), entries.len());
            }
        }

        #[test]
        fn removing_keeps_the_others((mut bucket, mut entries) in any_bucket(), at in 0usize..70) {
            bucket.remove(at);
            if at < entries.len() {
                entries.swap_remove(at);
            }
            prop_assert_eq!(bucket.entries().map(|(_, entry)| entry).collect::<Vec<_>>(), entries);
        }
    }

    #[test]
    fn a_slot_is_free_until_an_entry_has_it() {
        let mut runner = proptest::test_runner::TestRunner::deterministic();
        let mut entry = any_entry().new_tree(&mut runner).unwrap().current();
        let mut bucket = Bucket::unwritten(7);
        let mut slots = Vec::new();
        while let Some(slot) = bucket.free_slot(5, 203) {
            entry.slot = slot;
            bucket.put(bucket.len(), &entry);
            slots.push(slot);
        }
        assert_eq!(slots, [3, 4, 0, 1, 2]);
    }

    #[test]
    fn two_entries_in_one_slot_are_unreadable() {
        let mut runner = proptest::test_runner::TestRunner::deterministic();
        let mut entry = any_entry().new_tree(&mut runner).unwrap().current();
        let mut bucket = Bucket::unwritten(7);
        entry.slot = 3;
        bucket.put(0, &entry);
        assert!(Bucket::read(bucket.encode_next_version().to_vec(), 4).is_ok());
        assert!(Bucket::read(bucket.encode_next_version().to_vec(), 3).is_err());
        bucket.put(1, &entry);
        assert!(Bucket::read(bucket.encode_next_version().to_vec(), 4).is_err());
    }
}

//! Maps keys to Redis Cluster slot ranges, which approximate shards.

const SLOTS: u16 = 16_384;

/// The number of equal ranges into which the hash slots are divided. A shard's slots are mostly
/// contiguous, so a range usually spans one or two shards.
pub const RANGES: usize = 64;

/// Returns the range of slots that a key is in. The key must have no `{…}` hash tag, which
/// `slot_of` ignores; no key prefix may have one.
#[must_use]
pub fn range_of(key: &[u8]) -> usize {
    range_of_slot(slot_of(key))
}

#[must_use]
pub const fn range_of_slot(slot: u16) -> usize {
    slot as usize * RANGES / SLOTS as usize
}

/// Which of `parts` streams carries the keys of a range.
#[must_use]
pub const fn part_of(range: usize, parts: usize) -> usize {
    range.saturating_mul(parts) / RANGES
}

#[must_use]
pub fn slot_of(key: &[u8]) -> u16 {
    key.iter().fold(0, |crc, byte| crc16(crc, *byte)) % SLOTS
}

/// CRC-16/XMODEM without a table: the polynomial has three terms.
const fn crc16(crc: u16, byte: u8) -> u16 {
    let high = (crc >> 8) as u8 ^ byte;
    let high = (high ^ high >> 4) as u16;
    crc << 8 ^ high << 12 ^ high << 5 ^ high
}

#[cfg(test)]
mod tests {
    use super::*;

    // The answers of CLUSTER KEYSLOT.
    #[test]
    fn slots_are_those_of_redis() {
        for (key, slot) in [("123456789", 12_739), ("foo", 12_182), ("", 0)] {
            assert_eq!(slot_of(key.as_bytes()), slot, "{key}");
        }
        assert_eq!((range_of(b"foo"), range_of(b"")), (12_182 / 256, 0));
    }
}

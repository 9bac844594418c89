//! Version 3 of the encoding of stored responses: an encoding of version 1 or 2, compressed.
//! Inflating never panics.
//!
//! ```text
//! version u8 = 3 | flags u8 = 0 | status u16 | inflated length u32 | one LZ4 block
//! ```
//! Numbers are little-endian. A tombstone is never compressed, and a response is compressed before
//! it is sealed.

use std::borrow::Cow;

use super::codec::{DecodeError, FORMAT_VERSION, TRAILERS_VERSION};

/// The format that [`compress`] writes.
pub const COMPRESSED_VERSION: u8 = 3;
/// The longest encoding that is compressed or inflated. It bounds the memory and the time that a
/// small record can take.
pub const MAX_INFLATED_BYTES: usize = 256 << 10;
/// A shorter encoding has too few repeats to be worth the time.
const MIN_INFLATED_BYTES: usize = 512;
const HEAD_BYTES: usize = 8;

/// Compresses an encoded response if that saves at least an eighth. Otherwise returns it unchanged.
#[must_use]
pub fn compress(encoded: Vec<u8>) -> Vec<u8> {
    try_compress(&encoded).unwrap_or(encoded)
}

/// Encodes a response in version 3. Returns `None` if it is too short, too long, a tombstone or
/// sealed, or if compression saves less than an eighth.
fn try_compress(encoded: &[u8]) -> Option<Vec<u8>> {
    if !(MIN_INFLATED_BYTES..=MAX_INFLATED_BYTES).contains(&encoded.len()) {
        return None;
    }

    let [s0, s1] = compressible_status(encoded)?.to_le_bytes();
    let [l0, l1, l2, l3] = u32::try_from(encoded.len()).ok()?.to_le_bytes();
    let head: [u8; HEAD_BYTES] = [COMPRESSED_VERSION, 0, s0, s1, l0, l1, l2, l3];
    let block = lz4_flex::block::compress(encoded);

    let saves_an_eighth = HEAD_BYTES + block.len() <= encoded.len() - encoded.len() / 8;
    saves_an_eighth.then(|| [head.as_slice(), &block].concat())
}

/// Returns what [`compress`] was given. An encoding of another version is returned unchanged.
///
/// # Errors
/// [`DecodeError::Malformed`] if the encoding is damaged, or longer than [`MAX_INFLATED_BYTES`]
/// when inflated.
pub fn inflate(encoded: Vec<u8>) -> Result<Vec<u8>, DecodeError> {
    if is_compressed(&encoded) {
        try_inflate(&encoded).ok_or(DecodeError::Malformed)
    } else {
        Ok(encoded)
    }
}

/// Like [`inflate`], for borrowed bytes.
///
/// # Errors
/// As [`inflate`].
pub fn inflated(encoded: &[u8]) -> Result<Cow<'_, [u8]>, DecodeError> {
    if is_compressed(encoded) {
        try_inflate(encoded)
            .map(Cow::Owned)
            .ok_or(DecodeError::Malformed)
    } else {
        Ok(Cow::Borrowed(encoded))
    }
}

/// Inflates an encoding of version 3. Returns `None` if it is too long, or if the result does not
/// have the length and the status that the head announces.
fn try_inflate(encoded: &[u8]) -> Option<Vec<u8>> {
    let Compressed {
        status,
        length,
        block,
    } = Compressed::parse(encoded)?;
    // The library adds up lengths unchecked, which a block of many MiB could overflow in 32 bits.
    if length > MAX_INFLATED_BYTES || block.len() > length {
        return None;
    }

    let mut bytes = vec![0; length];
    let written = lz4_flex::block::decompress_into(block, &mut bytes).ok()?;
    (written == length && compressible_status(&bytes) == Some(status)).then_some(bytes)
}

/// Whether the version is 3. Does not validate the encoding.
#[must_use]
pub fn is_compressed(encoded: &[u8]) -> bool {
    encoded.first() == Some(&COMPRESSED_VERSION)
}

/// The status of a compressed response, without inflating it.
pub(crate) fn compressed_status(encoded: &[u8]) -> Option<u16> {
    Compressed::parse(encoded).map(|compressed| compressed.status)
}

/// The most bytes that inflating this encoding writes; 0 unless it is compressed.
pub(crate) fn inflated_length(encoded: &[u8]) -> usize {
    Compressed::parse(encoded).map_or(0, |compressed| compressed.length.min(MAX_INFLATED_BYTES))
}

/// The parts of a compressed response.
struct Compressed<'a> {
    status: u16,
    /// The length when inflated.
    length: usize,
    block: &'a [u8],
}

impl<'a> Compressed<'a> {
    fn parse(encoded: &'a [u8]) -> Option<Self> {
        let (head, block) = encoded.split_first_chunk::<HEAD_BYTES>()?;
        let &[COMPRESSED_VERSION, 0, s0, s1, l0, l1, l2, l3] = head else {
            return None;
        };

        Some(Self {
            status: u16::from_le_bytes([s0, s1]),
            length: u32::from_le_bytes([l0, l1, l2, l3]) as usize,
            block,
        })
    }
}

/// The status of an encoding of version 1 or 2 that is neither a tombstone nor sealed.
fn compressible_status(encoded: &[u8]) -> Option<u16> {
    let &[FORMAT_VERSION | TRAILERS_VERSION, 0, s0, s1, ..] = encoded else {
        return None;
    };
    Some(u16::from_le_bytes([s0, s1]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::codec::{EMPTY, ResponseEncoder, encode_sealed};

    fn response(body: &[u8]) -> Vec<u8> {
        let mut encoder = ResponseEncoder::begin(201, [], None).unwrap();
        encoder.push(body);
        encoder.finish()
    }

    #[test]
    fn the_compressed_format_is_frozen() {
        let head = b"\x03\0\xc9\0\x6a\x02\0\0";
        let block =
            b"\xff\x04\x01\0\xc9\0\0\0\0\0\0\0\x58\x02\0\0\0\0\0\0a\x01\0\xff\xff\x40\x60aaaaaa";
        let whole = response(&[b'a'; 600]);
        assert_eq!(inflate([&head[..], block].concat()).as_ref(), Ok(&whole));
        // Which repeats the block uses is the library's choice.
        assert!(compress(whole).starts_with(head));
    }

    #[test]
    fn only_a_whole_response_of_a_middle_size_that_shrinks_is_compressed() {
        for (length, expected) in [
            (511, false),
            (512, true),
            (256 << 10, true),
            ((256 << 10) + 1, false),
        ] {
            let whole = response(&vec![b'a'; length - EMPTY]);
            let stored = compress(whole.clone());
            assert_eq!(is_compressed(&stored), expected, "{length}");
            // Sealing takes anything shorter for a bare status.
            assert!(
                stored.len() > EMPTY && inflate(stored) == Ok(whole),
                "{length}"
            );
        }

        // Noise doesn't shrink, and a tombstone or a sealed response is left alone even if it
        // would.
        let mut random = fastrand::Rng::with_seed(1);
        let noise: Vec<u8> = std::iter::repeat_with(|| random.u8(..))
            .take(2000)
            .collect();
        let repeats = &[b'a'; 2000][..];
        let tombstone = ResponseEncoder::tombstone(201, [(&b"location"[..], repeats)]).unwrap();
        for encoded in [
            response(&noise),
            tombstone,
            encode_sealed(201, b"id", repeats).unwrap(),
        ] {
            assert_eq!(compress(encoded.clone()), encoded);
        }
    }

    #[test]
    fn an_intact_block_is_not_inflated_beyond_the_limit() {
        for (length, is_inflated) in [(MAX_INFLATED_BYTES, true), (MAX_INFLATED_BYTES + 1, false)] {
            let block = lz4_flex::block::compress(&response(&vec![b'a'; length - EMPTY]));
            let stored = [
                &b"\x03\0\xc9\0"[..],
                &u32::try_from(length).unwrap().to_le_bytes(),
                &block,
            ]
            .concat();
            assert_eq!(inflate(stored).is_ok(), is_inflated);
        }
    }
}

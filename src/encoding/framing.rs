//! Length-prefixes hash inputs, so that different sequences never hash the same bytes, and reads
//! binary formats.

use sha2::{Digest, Sha256};

/// Hashes the length of `piece`, and then its bytes.
pub(crate) fn update_framed(hasher: &mut Sha256, piece: &[u8]) {
    hasher.update(frame_length(piece.len()));
    hasher.update(piece);
}

/// The length prefix of a piece, or a count: `u64` little endian on every target.
pub(crate) fn frame_length(length: usize) -> [u8; 8] {
    (length as u64).to_le_bytes()
}

/// The unread rest of a binary format. A read returns `None` if too few bytes are left.
pub(crate) struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    pub fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    /// Takes what [`frame_length`] has made.
    pub fn length(&mut self) -> Option<usize> {
        usize::try_from(u64::from_le_bytes(*self.array()?)).ok()
    }

    /// Takes a piece that follows its length.
    pub fn framed(&mut self) -> Option<&'a [u8]> {
        let length = self.length()?;
        self.take(length)
    }

    /// Takes the next `N` bytes.
    pub fn array<const N: usize>(&mut self) -> Option<&'a [u8; N]> {
        self.take(N)?.first_chunk()
    }
}

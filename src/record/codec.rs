//! The versioned encoding of stored responses. The decoder never panics.
//!
//! ```text
//! version u8 = 1 | flags u8 | status u16 | header count u16 | origin length u32 | body length u64
//! origin bytes | per header: name length u16, value length u32, name, value | body
//! only version 2: trailer count u16 | per trailer: as a header
//! ```
//! Numbers are little-endian. The body follows the head, so that a capture appends to the encoding
//! as chunks arrive and never copies them again. `flags` bit 0: the body was not kept (a
//! tombstone). Bit 1: the response is sealed. Then the body is another encoding that is unreadable
//! without the key, and the nonce and key id replace the origin.
//!
//! Version 2 is for responses with trailers and for gRPC responses, which a reader of version 1
//! would replay wrongly. It has no flags: a tombstone is of version 1, and so is a seal, whatever
//! it contains.
//!
//! Version 3 is either of them, [compressed](super::compression), and is inflated before it is
//! decoded.
//!
//! A tombstone is what is stored of a response whose body is not kept: its status and a few
//! headers. A sealed response is an encrypted one.

use std::ops::Range;

use crate::encoding::framing::Reader;

/// The format that [`ResponseEncoder::finish`] writes.
pub const FORMAT_VERSION: u8 = 1;
/// The format that [`ResponseEncoder::finish_with_trailers`] writes.
pub const TRAILERS_VERSION: u8 = 2;

const TOMBSTONE: u8 = 1;
const SEALED: u8 = 2;
const FIXED_HEAD_BYTES: usize = 18;
/// The length of a response that has nothing but a status.
pub const EMPTY: usize = FIXED_HEAD_BYTES;
const BODY_LENGTH_AT: usize = 10;
/// The two lengths in front of a header or trailer.
const FIELD_PREFIX_BYTES: usize = 6;

/// Why a stored response can't be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// A format this build does not know.
    #[error("kept response of unknown format {0}")]
    Version(u8),
    /// Too short, too long, or lengths that don't add up.
    #[error("kept response is malformed")]
    Malformed,
}

/// Encodes a response incrementally: first the head, then body chunks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResponseEncoder {
    bytes: Vec<u8>,
    /// The length of all that precedes the body in `bytes`.
    head: usize,
}

impl ResponseEncoder {
    /// Encodes the head. `origin` is the request's `Origin` where CORS headers are kept for it.
    ///
    /// Returns `None` beyond the format's limits: 65,535 headers, 64 KiB per name, 4 GiB per value.
    #[must_use]
    pub fn begin<'a>(
        status: u16,
        headers: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
        origin: Option<&[u8]>,
    ) -> Option<Self> {
        let mut bytes = Vec::with_capacity(512);
        bytes.extend_from_slice(&[FORMAT_VERSION, 0]);
        bytes.extend_from_slice(&status.to_le_bytes());
        bytes.extend_from_slice(&[0; 2]);

        let origin = origin.unwrap_or_default();
        bytes.extend_from_slice(&u32::try_from(origin.len()).ok()?.to_le_bytes());
        bytes.extend_from_slice(&[0; 8]);
        bytes.extend_from_slice(origin);

        let count = write_fields(&mut bytes, headers)?;
        bytes.get_mut(4..6)?.copy_from_slice(&count.to_le_bytes());

        let head = bytes.len();
        Some(Self { bytes, head })
    }

    /// Encodes a response without its body.
    #[must_use]
    pub fn tombstone<'a>(
        status: u16,
        headers: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Option<Vec<u8>> {
        let mut bytes = Self::begin(status, headers, None)?.finish();
        *bytes.get_mut(1)? |= TOMBSTONE;
        Some(bytes)
    }

    /// Encodes a tombstone with the headers that `keeps` accepts. The head decodes as a response
    /// without a body, because only `finish` writes the body's length.
    #[must_use]
    pub fn to_tombstone(&self, keeps: impl Fn(&[u8]) -> bool) -> Vec<u8> {
        let head = self.bytes.get(..self.head).unwrap_or_default();
        let Ok(response) = StoredResponse::decode(head) else {
            return Vec::new();
        };

        let lines = response
            .headers
            .iter()
            .copied()
            .filter(|(name, _)| keeps(name));
        Self::tombstone(response.status, lines).unwrap_or_default()
    }

    pub fn push(&mut self, chunk: &[u8]) {
        self.bytes.extend_from_slice(chunk);
    }

    /// Allocates space for exactly `bytes` more, unless it has that much.
    pub fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve_exact(bytes);
    }

    /// Bytes that can be pushed without an allocation.
    #[must_use]
    pub const fn spare_bytes(&self) -> usize {
        self.bytes.capacity() - self.bytes.len()
    }

    /// Body bytes so far.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        self.bytes.get(self.head..).unwrap_or_default()
    }

    /// The size of the allocation, with the head and the spare capacity.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// Writes the body's length into the head, and returns the encoding in version 1.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        let length = (self.body().len() as u64).to_le_bytes();
        if let Some(field) = self.bytes.get_mut(BODY_LENGTH_AT..FIXED_HEAD_BYTES) {
            field.copy_from_slice(&length);
        }
        self.bytes
    }

    /// Like [`Self::finish`], in version 2, even if there are no `trailers`.
    ///
    /// Returns `None` beyond the format's limits, which are those of the headers.
    #[must_use]
    pub fn finish_with_trailers<'a>(
        self,
        trailers: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Option<Vec<u8>> {
        let mut fields = Vec::new();
        let count = write_fields(&mut fields, trailers)?.to_le_bytes();

        let mut bytes = self.finish();
        *bytes.first_mut()? = TRAILERS_VERSION;
        bytes.reserve_exact(count.len() + fields.len());
        bytes.extend_from_slice(&count);
        bytes.extend_from_slice(&fields);
        Some(bytes)
    }
}

/// Appends headers or trailers, and returns their number.
fn write_fields<'a>(
    bytes: &mut Vec<u8>,
    fields: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
) -> Option<u16> {
    let mut count: u16 = 0;
    for (name, value) in fields {
        count = count.checked_add(1)?;
        bytes.extend_from_slice(&u16::try_from(name.len()).ok()?.to_le_bytes());
        bytes.extend_from_slice(&u32::try_from(value.len()).ok()?.to_le_bytes());
        bytes.extend_from_slice(name);
        bytes.extend_from_slice(value);
    }
    Some(count)
}

/// Reads `count` headers or trailers. Returns `None` if the bytes end too early.
fn read_fields<'a>(rest: &mut Reader<'a>, count: u16) -> Option<Vec<(&'a [u8], &'a [u8])>> {
    // The count is untrusted.
    let mut fields = Vec::with_capacity(usize::from(count).min(rest.0.len() / FIELD_PREFIX_BYTES));
    for _ in 0..count {
        let name_length = u16::from_le_bytes(*rest.array()?);
        let value_length = u32::from_le_bytes(*rest.array()?);
        let name = rest.take(usize::from(name_length))?;
        let value = rest.take(value_length as usize)?;
        fields.push((name, value));
    }
    Some(fields)
}

/// Encodes a response that the caller has already encrypted: `ciphertext` is its body, and `seal`
/// (the nonce and the key id) takes the place of the origin.
#[must_use]
pub fn encode_sealed(status: u16, seal: &[u8], ciphertext: &[u8]) -> Option<Vec<u8>> {
    encode_sealed_in_place(status, seal, ciphertext.to_vec())
}

/// Like `encode_sealed`, but reuses the allocation of `ciphertext`.
pub(crate) fn encode_sealed_in_place(
    status: u16,
    seal: &[u8],
    mut ciphertext: Vec<u8>,
) -> Option<Vec<u8>> {
    let ResponseEncoder { bytes, head } = ResponseEncoder::begin(status, [], Some(seal))?;
    ciphertext.reserve_exact(head);
    ciphertext.splice(..0, bytes);

    let mut bytes = ResponseEncoder {
        bytes: ciphertext,
        head,
    }
    .finish();
    *bytes.get_mut(1)? |= SEALED;
    Some(bytes)
}

/// A kept response, read in place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredResponse<'a> {
    pub status: u16,
    /// Headers in order, with repeats.
    pub headers: Vec<(&'a [u8], &'a [u8])>,
    /// The `Origin` that the stored CORS headers apply to.
    pub origin: Option<&'a [u8]>,
    /// The body, or `None` for a tombstone.
    pub body: Option<&'a [u8]>,
    /// Trailers in order, with repeats.
    pub trailers: Vec<(&'a [u8], &'a [u8])>,
    /// The value passed to [`encode_sealed`]. If set, the body is ciphertext.
    pub seal: Option<&'a [u8]>,
}

/// Whether the tombstone flag is set. Does not validate the encoding.
#[must_use]
pub fn is_tombstone(encoded: &[u8]) -> bool {
    encoded.get(1).is_some_and(|flags| flags & TOMBSTONE != 0)
}

/// How many of an encoding's first bytes [`status_of`] needs.
#[doc(hidden)]
pub const STATUS_END: usize = 4;

/// Returns the status, which every version has at the same place, or 0 if the bytes end before it.
/// Does not validate the encoding.
#[doc(hidden)]
#[must_use]
pub fn status_of(encoded: &[u8]) -> u16 {
    match encoded.first_chunk::<STATUS_END>() {
        Some([_, _, low, high]) => u16::from_le_bytes([*low, *high]),
        None => 0,
    }
}

/// Whether the sealed flag is set. Does not validate the encoding.
#[must_use]
pub fn is_sealed(encoded: &[u8]) -> bool {
    encoded.get(1).is_some_and(|flags| flags & SEALED != 0)
}

/// Returns the status, and the bytes that hold the origin or the seal, of an encoding of a known
/// version. Does not validate it.
pub(crate) fn status_and_origin(encoded: &[u8]) -> Option<(u16, &[u8])> {
    let (head, rest) = encoded.split_first_chunk::<FIXED_HEAD_BYTES>()?;
    let &[version, _, s0, s1, _, _, o0, o1, o2, o3, ..] = head;
    if !matches!(version, FORMAT_VERSION | TRAILERS_VERSION) {
        return None;
    }

    let status = u16::from_le_bytes([s0, s1]);
    let origin_length = u32::from_le_bytes([o0, o1, o2, o3]) as usize;
    Some((status, rest.get(..origin_length).unwrap_or(rest)))
}

impl<'a> StoredResponse<'a> {
    /// Reads an encoding.
    ///
    /// # Errors
    /// [`DecodeError`] for anything that [`ResponseEncoder`] did not write.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        match bytes {
            [FORMAT_VERSION, rest @ ..] => {
                Self::read(Reader(rest), false).ok_or(DecodeError::Malformed)
            }
            [TRAILERS_VERSION, rest @ ..] => {
                Self::read(Reader(rest), true).ok_or(DecodeError::Malformed)
            }
            [version, ..] => Err(DecodeError::Version(*version)),
            [] => Err(DecodeError::Malformed),
        }
    }

    /// Where the body is in `encoded`, the bytes that this was decoded from.
    pub(crate) fn body_range(&self, encoded: &[u8]) -> Range<usize> {
        let body = self.body.unwrap_or_default();
        let start = body.as_ptr().addr().saturating_sub(encoded.as_ptr().addr());
        start..start.saturating_add(body.len())
    }

    /// Decodes all that follows the version byte. Returns `None` if the lengths or the flags are
    /// inconsistent.
    fn read(mut rest: Reader<'a>, has_trailers: bool) -> Option<Self> {
        let [flags] = *rest.array::<1>()?;
        if flags & !(TOMBSTONE | SEALED) != 0 || (has_trailers && flags != 0) {
            return None;
        }

        let status = u16::from_le_bytes(*rest.array()?);
        let header_count = u16::from_le_bytes(*rest.array()?);
        let origin_length = u32::from_le_bytes(*rest.array()?);
        let body_length = u64::from_le_bytes(*rest.array()?);

        let origin = rest.take(origin_length as usize)?;
        let headers = read_fields(&mut rest, header_count)?;
        let body = rest.take(usize::try_from(body_length).ok()?)?;

        let trailer_count = if has_trailers {
            u16::from_le_bytes(*rest.array()?)
        } else {
            0
        };
        let trailers = read_fields(&mut rest, trailer_count)?;
        if !rest.0.is_empty() {
            return None;
        }

        let tombstone = flags & TOMBSTONE != 0;
        let sealed = flags & SEALED != 0;
        if tombstone && (body_length != 0 || origin_length != 0 || sealed) {
            return None;
        }
        if sealed && header_count != 0 {
            return None;
        }

        Some(Self {
            status,
            headers,
            origin: (!origin.is_empty() && !sealed).then_some(origin),
            body: (!tombstone).then_some(body),
            trailers,
            seal: sealed.then_some(origin),
        })
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_tombstone_keeps_status_and_chosen_headers_only() {
        let bytes = ResponseEncoder::tombstone(201, [(&b"location"[..], &b"/pay/1"[..])]).unwrap();
        let decoded = StoredResponse::decode(&bytes).unwrap();
        assert_eq!((decoded.status, decoded.body), (201, None));
        assert_eq!(decoded.headers, vec![(&b"location"[..], &b"/pay/1"[..])]);
    }

    #[test]
    fn the_format_with_trailers_is_frozen() {
        let mut encoder = ResponseEncoder::begin(200, [(&b"h"[..], &b"1"[..])], None).unwrap();
        encoder.push(b"paid");
        let bytes = encoder
            .finish_with_trailers([(&b"t"[..], &b"22"[..])])
            .unwrap();
        let fixed = b"\x02\0\xc8\0\x01\0\0\0\0\0\x04\0\0\0\0\0\0\0";
        assert_eq!(
            bytes,
            [
                fixed,
                &b"\x01\0\x01\0\0\0h1paid\x01\0\x01\0\x02\0\0\0t22"[..]
            ]
            .concat()
        );
        assert_eq!(
            &bytes[StoredResponse::decode(&bytes).unwrap().body_range(&bytes)],
            b"paid"
        );
    }

    #[test]
    fn decoding_an_unknown_version_reports_its_number() {
        let mut bytes = ResponseEncoder::begin(200, [], None).unwrap().finish();
        bytes[0] = 9;
        assert_eq!(StoredResponse::decode(&bytes), Err(DecodeError::Version(9)));
    }
}

//! A zero-copy parser for the host's header map, and a view of a request's head.
//!
//! Values are bytes: field values may hold obs-text (RFC 9110 section 5.5) and need not be UTF-8.
//! Repeated headers stay separate and in order.

use std::fmt;

use crate::encoding::digits::parse_decimal;
use crate::http::authority::Authority;

/// Bytes of one entry of the size table: name length and value length, `u32` each.
const SIZE_ENTRY_BYTES: usize = 8;

/// A header map as the host serializes it: `u32` count, then the count's pairs of `u32` sizes, then
/// each name and value followed by a NUL; all integers little endian (proxy-wasm ABI 0.2.1,
/// "Serialization").
#[derive(Clone, PartialEq, Eq)]
pub struct HeaderBlock {
    bytes: Vec<u8>,
    len: usize,
    /// A Bloom filter of the names, because most lookups are for absent headers.
    names: u64,
}

/// The host's bytes are not a header map.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the header map's sizes do not add up")]
pub struct MalformedHeaders;

impl Default for HeaderBlock {
    fn default() -> Self {
        Self::from_pairs::<&str, &str>([])
    }
}

impl HeaderBlock {
    /// Parses a serialized header map. The host encodes an empty map as zero bytes.
    ///
    /// # Errors
    ///
    /// Refuses whatever [`serialize_pairs`] can't have written: a short table, sizes that don't add
    /// up to exactly the rest, a missing NUL.
    pub fn parse(bytes: Vec<u8>) -> Result<HeaderBlock, MalformedHeaders> {
        let mut pairs = Pairs::parse(&bytes).ok_or(MalformedHeaders)?;
        let len = pairs.sizes.len();

        let mut names = 0;
        for _ in 0..len {
            let (name, _) = pairs.next().ok_or(MalformedHeaders)?;
            names |= bloom_bit(name);
        }
        if !pairs.data.is_empty() {
            return Err(MalformedHeaders);
        }

        Ok(HeaderBlock { bytes, len, names })
    }

    /// Builds a map, preserving order.
    pub fn from_pairs<N, V>(pairs: impl IntoIterator<Item = (N, V)>) -> HeaderBlock
    where
        N: AsRef<[u8]>,
        V: AsRef<[u8]>,
    {
        let pairs: Vec<(N, V)> = pairs.into_iter().collect();
        let names = pairs
            .iter()
            .fold(0, |names, (name, _)| names | bloom_bit(name.as_ref()));
        HeaderBlock {
            bytes: serialize_pairs(&pairs),
            len: pairs.len(),
            names,
        }
    }

    /// Iterates over headers in order.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        Pairs::parse(&self.bytes).unwrap_or_default()
    }

    /// Returns all values of a header in order. Names are case-insensitive (RFC 9110 section 5.1).
    pub fn lines(&self, name: &str) -> impl Iterator<Item = &[u8]> {
        let mut pairs = Pairs::parse(&self.bytes).unwrap_or_default();
        std::iter::from_fn(move || pairs.next_value(name.as_bytes()))
    }

    /// Returns the header's first value.
    #[must_use]
    pub fn first(&self, name: &str) -> Option<&[u8]> {
        // A clear bit in the Bloom filter proves that the name is absent.
        if self.names & bloom_bit(name.as_bytes()) == 0 {
            None
        } else {
            self.lines(name).next()
        }
    }

    /// Returns the header's first value as a decimal number.
    #[must_use]
    pub fn number(&self, name: &str) -> Option<u64> {
        let (_, value) = trim_ows(self.first(name)?);
        parse_decimal(value)
    }

    /// Returns the names in `list` that are present.
    #[doc(hidden)]
    #[must_use]
    pub fn found(&self, list: &[&'static str]) -> Vec<&'static str> {
        list.iter()
            .copied()
            .filter(|name| self.first(name).is_some())
            .collect()
    }

    /// Returns the number of headers, including pseudo-headers.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the serialized map.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }
}

/// Headers carry keys, scopes and credentials: only their number is shown.
impl fmt::Debug for HeaderBlock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HeaderBlock({} lines)", self.len)
    }
}

/// Serializes headers for the host; [`HeaderBlock::parse`] is the inverse.
#[doc(hidden)]
#[must_use]
pub fn serialize_pairs<N: AsRef<[u8]>, V: AsRef<[u8]>>(pairs: &[(N, V)]) -> Vec<u8> {
    let data_len: usize = pairs
        .iter()
        .map(|(name, value)| name.as_ref().len() + value.as_ref().len() + 2)
        .sum();
    let mut bytes = Vec::with_capacity(4 + SIZE_ENTRY_BYTES * pairs.len() + data_len);

    bytes.extend_from_slice(&encode_size(pairs.len()));

    for (name, value) in pairs {
        bytes.extend_from_slice(&encode_size(name.as_ref().len()));
        bytes.extend_from_slice(&encode_size(value.as_ref().len()));
    }

    for (name, value) in pairs {
        for text in [name.as_ref(), value.as_ref()] {
            bytes.extend_from_slice(text);
            bytes.push(0);
        }
    }
    bytes
}

/// Trims optional whitespace (RFC 9110 section 5.5). Returns the number of leading bytes that it
/// removed, and the trimmed value.
///
/// Envoy's HTTP/1 codec already trims it, but other codecs may not.
#[doc(hidden)]
#[must_use]
pub fn trim_ows(value: &[u8]) -> (usize, &[u8]) {
    let is_ows = |byte: &u8| matches!(byte, b' ' | b'\t');

    let begin = value.iter().take_while(|byte| is_ows(byte)).count();
    let rest = value.get(begin..).unwrap_or_default();
    let end = rest.len() - rest.iter().rev().take_while(|byte| is_ows(byte)).count();
    (begin, rest.get(..end).unwrap_or_default())
}

/// Access to a request's Envoy attributes.
pub trait Attributes {
    /// The Envoy attribute at this path as the host serializes it (strings raw, numbers 8 bytes
    /// little endian, booleans one byte); `None` if it is absent or empty.
    fn attribute(&self, path: &[&str]) -> Option<Vec<u8>>;
}

/// A request's head: all that is known before its body, namely its headers and Envoy's attributes.
#[derive(Clone, Copy)]
pub struct RequestHead<'a> {
    /// All headers, pseudo-headers first.
    pub headers: &'a HeaderBlock,
    pub attributes: &'a dyn Attributes,
}

impl<'a> RequestHead<'a> {
    /// `:method` (RFC 9113 section 8.3.1); empty if absent, as are the others.
    #[must_use]
    pub fn method(&self) -> &'a [u8] {
        self.headers.first(":method").unwrap_or_default()
    }

    /// `:authority`, which Envoy fills from `Host` on HTTP/1, with the default port of `:scheme`.
    #[must_use]
    pub fn authority(&self) -> Authority<'a> {
        let line = |name| self.headers.first(name).unwrap_or_default();
        Authority::parse(line(":authority"), line(":scheme"))
    }

    /// `:path`: the path and, from the first `?`, the query.
    #[must_use]
    pub fn path_and_query(&self) -> &'a [u8] {
        self.headers.first(":path").unwrap_or_default()
    }
}

impl fmt::Debug for RequestHead<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RequestHead({:?})", self.headers)
    }
}

/// Walks the size table and the data side by side, up to the first pair that doesn't fit.
#[derive(Default)]
struct Pairs<'a> {
    sizes: &'a [[[u8; 4]; 2]],
    data: &'a [u8],
}

impl<'a> Pairs<'a> {
    /// Splits a serialized map into its size table and its data. No bytes at all are an empty map.
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let Some((count, rest)) = bytes.split_first_chunk() else {
            return bytes.is_empty().then(Self::default);
        };

        let table_len = read_size(*count).checked_mul(SIZE_ENTRY_BYTES)?;
        let (sizes, data) = rest.split_at_checked(table_len)?;
        Some(Self {
            sizes: sizes.as_chunks().0.as_chunks().0,
            data,
        })
    }

    /// Advances past the next header with this name, and returns its value. It skips the checks of
    /// `next`, so `HeaderBlock::parse` must have accepted the bytes.
    fn next_value(&mut self, name: &[u8]) -> Option<&'a [u8]> {
        let Self {
            mut sizes,
            mut data,
        } = *self;

        loop {
            let [name_len, value_len] = sizes.split_off_first()?.map(read_size);
            // The name and the value each end with a NUL.
            let line = data.split_off(..name_len + value_len + 2)?;
            if name_len == name.len() && line.get(..name_len)?.eq_ignore_ascii_case(name) {
                *self = Self { sizes, data };
                return line.get(name_len + 1..line.len() - 1);
            }
        }
    }
}

impl<'a> Iterator for Pairs<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let [name_len, value_len] = self.sizes.split_off_first()?.map(read_size);
        let (name, [0, rest @ ..]) = self.data.split_at_checked(name_len)? else {
            return None;
        };
        let (value, [0, rest @ ..]) = rest.split_at_checked(value_len)? else {
            return None;
        };

        self.data = rest;
        Some((name, value))
    }
}

/// Returns a name's bit in the Bloom filter. Case doesn't change it.
fn bloom_bit(name: &[u8]) -> u64 {
    let last = name.last().map_or(0, |byte| usize::from(byte & 0x1f));
    1 << (name.len().wrapping_add(last * 2) % 64)
}

const fn read_size(size: [u8; 4]) -> usize {
    u32::from_le_bytes(size) as usize
}

/// Encodes a length as a little-endian `u32`. No map reaches the 4 GiB at which this would
/// saturate: the host refuses one over 1 MiB.
fn encode_size(len: usize) -> [u8; 4] {
    u32::try_from(len).unwrap_or(u32::MAX).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_has_the_layout_of_the_abi() {
        let block = HeaderBlock::from_pairs([("a", "xy"), ("bc", "")]);
        assert_eq!(
            block.as_bytes(),
            b"\x02\0\0\0\x01\0\0\0\x02\0\0\0\x02\0\0\0\0\0\0\0a\0xy\0bc\0\0"
        );
    }

    /// Every line is there, whatever the case of its name, and in order.
    #[test]
    fn repeated_lines_stay_apart_and_in_order() {
        let block = HeaderBlock::from_pairs([("k", "1"), ("other", "x"), ("K", "2"), ("k", "")]);
        assert_eq!(block.lines("k").collect::<Vec<_>>(), [&b"1"[..], b"2", b""]);
        assert_eq!(block.first("K"), Some(&b"1"[..]));
        assert_eq!(block.first("absent"), None);
        assert_eq!(block.len(), 4);
    }

    #[test]
    fn no_bytes_are_the_empty_map() {
        for bytes in [vec![], vec![0, 0, 0, 0]] {
            let block = HeaderBlock::parse(bytes).unwrap();
            assert!(block.is_empty());
            assert_eq!(block.iter().count(), 0);
        }
    }

    #[test]
    fn blocks_whose_sizes_do_not_add_up_are_refused() {
        let good = HeaderBlock::from_pairs([("a", "xy"), ("b", "z")])
            .as_bytes()
            .to_vec();

        for cut in 1..good.len() {
            assert_eq!(
                HeaderBlock::parse(good[..cut].to_vec()),
                Err(MalformedHeaders),
                "cut at {cut}"
            );
        }

        let mut longer = good.clone();
        longer.push(0);
        assert_eq!(HeaderBlock::parse(longer), Err(MalformedHeaders));

        let mut no_nul = good.clone();
        *no_nul.last_mut().unwrap() = b'!';
        assert_eq!(HeaderBlock::parse(no_nul), Err(MalformedHeaders));

        // The first four bytes are the number of pairs.
        for count in [3, 0x2000_0000, u32::MAX] {
            let mut more = good.clone();
            more[..4].copy_from_slice(&count.to_le_bytes());
            assert_eq!(
                HeaderBlock::parse(more),
                Err(MalformedHeaders),
                "{count} pairs"
            );
        }

        // The next four are the length of the first name.
        let mut huge = good;
        huge[4..8].copy_from_slice(&[0xff; 4]);
        assert_eq!(HeaderBlock::parse(huge), Err(MalformedHeaders));
    }

    #[test]
    fn optional_whitespace_around_a_value_is_no_part_of_it() {
        for (value, expected) in [
            (&b"a"[..], (0, &b"a"[..])),
            (b" \ta b\t ", (2, b"a b")),
            (b"", (0, b"")),
            (b" \t", (2, b"")),
            (b"\xa0a", (0, b"\xa0a")),
        ] {
            assert_eq!(trim_ows(value), expected);
        }
    }

    #[test]
    fn a_head_without_pseudo_headers_is_empty_not_absent() {
        let request = crate::request::policy::fixture::Request::new();
        let headers = HeaderBlock::from_pairs([(":method", "POST")]);
        let head = RequestHead {
            headers: &headers,
            ..request.head()
        };

        assert_eq!(
            (head.method(), head.authority().host, head.path_and_query()),
            (&b"POST"[..], &b""[..], &b""[..])
        );
    }

    #[test]
    fn debug_output_holds_no_header() {
        let block = HeaderBlock::from_pairs([("authorization", "secret")]);
        assert_eq!(format!("{block:?}"), "HeaderBlock(1 lines)");
    }
}

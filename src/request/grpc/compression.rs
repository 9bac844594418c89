//! Inflates a compressed gRPC message.

use miniz_oxide::inflate::TINFLStatus;
use miniz_oxide::inflate::core::inflate_flags::{
    TINFL_FLAG_PARSE_ZLIB_HEADER, TINFL_FLAG_STOP_ON_BLOCK_BOUNDARY,
    TINFL_FLAG_USING_NON_WRAPPING_OUTPUT_BUF,
};
use miniz_oxide::inflate::core::{DecompressorOxide, decompress};

use crate::encoding::framing::Reader;
use crate::http::headers::{HeaderBlock, trim_ows};
use crate::request::payload::CanonicalizeError;

/// The first size of the output buffer, in bytes.
const INITIAL_BUFFER_BYTES: usize = 4096;
/// How many deflate blocks any message may have. Each one builds its Huffman tables, even an empty
/// one of 10 bits, so every further block needs `BYTES_PER_BLOCK` of output.
const FREE_BLOCKS: usize = 16;
const BYTES_PER_BLOCK: usize = 1024;
/// Budgets count the bytes that a caller sends, so a message above `FREE_BYTES` may grow only by
/// `MAX_GROWTH` times.
const FREE_BYTES: usize = 64 << 10;
const MAX_GROWTH: usize = 100;
/// The checksum and the length that end a gzip member. The service checks them.
const GZIP_TRAILER_BYTES: usize = 8;

/// An algorithm that `grpc-encoding` names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Compression {
    Gzip,
    /// The zlib format (RFC 1950).
    Deflate,
}

impl Compression {
    /// Returns `None` unless the call names exactly one algorithm, and that is known.
    pub fn from_headers(headers: &HeaderBlock) -> Option<Self> {
        let mut lines = headers.lines("grpc-encoding");
        let (_, name) = trim_ows(lines.next()?);
        if lines.next().is_some() {
            return None;
        }

        match name {
            b"gzip" => Some(Self::Gzip),
            b"deflate" => Some(Self::Deflate),
            _ => None,
        }
    }

    /// Inflates a message to at most `limit` bytes, and gives up if that takes work out of
    /// proportion to its size. `written` is set to the size of the output, also on failure.
    pub fn inflate(
        self,
        compressed: &[u8],
        limit: u64,
        written: &mut usize,
    ) -> Result<Vec<u8>, CanonicalizeError> {
        let (format, mut rest, trailer_bytes) = match self {
            Self::Gzip => {
                let rest = after_gzip_header(compressed).ok_or(CanonicalizeError::Compression)?;
                (0, rest, GZIP_TRAILER_BYTES)
            }
            Self::Deflate => (TINFL_FLAG_PARSE_ZLIB_HEADER, compressed, 0),
        };
        let flags =
            format | TINFL_FLAG_USING_NON_WRAPPING_OUTPUT_BUF | TINFL_FLAG_STOP_ON_BLOCK_BOUNDARY;
        let (max_bytes, too_long) = output_limit(compressed.len(), limit);

        let mut state = Box::<DecompressorOxide>::default();
        let mut message = vec![0; INITIAL_BUFFER_BYTES];
        let mut blocks = 0;
        *written = 0;
        loop {
            let (status, consumed, added) =
                decompress(&mut state, rest, &mut message, *written, flags);
            rest = rest.get(consumed..).unwrap_or_default();
            *written += added;
            blocks += usize::from(status == TINFLStatus::BlockBoundary);

            if *written > max_bytes {
                return Err(too_long);
            }
            if blocks > FREE_BLOCKS + *written / BYTES_PER_BLOCK {
                return Err(CanonicalizeError::CostlyCompression);
            }

            // Only the trailer may follow. Services disagree on a second gzip member: some append
            // it to the message, and others ignore it.
            if status == TINFLStatus::Done && rest.len() == trailer_bytes {
                message.truncate(*written);
                return Ok(message);
            }

            if status == TINFLStatus::HasMoreOutput && *written == message.len() {
                message.resize(
                    written.saturating_mul(2).min(max_bytes.saturating_add(1)),
                    0,
                );
            } else if status != TINFLStatus::BlockBoundary {
                return Err(CanonicalizeError::Compression);
            }
        }
    }
}

/// Returns the size to which a message may inflate, and the error for a longer one.
fn output_limit(compressed: usize, limit: u64) -> (usize, CanonicalizeError) {
    let in_proportion = compressed.saturating_mul(MAX_GROWTH).max(FREE_BYTES);
    match usize::try_from(limit) {
        Ok(limit) if limit <= in_proportion => (limit, CanonicalizeError::InflatedTooLarge),
        Ok(_) | Err(_) => (in_proportion, CanonicalizeError::CostlyCompression),
    }
}

/// Skips the header of a gzip member (RFC 1952 section 2.3).
fn after_gzip_header(member: &[u8]) -> Option<&[u8]> {
    const HEADER_CRC: u8 = 2;
    const EXTRA: u8 = 4;
    const NAME: u8 = 8;
    const COMMENT: u8 = 16;

    let mut reader = Reader(member);
    let [0x1f, 0x8b, 8, flags @ ..32, ..] = *reader.array::<10>()? else {
        return None;
    };

    if flags & EXTRA != 0 {
        let length = u16::from_le_bytes(*reader.array()?);
        reader.take(length.into())?;
    }
    for text_flag in [NAME, COMMENT] {
        if flags & text_flag != 0 {
            let nul_at = reader.0.iter().position(|byte| *byte == 0)?;
            reader.take(nul_at + 1)?;
        }
    }
    if flags & HEADER_CRC != 0 {
        reader.take(2)?;
    }

    Some(reader.0)
}

//! What is kept of a response: all of it, encoded as it arrives and within its budget, or a
//! tombstone.
//!
//! A tombstone has only the status and the headers that lead to the result. `memory` is always a
//! reservation from the memory budget, which must cover the encoder's allocation.

use super::grpc_status::is_protected_grpc;
use super::replay::{
    FIRST_TIME, FIRST_TRACE, are_annotations, has_cors, is_kept_by_tombstones, kept_fields,
    tombstone_headers,
};
use super::reply::fit_a_reply;
use crate::config::Rule;
use crate::http::grpc::STATUS;
use crate::http::headers::HeaderBlock;
use crate::quota::budget::Reservation;
use crate::record::Provenance;
use crate::record::codec::ResponseEncoder;
use crate::request::variant::Variant;

/// A body of unknown length grows by at least its size divided by this, which keeps the copies
/// linear and the unused room small.
const GROWTH_DIVISOR: usize = 10;

#[derive(Debug)]
pub(super) enum Kept {
    /// The response is encoded as it arrives. `memory` is reserved for the encoder.
    Whole {
        encoder: ResponseEncoder,
        memory: Option<Reservation>,
        trailers: Option<HeaderBlock>,
    },
    /// The response could be kept, and only its length is followed.
    Measured { head_bytes: u64 },
    /// A tombstone's encoding.
    Tombstone(Vec<u8>),
    /// The response is not one to replay.
    Nothing,
}

/// What a capture does with a response that can be replayed.
pub(crate) enum Purpose<'a> {
    /// Encode the response, within `memory`. Without `memory`, the exchange has reserved it
    /// elsewhere.
    Keep {
        request_origin: Option<&'a [u8]>,
        provenance: &'a Provenance,
        /// The Unix time that replays report, if they do.
        logged_time: Option<u64>,
        memory: Option<Reservation>,
    },
    /// Only find out whether the response could be kept.
    Measure,
}

/// An encoded response or tombstone, and the reservation for its bytes.
#[derive(Debug, Default)]
pub(crate) struct Captured {
    pub encoded: Vec<u8>,
    pub memory: Option<Reservation>,
}

impl Kept {
    /// Encodes the head of a response, and reserves memory for its announced body. For
    /// `Purpose::Measure`, only checks the limits.
    ///
    /// Returns `None` if the response is too large or the memory is refused. With `awaits_status`,
    /// a `grpc-status` in the head is dropped, because the call's status comes in the trailers.
    pub fn begin(
        status: u16,
        headers: &HeaderBlock,
        announced: Option<u64>,
        awaits_status: bool,
        variant: &Variant,
        rule: &Rule,
        purpose: Purpose<'_>,
    ) -> Option<Self> {
        let mut lines = Vec::with_capacity(headers.len() + 1);
        lines.extend(
            kept_fields(headers, is_protected_grpc(rule, headers), rule)
                .filter(|(name, _)| !awaits_status || *name != STATUS.as_bytes()),
        );
        if announced.is_some_and(|length| length > rule.max_response_body_bytes)
            || !fit_a_reply(lines.iter().copied())
        {
            return None;
        }
        lines.push(variant.stored_line());

        let Purpose::Keep {
            request_origin,
            provenance,
            logged_time,
            mut memory,
        } = purpose
        else {
            let head = ResponseEncoder::begin(status, lines, None)?.finish();
            return Some(Self::Measured {
                head_bytes: head.len() as u64,
            });
        };

        let time = logged_time.map(|time| time.to_string());
        if let Some(time) = &time {
            let trace = provenance.trace.as_bytes();
            if !trace.is_empty() {
                lines.push((FIRST_TRACE, trace));
            }
            lines.push((FIRST_TIME, time.as_bytes()));
        }

        let origin = match request_origin {
            Some(origin) if has_cors(headers) => Some(origin),
            Some(_) | None => None,
        };
        let mut encoder = ResponseEncoder::begin(status, lines, origin)?;
        let body_bytes = usize::try_from(announced.unwrap_or(0)).ok()?;
        try_reserve(&mut encoder, &mut memory, body_bytes).then_some(Self::Whole {
            encoder,
            memory,
            trailers: None,
        })
    }

    /// Keeps only the status, the request's variant and, if they fit a reply, the headers that point
    /// to the result.
    pub fn tombstone(status: u16, headers: &HeaderBlock, variant: &Variant, rule: &Rule) -> Self {
        let fits = fit_a_reply(tombstone_headers(headers, rule));
        let lines = tombstone_headers(headers, rule)
            .filter(|_| fits)
            .chain([variant.stored_line()]);
        let encoded = ResponseEncoder::tombstone(status, lines);
        Self::Tombstone(encoded.unwrap_or_default())
    }

    /// The body so far, unless a part of it is lost.
    pub fn body(&self) -> Option<&[u8]> {
        if let Self::Whole { encoder, .. } = self {
            Some(encoder.body())
        } else {
            None
        }
    }

    /// Appends `chunk` to the body, or falls back to a tombstone if the memory for it is refused.
    pub fn push(&mut self, chunk: &[u8]) {
        let Self::Whole {
            encoder, memory, ..
        } = self
        else {
            return;
        };

        let min_growth = encoder.body().len() / GROWTH_DIVISOR;
        let has_room = encoder.spare_bytes() >= chunk.len()
            || try_reserve(encoder, memory, chunk.len().max(min_growth));
        if has_room {
            encoder.push(chunk);
        } else {
            self.reduce_to_tombstone();
        }
    }

    /// Keeps the trailers of a response whose body has `body_bytes` bytes. Falls back to a
    /// tombstone if they exceed a limit or could not be replayed.
    pub fn add_trailers(
        &mut self,
        fields: &HeaderBlock,
        body_bytes: u64,
        is_grpc: bool,
        rule: &Rule,
    ) {
        let lines: Vec<_> = kept_fields(fields, is_grpc, rule).collect();
        if lines.is_empty() || are_annotations(fields) {
            return;
        }

        let size: u64 = lines
            .iter()
            .map(|(name, value)| name.len() as u64 + value.len() as u64)
            .sum();
        // A replay sends its trailers after its body. Without a body, only gRPC has a form that
        // needs no trailers.
        if (body_bytes == 0 && !is_grpc)
            || body_bytes.saturating_add(size) > rule.max_response_body_bytes
            || !fit_a_reply(lines.iter().copied())
        {
            self.reduce_to_tombstone();
            return;
        }

        if let Self::Whole {
            encoder,
            memory,
            trailers,
        } = self
        {
            // This serialization is a little longer than that in the record.
            let block = trailers.insert(HeaderBlock::from_pairs(lines));
            if !try_reserve(encoder, memory, block.as_bytes().len()) {
                self.reduce_to_tombstone();
            }
        }
    }

    /// Keeps only a tombstone.
    pub fn reduce_to_tombstone(&mut self) {
        match self {
            Self::Whole { encoder, .. } => {
                *self = Self::Tombstone(encoder.to_tombstone(is_kept_by_tombstones))
            }
            Self::Measured { .. } => *self = Self::Tombstone(Vec::new()),
            Self::Tombstone(_) | Self::Nothing => {}
        }
    }

    /// Returns the encoding to store. A gRPC response gets the format with trailers even if it has
    /// none. Trailers beyond the format's limits leave a tombstone with only `status`. Returns
    /// `None` if nothing was kept.
    pub fn finish(self, status: u16, is_grpc: bool) -> Option<Captured> {
        match self {
            Self::Whole {
                encoder,
                memory,
                trailers: None,
            } if !is_grpc => Some(Captured {
                encoded: encoder.finish(),
                memory,
            }),
            Self::Whole {
                encoder,
                memory,
                trailers,
            } => {
                let encoded =
                    encoder.finish_with_trailers(trailers.iter().flat_map(HeaderBlock::iter));
                Some(Captured {
                    encoded: encoded.or_else(|| ResponseEncoder::tombstone(status, []))?,
                    memory,
                })
            }
            Self::Tombstone(encoded) => Some(Captured {
                encoded,
                memory: None,
            }),
            Self::Measured { .. } | Self::Nothing => None,
        }
    }
}

/// Makes space for `bytes` more in the encoder, and extends `memory` to cover it.
/// Returns `false`, without allocating, if the reservation can't grow.
fn try_reserve(
    encoder: &mut ResponseEncoder,
    memory: &mut Option<Reservation>,
    bytes: usize,
) -> bool {
    let missing = bytes.saturating_sub(encoder.spare_bytes());
    let wanted = encoder.held_bytes().saturating_add(missing) as u64;
    if let Some(memory) = memory
        && memory.grow(wanted.saturating_sub(memory.bytes())).is_err()
    {
        return false;
    }

    encoder.reserve(bytes);
    true
}

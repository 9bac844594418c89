//! Selects the response headers to store, and builds replays.
//!
//! A tombstone keeps only the status, `Location`, `ETag`, `grpc-status` and the request's variant.

use super::grpc_call::GRPC_STATUS;
use super::reply::LocalReply;
use crate::config::Rule;
pub use crate::http::header_names::PROTECTION_HEADER;
use crate::http::header_names::{HOP_BY_HOP, NEEDS_BODY, NOT_KEPT, NOT_KEPT_PREFIXES, is_listed};
use crate::http::headers::HeaderBlock;
use crate::http::name_set::NameSet;
use crate::http::protocol::is_grpc;
use crate::record::codec::{ResponseEncoder, StoredResponse};
use crate::record::compression::{compressed_status, inflated};
use crate::request::variant::VARIANT_HEADER;

/// The `code_details` of a replay.
pub const REPLAYED: &str = "idempotency_replayed";
/// The `code_details` of a detached execution's response.
pub const EXECUTED: &str = "idempotency_executed";

/// The prefix of the execution listener's headers, which clients never see.
const EXECUTION_REPORT: &[u8] = b"x-idempotency-execution-";
/// A stored header with the execution's trace id. It is never sent.
pub const FIRST_TRACE: &[u8] = b"x-idempotency-execution-trace";
/// A stored header with the execution's Unix time in seconds.
pub const FIRST_TIME: &[u8] = b"x-idempotency-execution-time";

/// Headers that a tombstone keeps, so the client can find the result.
const RESULT_POINTERS: [&[u8]; 2] = [b"location", b"etag"];

/// Fields without which a client can't read a gRPC response. No setting drops them.
const CALL_KEPT: [&[u8]; 3] = [b"content-type", b"grpc-encoding", GRPC_STATUS];

const CORS_PREFIX: &[u8] = b"access-control-";

/// Returns the headers that are kept under `rule`, in order, with repeats.
pub fn kept_headers<'a>(
    headers: &'a HeaderBlock,
    rule: &'a Rule,
) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    kept_fields(headers, false, rule)
}

/// Returns the headers or trailers that are kept under `rule`. `is_of_call` says that they belong
/// to a protected gRPC call, which always keeps those in `CALL_KEPT`.
pub(super) fn kept_fields<'a>(
    fields: &'a HeaderBlock,
    is_of_call: bool,
    rule: &'a Rule,
) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    let hop_by_hop = HopByHop::from_headers(fields);
    fields.iter().filter(move |(name, _)| {
        (is_of_call && CALL_KEPT.contains(name)) || is_kept(name, &hop_by_hop, rule)
    })
}

/// Returns the headers that a tombstone keeps.
pub fn tombstone_headers<'a>(
    headers: &'a HeaderBlock,
    rule: &'a Rule,
) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    kept_headers(headers, rule).filter(|(name, _)| is_kept_by_tombstones(name))
}

/// Whether a tombstone keeps this header.
#[must_use]
pub fn is_kept_by_tombstones(name: &[u8]) -> bool {
    RESULT_POINTERS.contains(&name) || name == VARIANT_HEADER
}

/// Converts an encoded response to a tombstone; `None` if it is unreadable.
#[must_use]
pub fn tombstone_of(response: &[u8]) -> Option<Vec<u8>> {
    let response = inflated(response).ok()?;
    let stored = StoredResponse::decode(&response).ok()?;
    ResponseEncoder::tombstone(stored.status, tombstone_fields(&stored))
}

/// Returns the headers of a tombstone of `stored`, which include the status of a gRPC response.
pub fn tombstone_fields<'a>(
    stored: &StoredResponse<'a>,
) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    let headers = stored.headers.iter().copied();
    let mut fields = stored.trailers.iter().copied().chain(headers.clone());

    // A tombstone has no `content-type`, so its `grpc-status` marks it as that of a gRPC response.
    let grpc_status = match fields.find(|(name, _)| *name == GRPC_STATUS) {
        Some((_, status)) if stored.body.is_none() || has_grpc_content_type(stored) => Some(status),
        Some(_) | None => None,
    };

    let variant = headers.clone().filter(|(name, _)| *name == VARIANT_HEADER);
    result_pointers(headers, grpc_status).chain(variant)
}

fn has_grpc_content_type(stored: &StoredResponse<'_>) -> bool {
    let mut headers = stored.headers.iter().copied();
    let content_type = headers.find(|(name, _)| *name == b"content-type");
    is_grpc(&HeaderBlock::from_pairs(content_type))
}

/// Selects the fields that lead a client to the result when the response itself can't be sent:
/// `Location`, `ETag` and `grpc-status`.
fn result_pointers<'a>(
    headers: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    grpc_status: Option<&'a [u8]>,
) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    let kept = headers.filter(|(name, _)| RESULT_POINTERS.contains(name));
    kept.chain(grpc_status.map(|status| (GRPC_STATUS, status)))
}

/// Copies the headers that a tombstone would have, for a response that is not stored as one.
pub(crate) fn copy_result_pointers(
    headers: &HeaderBlock,
    grpc_status: Option<&[u8]>,
) -> Vec<(Vec<u8>, Vec<u8>)> {
    result_pointers(headers.iter(), grpc_status)
        .map(|(name, value)| (name.to_vec(), value.to_vec()))
        .collect()
}

/// Adds the `grpc-status` of its response to a tombstone; `None` if that is unreadable.
#[must_use]
pub fn with_grpc_status(tombstone: &[u8], code: u32) -> Option<Vec<u8>> {
    let stored = StoredResponse::decode(tombstone).ok()?;
    let code = code.to_string();

    let headers = stored
        .headers
        .iter()
        .copied()
        .filter(|(name, _)| *name != GRPC_STATUS)
        .chain([(GRPC_STATUS, code.as_bytes())]);
    ResponseEncoder::tombstone(stored.status, headers)
}

/// Encodes a tombstone that has nothing but the status of an encoded response. Returns `None` if
/// that is unreadable.
#[must_use]
pub fn bare_tombstone_of(response: &[u8]) -> Option<Vec<u8>> {
    let status = compressed_status(response)
        .or_else(|| Some(StoredResponse::decode(response).ok()?.status))?;
    ResponseEncoder::tombstone(status, [])
}

/// Whether all trailers are Envoy's own annotations, such as decompressor byte counts, which can be
/// ignored.
#[must_use]
pub fn are_annotations(trailers: &HeaderBlock) -> bool {
    trailers
        .iter()
        .all(|(name, _)| name.starts_with(b"x-envoy-"))
}

/// Whether any header depends on the request's `Origin`.
#[must_use]
pub fn has_cors(headers: &HeaderBlock) -> bool {
    headers
        .iter()
        .any(|(name, _)| name.starts_with(CORS_PREFIX))
}

/// The fields of a message that end at the next hop (RFC 9110 section 7.6.1).
pub struct HopByHop<'a>(NameSet<'a>);

impl<'a> HopByHop<'a> {
    /// Covers the standard names and those listed in `Connection`.
    #[must_use]
    pub fn from_headers(headers: &'a HeaderBlock) -> Self {
        let lines = headers.lines("connection");
        let options = lines.flat_map(|line| line.split(|byte| *byte == b','));
        Self(NameSet::new(options.map(<[u8]>::trim_ascii).collect()))
    }

    /// Whether `name` is hop-by-hop.
    #[must_use]
    pub fn has(&self, name: &[u8]) -> bool {
        is_listed(&HOP_BY_HOP, name) || self.0.has(name)
    }
}

/// Whether a header is internal to this filter, such as those in which the execution listener
/// reports how a request ended. No setting preserves it.
#[must_use]
pub fn is_execution_report(name: &[u8]) -> bool {
    name.starts_with(EXECUTION_REPORT) || name == NEEDS_BODY.as_bytes()
}

/// Whether this is the rule's control header, which is neither stored nor sent to a client.
#[must_use]
pub fn is_control(name: &[u8], rule: &Rule) -> bool {
    rule.control
        .as_ref()
        .is_some_and(|control| control.header.as_bytes() == name)
}

/// Whether a header is stored with the response. The filter's own headers never are. For the
/// others, `keep_response_headers` overrides every reason to drop them.
fn is_kept(name: &[u8], hop_by_hop: &HopByHop<'_>, rule: &Rule) -> bool {
    if name.starts_with(b":") || is_execution_report(name) || is_control(name, rule) {
        return false;
    }

    let listed = |list: &[String]| list.iter().any(|entry| entry.as_bytes() == name);
    if listed(&rule.keep_response_headers) {
        return true;
    }
    if listed(&rule.drop_response_headers)
        || is_listed(&NOT_KEPT, name)
        || NOT_KEPT_PREFIXES
            .iter()
            .any(|prefix| name.starts_with(prefix.as_bytes()))
        || name.eq_ignore_ascii_case(rule.replay_header.as_bytes())
    {
        return false;
    }

    !hop_by_hop.has(name)
}

/// Builds the headers and trailers of a replay. `stored` must not be a tombstone.
///
/// The reply's `content` is left empty, for the caller to fill with the encoded response, in which
/// the body starts at `body_at`.
#[must_use]
pub fn replay(
    stored: &StoredResponse<'_>,
    body_at: usize,
    rule: &Rule,
    request_origin: Option<&[u8]>,
) -> LocalReply {
    let same_origin = stored.origin.is_some() && stored.origin == request_origin;
    let mut pairs: Vec<(&[u8], &[u8])> = Vec::with_capacity(stored.headers.len().saturating_add(2));
    for (name, value) in &stored.headers {
        if *name == b"cache-control"
            || is_execution_report(name)
            // The record may be older than the setting.
            || is_control(name, rule)
            || (name.starts_with(CORS_PREFIX) && !same_origin)
        {
            continue;
        }
        pairs.push((name, value));
    }

    pairs.push((b"cache-control", b"no-store"));
    let marker = rule.replay_header.to_ascii_lowercase();
    pairs.push((marker.as_bytes(), b"true"));
    let head = LocalReply::new(stored.status, &pairs, Vec::new(), REPLAYED);

    let trailers = stored
        .trailers
        .iter()
        .copied()
        .filter(|(name, _)| !is_execution_report(name) && !is_control(name, rule));
    LocalReply { body_at, ..head }.with_trailers(&trailers.collect::<Vec<_>>())
}

#[cfg(test)]
#[allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]
mod tests {
    use super::*;

    #[test]
    fn only_envoys_own_trailers_are_annotations() {
        let are_all_annotations = |names: &[&str]| {
            are_annotations(&HeaderBlock::from_pairs(
                names.iter().map(|name| (*name, "1")),
            ))
        };
        assert!(are_all_annotations(&[
            "x-envoy-decompressor-gzip-compressed-bytes",
            "x-envoy-decompressor-gzip-uncompressed-bytes"
        ]));
        for names in [
            &["x-sum"][..],
            &["x-envoy-a", "x-sum"],
            &["grpc-status"],
            &["x-env"],
        ] {
            assert!(!are_all_annotations(names), "{names:?}");
        }
    }
}

//! Makes a replay the answer to the retry, which has an id of its own.

use super::events::{Events, stream_of};
use super::message::Response;
use crate::http::headers::{HeaderBlock, serialize_pairs};
use crate::request::mcp::{McpCall, SESSION_ID};
use crate::response::event_stream::is_event_stream;
use crate::response::reply::LocalReply;

/// The headers that are true only of the stored body.
const BODY_VALIDATORS: [&[u8]; 5] = [
    b"etag",
    b"content-digest",
    b"repr-digest",
    b"digest",
    b"content-md5",
];

/// Rewrites a replay so that its JSON-RPC response has the `id` of `call`, and drops the headers
/// that no longer apply.
///
/// Returns `None` for a success without a readable response: the client would wait for one for
/// ever.
pub(crate) fn replay_to(call: &McpCall, mut reply: LocalReply) -> Option<LocalReply> {
    let Some(id) = call.id() else {
        return Some(reply);
    };
    let headers = HeaderBlock::parse(std::mem::take(&mut reply.headers)).ok()?;
    let is_stream = is_event_stream(&headers);

    let event;
    let message = if is_stream {
        event = Events::default()
            .next_response(reply.body())
            .unwrap_or_default();
        event.as_slice()
    } else {
        reply.body()
    };
    let rewritten = match Response::parse(message) {
        None if reply.status < 300 => return None,
        Some(response) if !response.has_id(id) => Some(response.with_id(id)),
        Some(_) | None => None,
    };

    reply.headers = without_stale_headers(&headers, call, rewritten.is_some());

    if let Some(message) = rewritten {
        // The other events belong to the first request: its progress token, and questions that have
        // been answered.
        reply.content = if is_stream {
            stream_of(&message)
        } else {
            message
        };
        reply.body_at = 0;
    }
    Some(reply)
}

/// Serializes the stored headers that are still true of the reply to `call`.
fn without_stale_headers(headers: &HeaderBlock, call: &McpCall, is_rewritten: bool) -> Vec<u8> {
    let is_stale = |name: &[u8]| {
        let is_old_validator = is_rewritten && BODY_VALIDATORS.contains(&name);
        // Some clients would return to the session of the first call.
        let is_old_session = call.has_session && name == SESSION_ID.as_bytes();
        is_old_validator || is_old_session
    };

    let pairs: Vec<_> = headers.iter().filter(|(name, _)| !is_stale(name)).collect();
    serialize_pairs(&pairs)
}

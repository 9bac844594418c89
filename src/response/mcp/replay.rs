//! Makes a replay the answer to the retry, which has an id of its own.

use super::events::{Events, stream_of};
use super::message::Response;
use crate::http::headers::{HeaderBlock, serialize_pairs};
use crate::request::mcp::{McpCall, SESSION_ID};
use crate::response::event_stream::is_event_stream;
use crate::response::reply::LocalReply;

/// The headers that are true only of the stored body.
const OF_THE_BYTES: [&[u8]; 5] = [
    b"etag",
    b"content-digest",
    b"repr-digest",
    b"digest",
    b"content-md5",
];

/// Returns `None` for a success without a readable response: the client would wait for one for ever.
pub(crate) fn replay_to(call: &McpCall, mut reply: LocalReply) -> Option<LocalReply> {
    let Some(id) = call.id() else {
        return Some(reply);
    };
    let headers = HeaderBlock::parse(std::mem::take(&mut reply.headers)).ok()?;
    let is_stream = is_event_stream(&headers);
    let event = is_stream.then(|| {
        Events::default()
            .next_response(reply.body())
            .unwrap_or_default()
    });
    let changed = match Response::of(event.as_deref().unwrap_or(reply.body())) {
        None if reply.status < 300 => return None,
        response => response
            .filter(|response| !response.has_id(id))
            .map(|response| response.with_id(id)),
    };
    // Some clients would return to the session of the first call.
    let is_stale = |name: &[u8]| {
        (changed.is_some() && OF_THE_BYTES.contains(&name))
            || (call.has_session && name == SESSION_ID.as_bytes())
    };
    reply.headers = serialize_pairs(
        &headers
            .iter()
            .filter(|(name, _)| !is_stale(name))
            .collect::<Vec<_>>(),
    );
    if let Some(message) = changed {
        // The other events belong to the first request: its progress token, and questions that have been answered.
        (reply.content, reply.body_at) = (
            if is_stream {
                stream_of(&message)
            } else {
                message
            },
            0,
        );
    }
    Some(reply)
}

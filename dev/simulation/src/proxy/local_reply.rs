//! What Envoy makes of a local reply, and the Lua filter that gives one a body.

use idempotency::http::grpc::STATUS;
use idempotency::http::header_names::NEEDS_BODY;
use idempotency::http::headers::HeaderBlock;
use idempotency::response::reply::LocalReply;
use idempotency::worker::host::{Direction, StreamId};

use super::Proxy;
use super::messages::{Piece, block};

type Lines<'a> = Vec<(&'a str, &'a str)>;

impl Proxy {
    /// Passes the filter's local reply back through the filter, as Envoy does.
    pub(super) fn send_reply(&mut self, id: StreamId, reply: &LocalReply) {
        let own = HeaderBlock::parse(reply.headers.clone()).unwrap();
        let text = |bytes| std::str::from_utf8(bytes).unwrap();
        let mut lines: Lines<'_> = own
            .iter()
            .map(|(name, value)| (text(name), text(value)))
            .collect();
        let (made, body) = ((reply.code_details, None), reply.body());
        lines.retain(|(name, _)| *name != "content-length");

        let chain = self.host().chain;
        let status = chain.mapped_status.unwrap_or(reply.status);
        if chain.hides_grpc || self.host().stream_mut(id).origin.is_grpc() {
            let message = chain
                .formatted_message
                .map_or_else(|| String::from_utf8_lossy(body), Into::into);
            return self.begin_response(
                id,
                made,
                200,
                &trailers_only(lines, status, &message),
                true,
            );
        }

        let length = body.len().to_string();
        if body.is_empty() {
            lines.retain(|(name, _)| *name != "content-type");
        } else {
            lines.push(("content-length", &length));
            if own.first("content-type").is_none() {
                lines.push(("content-type", "text/plain"));
            }
        }

        self.begin_response(id, made, status, &lines, body.is_empty());
        if !body.is_empty() {
            let is_lost = chain.delays_body && self.host().stream_mut(id).response.is_paused_whole;
            self.deliver(
                id,
                Direction::Response,
                Piece::Body(if is_lost { &[] } else { body }),
                true,
            );
        }
    }

    /// Passes a response's head to the Lua filter, if there is one, and then to the filter.
    pub(super) fn receive_response_head(&mut self, id: StreamId, head: HeaderBlock, end: bool) {
        let gets_body = end && self.host().chain.has_lua && head.first(NEEDS_BODY).is_some();
        self.deliver(
            id,
            Direction::Response,
            Piece::Head(head),
            end && !gets_body,
        );
        if gets_body {
            let adds_trailers = self.host().chain.adds_trailers;
            self.deliver(id, Direction::Response, Piece::Body(&[]), !adds_trailers);
            if adds_trailers {
                self.deliver(
                    id,
                    Direction::Response,
                    Piece::Trailers(block(&[("x-added", "1")])),
                    true,
                );
            }
        }
    }
}

/// The head of a local reply to a gRPC call (`source/common/http/utility.cc`, `prepareLocalReply`).
fn trailers_only<'a>(mut lines: Lines<'a>, status: u16, message: &'a str) -> Lines<'a> {
    lines.retain(|(name, _)| {
        *name != "content-type" && (*name != "grpc-message" || message.is_empty())
    });
    lines.push(("content-type", "application/grpc"));

    if lines.iter().all(|(name, _)| *name != STATUS) {
        let code = match status {
            400 => "13",
            401 => "16",
            403 => "7",
            404 => "12",
            429 | 502..=504 => "14",
            _ => "2",
        };
        lines.push((STATUS, code));
    }

    if !message.is_empty() {
        lines.push(("grpc-message", message));
    }
    lines
}

//! One HTTP stream in Envoy: its exchange, its bodies, and the responses that the filter sends on it.

use std::cell::Cell;
use std::ptr;
use std::sync::Arc;

use idempotency::http::grpc::STATUS;
use idempotency::http::headers::HeaderBlock;
use idempotency::response::replay::{EXECUTED, REPLAYED};
use idempotency::response::reply::LocalReply;
use idempotency::worker::host::{Action, Direction, StreamId};
use idempotency::worker::{ExchangeId, Worker};

use super::grpc::{grpc_status, is_grpc};
use super::{Envoy, value_of};
use crate::abi::{self, Buffer, Filter, Line};
use crate::panics::guard;

/// Per-stream state, used only on the stream's thread.
pub struct Stream {
    pub(super) filter: Filter,
    pub(super) id: Cell<StreamId>,
    /// Absent unless a rule covers the request, and once the stream has closed.
    pub exchange: Cell<Option<ExchangeId>>,
    pub is_destroyed: Cell<bool>,
    /// Whether bytes of the request, and of the response, are held in Envoy's buffer.
    holds: (Cell<bool>, Cell<bool>),
}

impl Stream {
    #[allow(
        clippy::arc_with_non_send_sync,
        reason = "another thread may drop the worker's share"
    )]
    pub fn new(filter: Filter) -> Arc<Self> {
        let (id, exchange, is_destroyed, holds) = Default::default();
        Arc::new(Self {
            filter,
            id,
            exchange,
            is_destroyed,
            holds,
        })
    }

    /// Handles the request headers.
    pub fn begin(self: &Arc<Self>, worker: &mut Worker<Envoy>, end: bool) -> Action {
        worker.host().open(self);
        let (action, exchange) = worker.on_request_head(self.id.get(), end);
        match exchange {
            Some(_) => self.exchange.set(exchange),
            None => worker.host().close(self),
        }
        action
    }

    /// Drops the stream's exchange. Any claim remains until its lease expires.
    pub fn forget(&self, worker: &mut Worker<Envoy>) {
        if let Some(exchange) = self.exchange.get() {
            guard("forget", || worker.forget_stream(exchange));
        }
        worker.host().close(self);
    }

    /// Refuses a request whose hook has not decided.
    pub fn refuse(&self) -> u32 {
        if !self.is_destroyed.get() {
            self.send_local_reply(503, Vec::new(), Buffer::of(""), "idempotency_panic");
        }
        abi::STOP
    }

    /// The stream must be open.
    fn send_local_reply(&self, status: u16, mut headers: Vec<Line>, body: Buffer, details: &str) {
        // Envoy would give a gRPC client the status OK, unless the reply has a status of its own.
        // SAFETY: the caller's headers are alive.
        if headers
            .iter()
            .all(|line| unsafe { line.name.bytes() } != STATUS.as_bytes())
            && self
                .header(abi::REQUEST_HEADERS, "content-type")
                .is_some_and(|kind| is_grpc(&kind))
        {
            headers.push(Line::of((STATUS.as_bytes(), grpc_status(status))));
        }
        let (status, details) = (u32::from(status), Buffer::of(details));
        // SAFETY: the stream is open, and the buffers outlive the call.
        unsafe {
            abi::http_send_response(
                self.filter,
                status,
                headers.as_ptr(),
                headers.len(),
                body,
                details,
            )
        };
    }

    /// Returns the first value of a header. The stream must be open.
    pub fn header(&self, kind: u32, name: &str) -> Option<Vec<u8>> {
        let name = Buffer::of(name);
        // SAFETY: the stream is open, and the count pointer may be null.
        value_of(|value| unsafe {
            abi::http_get_header(self.filter, kind, name, value, 0, ptr::null_mut())
        })
    }

    /// Handles a body chunk. `decide` receives the total of buffered and new bytes.
    pub fn on_body(&self, of: Direction, decide: impl FnOnce(usize) -> Action) -> Action {
        // SAFETY: this runs in a hook of the stream.
        let sizes = self
            .body_parts(of)
            .map(|kind| unsafe { abi::http_get_body_size(self.filter, kind) });
        let action = decide(sizes.sum());
        self.holds(of).set(action == Action::Pause);
        action
    }

    fn holds(&self, of: Direction) -> &Cell<bool> {
        if of == Direction::Request {
            &self.holds.0
        } else {
            &self.holds.1
        }
    }

    /// Yields the buffered part of a body, then the new part.
    pub(super) fn body_parts(&self, of: Direction) -> impl Iterator<Item = u32> {
        let (buffered, received, are_same) = match of {
            Direction::Request => abi::REQUEST_BODY,
            Direction::Response => abi::RESPONSE_BODY,
        };
        // Unless this filter holds something, the buffered data belongs to other filters.
        // SAFETY: both callers have an open stream.
        let holds_more = self.holds(of).get() && !unsafe { are_same(self.filter) };
        holds_more.then_some(buffered).into_iter().chain([received])
    }

    /// The caller must not hold the worker's lock.
    pub fn carry_out(&self, action: StreamAction) {
        match action {
            // A panic or the previous action has ended the exchange.
            _ if self.exchange.get().is_none() => {}
            StreamAction::Reply(reply) => self.send(reply),
            // SAFETY: a stream with an exchange is open.
            StreamAction::Resume(Direction::Request) => unsafe {
                abi::http_filter_continue_decoding(self.filter)
            },
            // SAFETY: a stream with an exchange is open.
            StreamAction::Resume(Direction::Response) => unsafe {
                abi::http_filter_continue_encoding(self.filter)
            },
        }
    }

    fn send(&self, mut reply: LocalReply) {
        let (filter, headers) = (
            self.filter,
            HeaderBlock::parse(std::mem::take(&mut reply.headers)),
        );
        let mut lines: Vec<_> = headers
            .iter()
            .flat_map(HeaderBlock::iter)
            .map(Line::of)
            .collect();
        let (body, has_body) = (Buffer::of(reply.body()), !reply.body().is_empty());
        // `local_reply_config` would replace the message of a gRPC status, and no hook sees the module's own local reply.
        let is_grpc_status = headers
            .as_ref()
            .is_ok_and(|headers| headers.first(STATUS).is_some());
        if !is_grpc_status && ![REPLAYED, EXECUTED].contains(&reply.code_details) {
            return self.send_local_reply(reply.status, lines, body, reply.code_details);
        }
        // Envoy adds the route's response headers to a local reply, but an upstream response already has them.
        let (status, length) = (reply.status.to_string(), reply.body().len().to_string());
        lines.insert(0, Line::of((b":status", status.as_bytes())));
        // HTTP/1.1 has trailers only in a chunked response.
        let has_trailers = !reply.trailers.is_empty();
        lines.extend(
            (has_body && !has_trailers).then(|| Line::of((b"content-length", length.as_bytes()))),
        );
        // SAFETY: the stream is open, and the headers outlive the call.
        unsafe {
            abi::http_send_response_headers(
                filter,
                lines.as_ptr(),
                lines.len(),
                !has_body && !has_trailers,
            )
        };
        if has_body && !self.is_destroyed.get() {
            // SAFETY: the filter is still alive, and the body outlives the call.
            unsafe { abi::http_send_response_data(filter, body, !has_trailers) };
        }
        if has_trailers && !self.is_destroyed.get() {
            let trailers = HeaderBlock::parse(reply.trailers);
            let lines: Vec<_> = trailers
                .iter()
                .flat_map(HeaderBlock::iter)
                .map(Line::of)
                .collect();
            // SAFETY: the filter is still alive, and the trailers outlive the call.
            unsafe { abi::http_send_response_trailers(filter, lines.as_ptr(), lines.len()) };
        }
    }
}

/// An action on a stream. Envoy re-enters the module during it, so it runs after the worker's lock is released.
pub enum StreamAction {
    Reply(LocalReply),
    Resume(Direction),
}

//! One HTTP stream in Envoy: its exchange, its bodies, and the responses that the filter sends on
//! it.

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
use super::{Envoy, copy_from_getter};
use crate::abi::{self, Buffer, Filter, Line};
use crate::panics::catch_panic;

/// Per-stream state, used only on the stream's thread.
pub struct Stream {
    pub(super) filter: Filter,
    pub(super) id: Cell<StreamId>,
    /// The worker's state for this request and its response. Absent unless a rule covers the
    /// request, and once the stream has closed.
    pub exchange: Cell<Option<ExchangeId>>,
    pub is_destroyed: Cell<bool>,
    /// Whether bytes of the request are held in Envoy's buffer.
    is_buffering_request: Cell<bool>,
    /// Whether bytes of the response are held in Envoy's buffer.
    is_buffering_response: Cell<bool>,
}

impl Stream {
    #[allow(
        clippy::arc_with_non_send_sync,
        reason = "another thread may drop the worker's share"
    )]
    pub fn new(filter: Filter) -> Arc<Self> {
        Arc::new(Self {
            filter,
            id: Cell::default(),
            exchange: Cell::new(None),
            is_destroyed: Cell::new(false),
            is_buffering_request: Cell::new(false),
            is_buffering_response: Cell::new(false),
        })
    }

    /// Registers the stream and passes its request headers to the worker. A stream that gets no
    /// exchange is removed again.
    pub fn begin(self: &Arc<Self>, worker: &mut Worker<Envoy>, end: bool) -> Action {
        worker.host().register_stream(self);
        let (action, exchange) = worker.on_request_head(self.id.get(), end);
        match exchange {
            Some(_) => self.exchange.set(exchange),
            None => worker.host().unregister_stream(self),
        }
        action
    }

    /// Drops the stream's exchange. Any claim remains until its lease expires.
    pub fn forget(&self, worker: &mut Worker<Envoy>) {
        if let Some(exchange) = self.exchange.get() {
            catch_panic("forget", || worker.forget_stream(exchange));
        }
        worker.host().unregister_stream(self);
    }

    /// Answers 503 to a request whose hook has panicked or has no worker. Returns the status that
    /// stops the filter chain.
    pub fn refuse(&self) -> u32 {
        if !self.is_destroyed.get() {
            self.send_local_reply(503, Vec::new(), Buffer::from_bytes(""), "idempotency_panic");
        }
        abi::STOP
    }

    /// Sends a local reply, with a gRPC status if the request is a gRPC call. The stream must be
    /// open.
    fn send_local_reply(&self, status: u16, mut headers: Vec<Line>, body: Buffer, details: &str) {
        // Envoy would give a gRPC client the status OK, unless the reply has a status of its own.
        // SAFETY: the caller's headers are alive.
        let has_grpc_status = headers
            .iter()
            .any(|line| unsafe { line.name.bytes() } == STATUS.as_bytes());
        if !has_grpc_status
            && let Some(content_type) = self.header(abi::REQUEST_HEADERS, "content-type")
            && is_grpc(&content_type)
        {
            headers.push(Line::from_pair((STATUS.as_bytes(), grpc_status(status))));
        }

        let status = u32::from(status);
        let details = Buffer::from_bytes(details);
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
        let name = Buffer::from_bytes(name);
        // SAFETY: the stream is open, and the count pointer may be null.
        copy_from_getter(|value| unsafe {
            abi::http_get_header(self.filter, kind, name, value, 0, ptr::null_mut())
        })
    }

    /// Handles a body chunk. `decide` receives the total of buffered and new bytes.
    pub fn on_body(&self, direction: Direction, decide: impl FnOnce(usize) -> Action) -> Action {
        // SAFETY: this runs in a hook of the stream.
        let sizes = self
            .body_parts(direction)
            .map(|kind| unsafe { abi::http_get_body_size(self.filter, kind) });

        let action = decide(sizes.sum());
        self.buffering_flag(direction).set(action == Action::Pause);
        action
    }

    fn buffering_flag(&self, direction: Direction) -> &Cell<bool> {
        match direction {
            Direction::Request => &self.is_buffering_request,
            Direction::Response => &self.is_buffering_response,
        }
    }

    /// Yields the ABI's ids for the parts of a body: the buffered part if this filter holds one,
    /// then the part that has just arrived.
    pub(super) fn body_parts(&self, direction: Direction) -> impl Iterator<Item = u32> {
        let body = match direction {
            Direction::Request => abi::REQUEST_BODY,
            Direction::Response => abi::RESPONSE_BODY,
        };

        // Unless this filter holds something, the buffered data belongs to other filters.
        // `are_same` asks Envoy whether the received part is the buffered one, which would then be
        // read twice.
        // SAFETY: both callers have an open stream.
        let has_buffered_part =
            self.buffering_flag(direction).get() && !unsafe { (body.are_same)(self.filter) };
        let buffered = has_buffered_part.then_some(body.buffered);
        buffered.into_iter().chain([body.received])
    }

    /// Sends a reply or resumes the stream, unless its exchange has ended. The caller must not hold
    /// the worker's lock.
    pub fn carry_out(&self, action: StreamAction) {
        // A panic or the previous action has ended the exchange.
        if self.exchange.get().is_none() {
            return;
        }

        match action {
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

    /// Sends a reply: as an ordinary response if it is the upstream's or has a gRPC status, and
    /// otherwise as a local reply.
    fn send(&self, mut reply: LocalReply) {
        let headers = HeaderBlock::parse(std::mem::take(&mut reply.headers)).ok();
        let lines = lines_of(headers.as_ref());

        // `local_reply_config` would replace the message of a gRPC status, and no hook sees the
        // module's own local reply.
        let is_grpc_status = headers
            .as_ref()
            .is_some_and(|headers| headers.first(STATUS).is_some());
        // Envoy adds the route's response headers to a local reply, but an upstream response
        // already has them.
        let is_from_upstream = [REPLAYED, EXECUTED].contains(&reply.code_details);

        if is_grpc_status || is_from_upstream {
            self.send_response(reply, lines);
        } else {
            let body = Buffer::from_bytes(reply.body());
            self.send_local_reply(reply.status, lines, body, reply.code_details);
        }
    }

    /// Sends a reply part by part, as a response of the upstream arrives. The stream must be open,
    /// and each part may destroy it.
    fn send_response(&self, reply: LocalReply, mut lines: Vec<Line>) {
        let filter = self.filter;
        let has_body = !reply.body().is_empty();
        let has_trailers = !reply.trailers.is_empty();

        let status = reply.status.to_string();
        let length = reply.body().len().to_string();
        lines.insert(0, Line::from_pair((b":status", status.as_bytes())));
        // HTTP/1.1 has trailers only in a chunked response.
        if has_body && !has_trailers {
            lines.push(Line::from_pair((b"content-length", length.as_bytes())));
        }

        let is_end = !has_body && !has_trailers;
        // SAFETY: the stream is open, and the headers outlive the call.
        unsafe { abi::http_send_response_headers(filter, lines.as_ptr(), lines.len(), is_end) };

        if has_body && !self.is_destroyed.get() {
            let body = Buffer::from_bytes(reply.body());
            // SAFETY: the filter is still alive, and the body outlives the call.
            unsafe { abi::http_send_response_data(filter, body, !has_trailers) };
        }

        if has_trailers && !self.is_destroyed.get() {
            let trailers = HeaderBlock::parse(reply.trailers).ok();
            let lines = lines_of(trailers.as_ref());
            // SAFETY: the filter is still alive, and the trailers outlive the call.
            unsafe { abi::http_send_response_trailers(filter, lines.as_ptr(), lines.len()) };
        }
    }
}

/// Lends a block's lines to Envoy. The block must outlive their use.
fn lines_of(block: Option<&HeaderBlock>) -> Vec<Line> {
    block
        .into_iter()
        .flat_map(HeaderBlock::iter)
        .map(Line::from_pair)
        .collect()
}

/// An action on a stream. Envoy re-enters the module during it, so it runs after the worker's lock
/// is released.
pub enum StreamAction {
    Reply(LocalReply),
    Resume(Direction),
}

//! The body reader in front of the filter.

use idempotency::config::{BodyFrom, Config};
use idempotency::http::headers::HeaderBlock;
use idempotency::worker::body_reader::{BodyReader, ReaderHost, STATE};
use idempotency::worker::host::{Action, Direction, StreamId};

use super::{FakeHost, Piece, Proxy};

/// The id of the filter's queue for reports.
pub(super) const REPORT_QUEUE: u32 = 7;

/// How Envoy is set up for the filter to get bodies. It begins as the filter's `body_from` needs
/// it.
#[derive(Debug, Clone, Copy, Default)]
pub struct Chain {
    pub has_reader: bool,
    /// `allow_on_headers_stop_iteration` is missing, so Envoy buffers a held request without
    /// calling the filter.
    pub hides_held_body: bool,
    /// Reports stay in their queue, as they do until the end of Envoy's current event.
    pub delays_reports: bool,
    /// The Lua filter that lets a gRPC replay have a body is behind the filter. It is there unless
    /// a test removes it.
    pub has_lua: bool,
    /// A filter behind adds trailers to a reply that Lua has given a body.
    pub adds_trailers: bool,
    /// A filter behind delays the body of a local reply. If the head is paused, Envoy ends the
    /// reply without it at the resume.
    pub delays_body: bool,
    /// A filter in front has replaced a `content-type` of gRPC, so only Envoy takes requests for
    /// gRPC calls.
    pub hides_grpc: bool,
    /// What `local_reply_config` makes of a local reply's status.
    pub mapped_status: Option<u16>,
    /// What `local_reply_config` makes of the body of a local reply to a gRPC call.
    pub formatted_message: Option<&'static str>,
}

impl Chain {
    pub(super) fn from_config(config: &Config) -> Self {
        let has_reader = config.body_from == BodyFrom::Reader;
        Self {
            has_reader,
            hides_held_body: has_reader,
            has_lua: true,
            ..Self::default()
        }
    }
}

/// One request at the reader.
#[derive(Default)]
pub(super) struct AtReader {
    reader: BodyReader,
    buffer: Vec<u8>,
    trailers: Option<HeaderBlock>,
}

struct CurrentStream<'a>(&'a mut FakeHost, StreamId);

impl ReaderHost for CurrentStream<'_> {
    fn state(&self) -> Option<Vec<u8>> {
        self.0.streams[&self.1].attributes.get(STATE).cloned()
    }

    fn set_state(&mut self, value: &str) {
        self.0
            .stream_mut(self.1)
            .attributes
            .insert(STATE.to_owned(), value.into());
    }

    fn body(&self, size: usize) -> Option<Vec<u8>> {
        let body = self.0.streams[&self.1].at_reader.buffer[..size].to_vec();
        self.0.permit(super::Call::Body).ok().map(|()| body)
    }

    fn discard_body(&mut self, size: usize) {
        self.0.stream_mut(self.1).at_reader.buffer.drain(..size);
    }

    fn trailers(&self) -> Option<HeaderBlock> {
        self.0.streams[&self.1].at_reader.trailers.clone()
    }

    fn enqueue(&mut self, queue: u32, report: &[u8]) {
        assert_eq!(queue, REPORT_QUEUE);
        self.0.reports.push_back(report.to_vec());
        self.0.report_callbacks += 1;
    }
}

impl Proxy {
    /// Passes a piece of a request to the reader, if there is one, and what that lets go to the
    /// filter.
    pub(super) fn receive_request(&mut self, id: StreamId, piece: Piece<'_>, end: bool) {
        if !self.host().chain.has_reader {
            return self.receive(id, Direction::Request, piece, end);
        }

        let at_reader = &mut self.host().stream_mut(id).at_reader;
        match &piece {
            Piece::Head(_) => {}
            Piece::Body(bytes) => at_reader.buffer.extend_from_slice(bytes),
            Piece::Trailers(lines) => at_reader.trailers = Some(lines.clone()),
        }

        let (mut reader, size) = (
            std::mem::take(&mut at_reader.reader),
            at_reader.buffer.len(),
        );
        let host = &mut CurrentStream(self.host(), id);
        let action = match &piece {
            Piece::Head(_) => {
                reader = BodyReader::on_head(host, id.0, end);
                Action::Continue
            }
            Piece::Body(_) => reader.on_body(host, size, end),
            Piece::Trailers(_) => reader.on_trailers(host),
        };
        let at_reader = &mut self.host().stream_mut(id).at_reader;
        at_reader.reader = reader;

        if action == Action::Continue {
            let body = std::mem::take(&mut at_reader.buffer);
            let is_body = matches!(piece, Piece::Body(_));
            if is_body || !body.is_empty() {
                self.deliver(id, Direction::Request, Piece::Body(&body), end && is_body);
            }
            if !is_body {
                self.deliver(id, Direction::Request, piece, end);
            }
        }
        self.settle();
    }

    /// Ends [`Chain::delays_reports`].
    pub fn deliver_reports(&mut self) {
        self.host().chain.delays_reports = false;
        self.settle();
    }
}

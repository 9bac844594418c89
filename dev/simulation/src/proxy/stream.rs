//! What Envoy holds of one HTTP stream.

use std::collections::BTreeMap;

use idempotency::http::headers::HeaderBlock;
use idempotency::response::reply::LocalReply;
use idempotency::worker::ExchangeId;
use idempotency::worker::host::{Direction, HeaderMap};

use super::Request;
use super::reader::AtReader;

pub(super) const LOSES_DATA: &str =
    "a request goes on before its end, and a part of its body was held";
/// The smallest response buffer that the filter must support, in bytes.
pub(super) const MIN_BUFFER: usize = 16 * 1024;

/// One direction of a stream, with the data not yet forwarded.
#[derive(Default)]
pub(super) struct Half {
    pub head: Option<HeaderBlock>,
    pub body: Vec<u8>,
    pub trailers: Option<HeaderBlock>,
    pub has_ended: bool,
    pub is_held: bool,
    /// The filter paused all of it at its head, and sees no more until it resumes.
    pub is_paused_whole: bool,
    /// A body frame, perhaps an empty one, has arrived during that pause.
    pub has_unseen_body: bool,
    /// The latest body callback followed such a pause, and so had Envoy's own buffer.
    pub is_in_own_buffer: bool,
    /// Envoy's buffer grows beyond its limit, because of
    /// [`Action::PauseStreaming`](idempotency::worker::host::Action::PauseStreaming).
    pub has_watermark: bool,
    /// The bytes in front of those that the latest body callback had.
    pub hidden_bytes: usize,
    /// The latest body callback had Envoy buffer its frame.
    pub is_buffering: bool,
    /// The worker resumed this half, which continues after the callback.
    pub is_resumed: bool,
}

impl Half {
    /// Envoy before 1.37.6 and 1.38.4 loses data if a partly buffered body resumes before its end
    /// (envoy#46842).
    pub fn is_held_in_part(&self) -> bool {
        self.is_held && !self.is_paused_whole && !self.body.is_empty() && !self.has_ended
    }
}

#[derive(Default)]
pub(super) struct Stream {
    pub exchange: Option<ExchangeId>,
    pub origin: Request,
    pub at_reader: AtReader,
    pub request: Half,
    pub response: Half,
    /// A response from any source has started.
    pub is_answered: bool,
    /// The filter's pending local reply.
    pub reply: Option<LocalReply>,
    pub attributes: BTreeMap<String, Vec<u8>>,
    /// The worker has reset it.
    pub is_reset: bool,
    /// The close callback is running.
    pub is_closing: bool,
}

impl Stream {
    pub fn half(&mut self, side: Direction) -> &mut Half {
        if side == Direction::Request {
            &mut self.request
        } else {
            &mut self.response
        }
    }

    /// Adds to the attribute `request.total_size`.
    pub fn count_received(&mut self, bytes: usize) {
        let size = self
            .attributes
            .entry("request/total_size".to_owned())
            .or_insert_with(|| vec![0; 8]);
        *size = (u64::from_le_bytes(size[..].try_into().unwrap()) + bytes as u64)
            .to_le_bytes()
            .to_vec();
    }

    pub fn lines(&self, map: HeaderMap) -> &HeaderBlock {
        let lines = match map {
            HeaderMap::Request => &self.request.head,
            HeaderMap::RequestTrailers => &self.request.trailers,
            HeaderMap::Response => &self.response.head,
            HeaderMap::ResponseTrailers => &self.response.trailers,
        };
        lines
            .as_ref()
            .unwrap_or_else(|| panic!("{map:?} headers that went on, or never came"))
    }
}

//! Envoy as a body reader's [`ReaderHost`].

use proxy_wasm::hostcalls as sdk;

use super::hostcalls::{self, Buffer, Map};
use crate::http::headers::HeaderBlock;
use crate::worker::body_reader::{ReaderHost, STATE};

/// The stream whose callback runs.
pub struct CurrentStream;

impl ReaderHost for CurrentStream {
    fn state(&self) -> Option<Vec<u8>> {
        hostcalls::property(STATE).ok()?
    }

    fn set_state(&mut self, value: &str) {
        let _ = hostcalls::set_filter_state(STATE, value.as_bytes());
    }

    fn body(&self, size: usize) -> Option<Vec<u8>> {
        hostcalls::buffer(Buffer::RequestBody, 0, size).ok()
    }

    fn discard_body(&mut self, size: usize) {
        let _ = hostcalls::splice(Buffer::RequestBody, size, &[]);
    }

    fn trailers(&self) -> Option<HeaderBlock> {
        HeaderBlock::parse(hostcalls::header_pairs(Map::RequestTrailers).ok()?).ok()
    }

    fn enqueue(&mut self, queue: u32, report: &[u8]) {
        let _ = sdk::enqueue_shared_queue(queue, Some(report));
    }
}

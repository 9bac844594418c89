//! Changes to a stream's headers, and the size of a header map that Envoy takes.

use idempotency::http::headers::HeaderBlock;
use idempotency::worker::host::{HeaderMap, HostError, StreamId};

use super::{Call, FakeHost};

/// Envoy silently drops all headers of a larger map.
const MAX_LINES: usize = 1024;
const MAX_LINE_BYTES: usize = 1 << 20;

impl FakeHost {
    pub(super) fn change(
        &mut self,
        id: StreamId,
        map: HeaderMap,
        change: impl FnOnce(&HeaderBlock) -> HeaderBlock,
    ) -> Result<(), HostError> {
        self.permit(Call::Change)?;
        let stream = self.act_on(id);
        let changed = change(stream.lines(map));
        match map {
            HeaderMap::Request => stream.request.head = Some(changed),
            HeaderMap::RequestTrailers => stream.request.trailers = Some(changed),
            HeaderMap::Response => stream.response.head = Some(changed),
            HeaderMap::ResponseTrailers => stream.response.trailers = Some(changed),
        }
        Ok(())
    }
}

pub(super) fn without<'a>(lines: &'a HeaderBlock, name: &str) -> Vec<(&'a [u8], &'a [u8])> {
    lines
        .iter()
        .filter(|(found, _)| *found != name.as_bytes())
        .collect()
}

pub(super) fn assert_fits(lines: &HeaderBlock) {
    let fits = lines.len() <= MAX_LINES && lines.as_bytes().len() <= MAX_LINE_BYTES;
    assert!(
        fits,
        "{lines:?}, more than Envoy takes: it would drop them all"
    );
}

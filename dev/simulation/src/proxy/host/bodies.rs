//! When Envoy lets the filter read a body, replace a response's body, and add trailers to it.

use idempotency::http::headers::HeaderBlock;
use idempotency::worker::host::{Direction, HostError, StreamId};

use super::{Call, FakeHost};

impl FakeHost {
    pub(super) fn read_body(
        &self,
        id: StreamId,
        of: Direction,
        start: usize,
        size: usize,
    ) -> Result<Vec<u8>, HostError> {
        self.note(size > 0);
        let stream = self.stream(id);
        let half = if of == Direction::Request {
            &stream.request
        } else {
            &stream.response
        };
        assert!(
            self.callback == Some(id) || half.is_held,
            "a body that is not held, outside its callback"
        );
        assert!(
            of == Direction::Response || !(half.is_held && self.chain.hides_held_body),
            "a hidden body"
        );
        let bytes = half.body[half.hidden_bytes..].get(start..start + size);
        let bytes = bytes.unwrap_or_else(|| {
            panic!("{size} bytes from {start} of a body of {}", half.body.len())
        });
        self.permit(Call::Body).map(|()| bytes.to_vec())
    }

    pub(super) fn splice_response_body(
        &mut self,
        id: StreamId,
        size: usize,
        body: &[u8],
    ) -> Result<(), HostError> {
        self.note(false);
        self.permit(Call::ReplaceBody)?;
        let is_in_callback = self.callback == Some(id);
        let half = &mut self.act_on(id).response;
        if is_in_callback {
            assert!(
                body.len() <= size,
                "beyond the limit of its buffer, Envoy re-enters the VM, and crashes"
            );
        } else {
            assert!(
                half.has_watermark && half.is_in_own_buffer,
                "a body is set in a buffer that may be gone"
            );
        }
        half.body.splice(
            half.hidden_bytes..half.hidden_bytes + size,
            body.iter().copied(),
        );
        Ok(())
    }

    pub(super) fn append_trailers(
        &mut self,
        id: StreamId,
        trailers: &HeaderBlock,
    ) -> Result<(), HostError> {
        self.note(false);
        self.permit(Call::AddTrailers)?;
        assert_eq!(
            self.callback,
            Some(id),
            "trailers are added outside a callback"
        );
        let half = &mut self.act_on(id).response;
        assert!(
            half.has_ended && half.head.is_none(),
            "trailers are added before the last body callback"
        );
        let before = half.trailers.take().unwrap_or_default();
        half.trailers = Some(HeaderBlock::from_pairs(
            before.iter().chain(trailers.iter()),
        ));
        Ok(())
    }
}

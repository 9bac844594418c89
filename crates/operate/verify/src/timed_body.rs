//! A request body whose sending waits for a signal.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use hyper::body::{Body, Bytes, Frame, SizeHint};
use tokio::sync::watch;
use tokio::time::Instant;

/// A body that is held back until `may_start` resolves, and tells when the connection has taken it.
/// The client can't copy it, so it can't resend it.
pub struct TimedBody {
    pub bytes: Bytes,
    pub may_start: Pin<Box<dyn Future<Output = ()> + Send + Sync>>,
    pub tell_sent: watch::Sender<Instant>,
}

impl Body for TimedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.bytes.is_empty() {
            return Poll::Ready(None);
        }
        ready!(self.may_start.as_mut().poll(context));
        Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.bytes)))))
    }

    fn is_end_stream(&self) -> bool {
        self.bytes.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.bytes.len() as u64)
    }
}

/// Signals the time at which the request was sent. That happens on drop because an empty body is
/// never polled, while every body is dropped once the request is written.
impl Drop for TimedBody {
    fn drop(&mut self) {
        self.tell_sent.send_replace(Instant::now());
    }
}

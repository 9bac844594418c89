//! A TLS connection that remembers why the server has refused it.
//!
//! In TLS 1.3 a server refuses a client's certificate after the client has finished its handshake.
//! If no command is waiting then, the `redis` crate drops the reason, and the next command fails
//! with a broken pipe.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::context::Context;
use crate::lock;
use crate::warnings::Topic;

pub struct TlsSocket {
    pub stream: TlsStream<TcpStream>,
    /// The address, for the log.
    pub server: String,
    pub context: Arc<Context>,
}

impl AsyncRead for TlsSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer));

        if let Err(error) = &read
            && let Some(alert @ rustls::Error::AlertReceived(_)) = error
                .get_ref()
                .and_then(|cause| cause.downcast_ref::<rustls::Error>())
        {
            self.context.warnings.warn(
                Topic::Tls,
                format_args!("no connection to {}: TLS failed: {error}", self.server),
            );
            *lock(&self.context.tls_refusal) = Some(io::Error::other(alert.clone()));
        }

        Poll::Ready(read)
    }
}

impl AsyncWrite for TlsSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

//! A stream to the store service, on which a test sends valid or invalid messages in place of a
//! filter.

use std::collections::VecDeque;
use std::net::SocketAddr;

use bytes::Bytes;
use h2::{RecvStream, SendStream};
use idempotency::store::redis::resp::{decode, encode_command};
use idempotency::store::redis::service::{PATH, TIMEOUT_METADATA};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::wait::PATIENCE;

/// A stream on a connection of its own.
pub struct ServiceStream {
    send: SendStream<Bytes>,
    receive: RecvStream,
    unread: Vec<u8>,
    replies: VecDeque<String>,
}

impl ServiceStream {
    /// Opens the stream of a patient filter, and reads the greeting.
    pub async fn greeted(addr: SocketAddr) -> ServiceStream {
        ServiceStream::greeted_with(addr, "15000").await
    }

    pub async fn greeted_with(addr: SocketAddr, timeout_millis: &str) -> ServiceStream {
        let mut stream = ServiceStream::open(addr, PATH, &[(TIMEOUT_METADATA, timeout_millis)])
            .await
            .expect("a stream");
        assert_eq!(stream.reply().await.as_deref(), Ok("+READY\r\n"));
        stream
    }

    /// Returns the gRPC status of a refusal.
    pub async fn open(
        addr: SocketAddr,
        path: &str,
        headers: &[(&str, &str)],
    ) -> Result<ServiceStream, u32> {
        let socket = TcpStream::connect(addr).await.expect("a connection");
        socket.set_nodelay(true).expect("an option");
        let (mut client, connection) = h2::client::handshake(socket).await.expect("HTTP/2");
        tokio::spawn(connection);
        let request = http::Request::post(format!("http://store{path}"));
        let request = headers.iter().fold(request, |request, (name, value)| {
            request.header(*name, *value)
        });
        let (response, send) = client
            .send_request(request.body(()).expect("a request"), false)
            .expect("a stream");
        let (head, receive) = response.await.expect("a response").into_parts();
        match status_in(&head.headers) {
            Some(status) => Err(status),
            None => Ok(ServiceStream {
                send,
                receive,
                unread: Vec::new(),
                replies: VecDeque::new(),
            }),
        }
    }

    /// Sends bytes without framing.
    pub fn send_raw(&mut self, bytes: &[u8]) {
        self.send
            .send_data(Bytes::copy_from_slice(bytes), false)
            .expect("an open stream");
    }

    pub fn send_message(&mut self, message: &[u8]) {
        let length = u32::try_from(message.len())
            .expect("a length")
            .to_be_bytes();
        self.send_raw(&[&[0], &length[..], message].concat());
    }

    pub fn send(&mut self, words: &[impl AsRef<[u8]>]) {
        let mut message = Vec::new();
        encode_command(&mut message, words);
        self.send_message(&message);
    }

    /// Sends a command, and returns the next reply.
    pub async fn ask(&mut self, words: &[impl AsRef<[u8]>]) -> String {
        self.send(words);
        self.reply().await.expect("a reply")
    }

    /// The next RESP value as text, or the gRPC status with which the stream has ended.
    pub async fn reply(&mut self) -> Result<String, u32> {
        while self.replies.is_empty() {
            let message = self.message().await?;
            let mut rest = message.as_slice();
            while !rest.is_empty() {
                let (_, after) = decode(rest).expect("whole replies");
                self.replies.push_back(
                    String::from_utf8_lossy(&rest[..rest.len() - after.len()]).into_owned(),
                );
                rest = after;
            }
        }
        Ok(self.replies.pop_front().expect("a reply"))
    }

    /// The next message, or the gRPC status with which the stream has ended.
    pub async fn message(&mut self) -> Result<Vec<u8>, u32> {
        loop {
            if let [0, a, b, c, d, rest @ ..] = self.unread.as_slice()
                && let Some(message) = rest.get(..u32::from_be_bytes([*a, *b, *c, *d]) as usize)
            {
                let message = message.to_vec();
                self.unread.drain(..5 + message.len());
                return Ok(message);
            }
            let Some(chunk) = timeout(PATIENCE, self.receive.data())
                .await
                .expect("a message in time")
            else {
                let trailers = self
                    .receive
                    .trailers()
                    .await
                    .expect("an orderly end")
                    .expect("trailers");
                return Err(status_in(&trailers).expect("a status"));
            };
            let chunk = chunk.expect("no reset");
            // The stream may have ended behind this chunk.
            let _ = self.receive.flow_control().release_capacity(chunk.len());
            self.unread.extend_from_slice(&chunk);
        }
    }
}

fn status_in(lines: &http::HeaderMap) -> Option<u32> {
    lines.get("grpc-status")?.to_str().ok()?.parse().ok()
}

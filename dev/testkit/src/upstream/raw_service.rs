//! A TCP upstream that sends exact bytes and then ends the connection as configured.

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::{Arc, Mutex};

use tokio::net::TcpStream;

use crate::client::h1::{H1, push_line};
use crate::fake_service::{Recorder, Seen};
use crate::{Port, Server};

/// What happens to the connection after the bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Stays open for the next request.
    KeepOpen,
    Close,
    /// A TCP reset; bytes that the kernel has not sent yet are lost.
    Reset,
    /// Stays open and sends nothing.
    HangForever,
}

/// The bytes to send and how to end the connection.
#[derive(Clone, Debug)]
pub struct RawReply {
    pub bytes: Vec<u8>,
    pub end: End,
}

impl RawReply {
    pub fn new(bytes: impl AsRef<[u8]>, end: End) -> RawReply {
        RawReply {
            bytes: bytes.as_ref().to_vec(),
            end,
        }
    }

    pub fn reset_before_response() -> RawReply {
        Self::new("", End::Reset)
    }

    pub fn hang() -> RawReply {
        Self::new("", End::HangForever)
    }

    /// A 200 that declares `length` body bytes but sends only `body`.
    pub fn truncated(length: usize, body: &[u8], end: End) -> RawReply {
        let mut bytes = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n").into_bytes();
        bytes.extend_from_slice(body);
        RawReply { bytes, end }
    }

    /// A whole, ordinary response on a connection that stays open.
    pub fn whole(status: u16, headers: &[(&str, &[u8])], body: &[u8]) -> RawReply {
        let mut bytes = format!(
            "HTTP/1.1 {status} Status\r\ncontent-length: {}\r\n",
            body.len()
        )
        .into_bytes();
        for (name, value) in headers {
            push_line(&mut bytes, name.as_bytes(), value);
        }
        bytes.extend_from_slice(b"\r\n");
        bytes.extend_from_slice(body);
        Self::new(bytes, End::KeepOpen)
    }
}

type Answer = Arc<dyn Fn(&Seen, usize) -> RawReply + Send + Sync>;

/// The raw upstream; HTTP/1.1 only. It stops when it is dropped.
pub struct RawService {
    server: Server,
    recorder: Recorder,
    answer: Arc<Mutex<Answer>>,
}

impl Deref for RawService {
    type Target = Recorder;

    fn deref(&self) -> &Recorder {
        &self.recorder
    }
}

impl RawService {
    /// Sends the same reply to every request.
    pub async fn start(reply: RawReply) -> RawService {
        Self::start_with(move |_, _| reply.clone()).await
    }

    /// `answer` receives the request and the 1-based execution number for its key and path.
    pub async fn start_with(
        answer: impl Fn(&Seen, usize) -> RawReply + Send + Sync + 'static,
    ) -> RawService {
        let recorder = Recorder::default();
        let answer: Arc<Mutex<Answer>> = Arc::new(Mutex::new(Arc::new(answer)));
        let (for_server, for_requests) = (recorder.clone(), answer.clone());
        let serve = move |stream| serve(stream, for_server.clone(), for_requests.clone());
        RawService {
            server: Server::start(Port::new().listen(), serve),
            recorder,
            answer,
        }
    }

    pub fn addr(&self) -> SocketAddr {
        self.server.addr
    }

    pub fn set(&self, reply: RawReply) {
        *self.answer.lock().unwrap() = Arc::new(move |_, _| reply.clone());
    }
}

async fn serve(stream: TcpStream, recorder: Recorder, answer: Arc<Mutex<Answer>>) {
    let mut connection = H1::over(stream);
    while let Some(mut seen) = read_request(&mut connection).await {
        let nth = recorder.record(&mut seen);
        if !seen.complete {
            return;
        }
        let answer = answer.lock().unwrap().clone();
        let reply = answer(&seen, nth);
        if connection.write_raw(&reply.bytes).await.is_err() {
            return;
        }
        match reply.end {
            End::KeepOpen => {}
            End::Close => return,
            End::Reset => return connection.abort(),
            End::HangForever => {
                // Reading notices the peer's close, so that the socket doesn't outlive the test.
                while let Ok(true) = connection.fill().await {}
                return;
            }
        }
    }
}

/// Returns `None` if no readable request arrives.
pub(crate) async fn read_request(connection: &mut H1) -> Option<Seen> {
    let (start, headers) = connection.read_request_head().await.ok()?;
    let mut start = start.split(' ').map(str::to_owned);
    let rest = connection.read_response().await;
    let (complete, rest) = (rest.is_ok(), rest.unwrap_or_default());
    let mut seen = Seen {
        method: start.next()?,
        path: start.next()?,
        authority: String::new(),
        headers,
        body: rest.body,
        trailers: rest.trailers.unwrap_or_default(),
        complete,
    };
    seen.authority = seen.header("host").unwrap_or_default().to_owned();
    Some(seen)
}

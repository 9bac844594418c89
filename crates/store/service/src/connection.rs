//! One HTTP/2 connection: admits its streams, and lets them move before it closes.
//!
//! A retired connection is about to close: it admits no new stream, and its streams are asked to
//! move to another.

use std::convert::Infallible;
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderValue, Method, Request, Response};
use http_body_util::{Either, Empty};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use idempotency::store::redis::service::{PATH, TIMEOUT_METADATA};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use crate::metrics::Counted;
use crate::refusal::{
    MALFORMED, NO_TOKEN, NOT_HTTP2, OfStream, TOO_MANY_STREAMS, WRONG_PATH, WRONG_TOKEN,
};
use crate::reply::Frames;
use crate::settings::{STORE_DIGEST_HEADER, STORE_PATH};
use crate::state::State;
use crate::stream::{MAX_TIMEOUT, RETIRED, Stream, status_lines};
use crate::token;

/// A silent peer gets a ping after this time, and as long again to answer it.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
const MAX_STREAMS: u32 = 1024;
/// HTTP/2's windows for commands that the service has not read. One stream that waits leaves room
/// for the others.
const STREAM_WINDOW: u32 = 256 << 10;
const CONNECTION_WINDOW: u32 = 1 << 20;
const MAX_HEADER_BYTES: u32 = 64 << 10;
/// How HTTP/2 without TLS begins.
const PREFACE: &[u8] = b"PRI * HTTP/2.0";

struct Connection {
    state: Arc<State>,
    is_retired: watch::Sender<bool>,
    has_admitted: AtomicBool,
}

/// A stream that may begin.
struct Admission {
    filter_timeout: Option<Duration>,
    /// Keeps the stream in the gauge of open streams until it is dropped.
    counted: Counted,
}

pub trait Socket: AsyncRead + AsyncWrite + Unpin + Send + 'static {
    /// Sets the socket up, and returns whether the peer speaks HTTP/2.
    fn prepare(&self, state: &State) -> impl Future<Output = bool> + Send;
}

impl Socket for TcpStream {
    /// Peeks at the first bytes for HTTP/2's preface. A peer that sends nothing, such as a TCP
    /// probe, is not counted as a refusal.
    async fn prepare(&self, state: &State) -> bool {
        // With Nagle's algorithm, a reply would wait for the acknowledgement of the one before it.
        let _ = self.set_nodelay(true);

        let mut bytes = [0; PREFACE.len()];
        let Ok(length @ 1..) = self.peek(&mut bytes).await else {
            return false;
        };

        let is_http2 = bytes.get(..length) == PREFACE.get(..length);
        if !is_http2 {
            state.metrics.report_refusal(&NOT_HTTP2);
        }
        is_http2
    }
}

impl Socket for UnixStream {
    /// Only the Envoy of `run` reaches it.
    async fn prepare(&self, _: &State) -> bool {
        true
    }
}

/// Serves a connection until it closes or is retired: when `stop` changes, it is too old or unused,
/// or its peer doesn't read. The streams of a retired connection get some time to move to another.
pub async fn serve(socket: impl Socket, state: Arc<State>, mut stop: watch::Receiver<()>) {
    let patience = state.settings.limits.patience;
    let max_age = state.settings.max_connection_age;
    let connection = Connection {
        state,
        is_retired: watch::Sender::new(false),
        has_admitted: false.into(),
    };

    let mut is_retired = connection.is_retired.subscribe();
    let mut retirement = pin!(async {
        tokio::select! {
            _ = stop.changed() => {}
            _ = is_retired.changed() => {}
            () = sleep(max_age) => {}
            () = connection.stays_unused_for(patience) => {}
        }
    });

    tokio::select! {
        is_http2 = socket.prepare(&connection.state) => if !is_http2 { return },
        () = &mut retirement => return,
    }

    let service = service_fn(|request| ready(Ok::<_, Infallible>(connection.answer(request))));
    let mut http2 = pin!(
        Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .max_concurrent_streams(MAX_STREAMS)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_header_list_size(MAX_HEADER_BYTES)
            .serve_connection(TokioIo::new(socket), service)
    );
    tokio::select! {
        _ = &mut http2 => return,
        () = &mut retirement => {}
    }

    if connection.has_admitted.load(Ordering::Relaxed) {
        // GOAWAY goes first, so that the streams which move get another connection.
        http2.as_mut().graceful_shutdown();
        connection.is_retired.send_replace(true);
        let _ = timeout(patience + MAX_TIMEOUT, http2).await;
    }
}

impl Connection {
    /// Completes after `time` if no stream has been admitted by then, and otherwise never.
    async fn stays_unused_for(&self, time: Duration) {
        sleep(time).await;
        if self.has_admitted.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
    }

    /// Starts the stream that a request opens, or refuses it with a gRPC status in the headers.
    fn answer(&self, request: Request<Incoming>) -> Response<Either<Frames, Empty<Bytes>>> {
        if request.method() == Method::GET && request.uri().path() == STORE_PATH {
            return self.identify_store();
        }

        let admitted = match self.admit(&request) {
            Ok(_) if *self.is_retired.borrow() => Err(RETIRED),
            Ok(admission) => Ok(admission),
            Err(refusal) => {
                self.state.metrics.report_refusal(&refusal);
                Err((refusal.code, refusal.text))
            }
        };

        let mut response = Response::new(Either::Right(Empty::new()));
        match admitted {
            Ok(admission) => {
                *response.body_mut() =
                    Either::Left(self.spawn_stream(request.into_body(), admission))
            }
            Err(end) => *response.headers_mut() = status_lines(end),
        }

        response
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        response
    }

    fn identify_store(&self) -> Response<Either<Frames, Empty<Bytes>>> {
        let mut response = Response::new(Either::Right(Empty::new()));
        if let Ok(digest) = HeaderValue::from_str(&self.state.settings.store_digest) {
            response.headers_mut().insert(STORE_DIGEST_HEADER, digest);
        }
        response
    }

    /// Starts the task of a stream, and returns the body of its response.
    fn spawn_stream(&self, commands: Incoming, admission: Admission) -> Frames {
        let Admission {
            filter_timeout,
            counted,
        } = admission;
        self.has_admitted.store(true, Ordering::Relaxed);

        let (frames, body) = mpsc::channel(1);
        let stream = Stream {
            state: Arc::clone(&self.state),
            filter_timeout,
            is_retired: self.is_retired.clone(),
            frames,
        };
        tokio::spawn(async move {
            stream.run(commands).await;
            drop(counted);
        });

        Frames(body)
    }

    /// Checks the path, the token and the timeout of a stream, and counts it.
    fn admit(&self, request: &Request<Incoming>) -> Result<Admission, OfStream> {
        let State {
            settings, metrics, ..
        } = &*self.state;

        if request.method() != Method::POST || request.uri().path() != PATH {
            return Err(WRONG_PATH);
        }
        if !settings.tokens.is_empty() {
            let authorization = request.headers().get(AUTHORIZATION).ok_or(NO_TOKEN)?;
            if !token::is_among(authorization.as_bytes(), &settings.tokens) {
                return Err(WRONG_TOKEN);
            }
        }

        let filter_timeout = match request.headers().get(TIMEOUT_METADATA) {
            Some(value) => Some(parse_timeout(value).ok_or(MALFORMED)?),
            None => None,
        };
        let counted = Counted::increment_below(&metrics.streams, settings.limits.streams)
            .ok_or(TOO_MANY_STREAMS)?;
        Ok(Admission {
            filter_timeout,
            counted,
        })
    }
}

fn parse_timeout(value: &HeaderValue) -> Option<Duration> {
    let millis: u32 = value.to_str().ok()?.parse().ok()?;
    Some(Duration::from_millis(millis.into()))
}

//! The benchmark's upstream. It counts requests and returns the same 200 bytes, immediately unless
//! a header asks for a delay. `/count` tells the number, and [`PAYMENT`] and [`ORDER`] answer with
//! JSON.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, LOCATION};
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use testkit::grpc;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;

use crate::Fallible;

/// The length of each answer's body, in bytes.
pub const ANSWER: usize = 200;

/// The path of a response of 209 bytes, which hardly compresses.
pub const PAYMENT: &str = "/payments";
/// The path of a response of 2,859 bytes.
pub const ORDER: &str = "/orders";

/// A request with this header waits for [`release`].
pub const HOLD: &str = "x-hold";
/// This header delays the response, in milliseconds.
pub const WORK: &str = "x-work-ms";

static EXECUTED: AtomicU64 = AtomicU64::new(0);
static HELD: AtomicU64 = AtomicU64::new(0);

/// Returns the execution count.
pub fn executed() -> u64 {
    EXECUTED.load(Ordering::SeqCst)
}

/// How many requests wait.
pub fn held() -> u64 {
    HELD.load(Ordering::SeqCst)
}

/// Releases all held requests.
pub fn release() {
    barrier().send_modify(|passed| *passed += 1);
}

fn barrier() -> &'static watch::Sender<u64> {
    static BARRIER: OnceLock<watch::Sender<u64>> = OnceLock::new();
    BARRIER.get_or_init(|| watch::Sender::new(0))
}

/// Starts the service on a background thread.
pub fn start() -> Fallible<SocketAddr> {
    serve(|stream| http1::Builder::new().serve_connection(TokioIo::new(stream), service_fn(answer)))
}

/// The same for HTTP/2 and gRPC.
pub fn start_http2() -> Fallible<SocketAddr> {
    let server = || http2::Builder::new(TokioExecutor::new());
    serve(move |stream| server().serve_connection(TokioIo::new(stream), service_fn(answer_call)))
}

fn serve<Served>(connection: impl Fn(TcpStream) -> Served + Send + 'static) -> Fallible<SocketAddr>
where
    Served: Future<Output = hyper::Result<()>> + Send + 'static,
{
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || -> Fallible<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async {
            let socket = TcpSocket::new_v4()?;
            socket.bind(([127, 0, 0, 1], 0).into())?;
            // Envoy opens up to 2,000 connections at once.
            let listener = socket.listen(4096)?;
            sender.send(listener.local_addr()?)?;
            loop {
                let (stream, _) = listener.accept().await?;
                stream.set_nodelay(true)?;
                tokio::spawn(connection(stream));
            }
        })
    });
    Ok(receiver.recv()?)
}

async fn answer(request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    if request.uri().path() == "/count" {
        return Ok(Response::new(executed().to_string().into()));
    }
    EXECUTED.fetch_add(1, Ordering::SeqCst);
    let response = response_to(request.uri().path());
    let waits = request.headers().contains_key(HOLD);
    let work = request
        .headers()
        .get(WORK)
        .and_then(|value| value.to_str().ok()?.parse().ok());
    // The service reads the whole request first, and doesn't answer a truncated one.
    let _ = request.into_body().collect().await;
    if waits {
        let mut passed = barrier().subscribe();
        passed.mark_unchanged();
        HELD.fetch_add(1, Ordering::SeqCst);
        let _ = passed.changed().await;
        HELD.fetch_sub(1, Ordering::SeqCst);
    }
    if let Some(millis) = work {
        tokio::time::sleep(Duration::from_millis(millis)).await;
    }
    Ok(response)
}

fn response_to(path: &str) -> Response<Full<Bytes>> {
    const JSON: &str = "application/json";
    let (body, media_type, location): (&[u8], _, _) = match path {
        PAYMENT => (
            include_bytes!("../samples/payment.json"),
            JSON,
            Some("/payments/pay_8fK2mQx7LzR4tVb9NcW1sYhD"),
        ),
        ORDER => (
            include_bytes!("../samples/order.json"),
            JSON,
            Some("/orders/ord_u8jzPde0IgxLd6GncfBAepfJ"),
        ),
        _ => (&[b'a'; ANSWER], "text/plain", None),
    };
    let mut response = Response::new(Full::new(Bytes::from_static(body)));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
        .headers_mut()
        .extend(location.map(|location| (LOCATION, HeaderValue::from_static(location))));
    response
}

/// Answers a gRPC call with as many bytes as any other request, and with a status in the trailers.
async fn answer_call(
    request: Request<Incoming>,
) -> Result<Response<BoxBody<Bytes, Infallible>>, Infallible> {
    let is_grpc = request
        .headers()
        .get(CONTENT_TYPE)
        .is_some_and(|value| value == grpc::CONTENT_TYPE);
    let mut response = answer(request).await?.map(BodyExt::boxed);
    if is_grpc {
        let status =
            HeaderMap::from_iter([(HeaderName::from_static("grpc-status"), HeaderValue::from(0))]);
        // `map_frame` hides the length, so that the response has no `content-length`, as those of
        // gRPC's libraries.
        let message = Full::from(grpc::frame([b'a'; ANSWER - grpc::PREFIX]))
            .map_frame(std::convert::identity);
        *response.body_mut() = message
            .with_trailers(std::future::ready(Some(Ok(status))))
            .boxed();
        response
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static(grpc::CONTENT_TYPE));
    }
    Ok(response)
}

//! Answers probes and scrapes over HTTP/1.1.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::header::{ALLOW, CONTENT_TYPE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::accept::accept;

/// A further connection replaces the oldest, so idle connections can't keep a probe out.
const MAX_CONNECTIONS: usize = 64;
/// A connection carries one request, within this time.
const LIFETIME: Duration = Duration::from_secs(10);
const MAX_HEAD_BYTES: usize = 16 << 10;

const PLAIN: &str = "text/plain; charset=utf-8";

/// A process that answers `/healthz`, `/readyz` and `/metrics`.
pub trait HealthSource: Send + Sync {
    /// Why it should get no new work.
    fn not_ready_reason(&self) -> Option<&'static str>;

    /// The content type and the text of its metrics, if it has them now.
    fn metrics(&self) -> BoxFuture<'_, Option<(&'static str, String)>>;
}

/// Answers probes and scrapes, and never returns.
pub async fn serve_probes(listener: TcpListener, probed: Arc<dyn HealthSource>) {
    let mut open: VecDeque<JoinHandle<()>> = VecDeque::new();
    loop {
        let (socket, _) = accept(|| listener.accept()).await;

        open.retain(|task| !task.is_finished());
        if open.len() >= MAX_CONNECTIONS
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
        }

        open.push_back(tokio::spawn(serve(socket, Arc::clone(&probed))));
    }
}

/// Answers one request on a connection, and closes it after `LIFETIME` at the latest.
async fn serve(socket: TcpStream, probed: Arc<dyn HealthSource>) {
    let service = service_fn(|request: Request<_>| {
        let head = request.map(drop);
        let probed = Arc::clone(&probed);
        async move { Ok::<_, Infallible>(answer(&head, &*probed).await) }
    });

    let http1 = Builder::new()
        .keep_alive(false)
        .max_buf_size(MAX_HEAD_BYTES)
        .serve_connection(TokioIo::new(socket), service);
    let _ = timeout(LIFETIME, http1).await;
}

async fn answer(request: &Request<()>, probed: &dyn HealthSource) -> Response<String> {
    let plain = |status, line: &str| response(status, PLAIN, format!("{line}\n"));

    if ![Method::GET, Method::HEAD].contains(request.method()) {
        let mut refusal = plain(StatusCode::METHOD_NOT_ALLOWED, "expected GET");
        refusal
            .headers_mut()
            .insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return refusal;
    }

    let not_ready_reason = probed.not_ready_reason();
    match request.uri().path() {
        "/healthz" => plain(StatusCode::OK, "ok"),
        "/readyz" => match not_ready_reason {
            None => plain(StatusCode::OK, "ok"),
            Some(why) => plain(StatusCode::SERVICE_UNAVAILABLE, why),
        },
        "/metrics" => match probed.metrics().await {
            Some((content_type, text)) => response(StatusCode::OK, content_type, text),
            None => plain(
                StatusCode::SERVICE_UNAVAILABLE,
                "there are no metrics at the moment",
            ),
        },
        _ => plain(
            StatusCode::NOT_FOUND,
            "expected /healthz, /readyz or /metrics",
        ),
    }
}

fn response(status: StatusCode, content_type: &'static str, body: String) -> Response<String> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

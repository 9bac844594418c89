//! Answers probes and scrapes over HTTP/1.1.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use http::header::{ALLOW, CONTENT_TYPE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::state::State;

/// A connection carries one request, within this time.
const LIFETIME: Duration = Duration::from_secs(10);
const MAX_HEAD_BYTES: usize = 16 << 10;

const PLAIN: &str = "text/plain; charset=utf-8";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub async fn serve(socket: TcpStream, state: Arc<State>) {
    let service = service_fn(|request| ready(Ok::<_, Infallible>(answer(&request, &state))));
    let http1 = Builder::new()
        .keep_alive(false)
        .max_buf_size(MAX_HEAD_BYTES)
        .serve_connection(TokioIo::new(socket), service);
    let _ = timeout(LIFETIME, http1).await;
}

fn answer<B>(request: &Request<B>, state: &State) -> Response<String> {
    let plain = |status, line: &str| response(status, PLAIN, format!("{line}\n"));
    if ![Method::GET, Method::HEAD].contains(request.method()) {
        let mut refusal = plain(StatusCode::METHOD_NOT_ALLOWED, "expected GET");
        refusal.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return refusal;
    }
    match (request.uri().path(), state.unreadiness()) {
        ("/healthz", _) | ("/readyz", None) => plain(StatusCode::OK, "ok"),
        ("/readyz", Some(why)) => plain(StatusCode::SERVICE_UNAVAILABLE, why),
        ("/metrics", _) => response(StatusCode::OK, OPEN_METRICS, state.metrics.text()),
        _ => plain(StatusCode::NOT_FOUND, "expected /healthz, /readyz or /metrics"),
    }
}

fn response(status: StatusCode, content_type: &'static str, body: String) -> Response<String> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

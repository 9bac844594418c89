//! Sends one request, and records what came back and when.

use std::future::poll_fn;
use std::io::Read as _;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use flate2::read::MultiGzDecoder;
use hyper::body::{Body as _, Bytes};
use idempotency::config::RefusalClass;
use idempotency_grpc::Status;
use reqwest::header::{CONTENT_ENCODING, CONTENT_LENGTH, HeaderMap};
use reqwest::{StatusCode, Version};
use tokio::sync::{Barrier, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::call;
use crate::client::describe;
use crate::request::Request;
use crate::timed_body::TimedBody;

const MAX_BODY_MIB: usize = 8;
/// How long the requests of a race wait for one that can't connect.
const MAX_BARRIER_WAIT: Duration = Duration::from_secs(2);

/// A request with its part in a check.
#[derive(Clone)]
pub struct Step {
    pub label: &'static str,
    /// How often the request is sent at most, not counting the filter's `in-flight` refusals. This
    /// bounds the executions that it can cause.
    pub times: usize,
    pub request: Request,
}

/// A request that was sent, and its response or error.
#[derive(Clone)]
pub struct Exchange {
    pub step: Step,
    /// When the end of the request was handed to the connection.
    pub sent: Instant,
    pub response: Result<Response, NoResponse>,
}

#[derive(Clone)]
pub struct Response {
    pub version: Version,
    pub status: StatusCode,
    pub headers: HeaderMap,
    /// The body, decompressed if it was gzip.
    pub body: Bytes,
    pub trailers: HeaderMap,
    /// The request was a gRPC call.
    pub is_call: bool,
    /// When its head arrived.
    pub arrived: Instant,
}

impl Response {
    /// A header, or else a trailer.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .get(name)
            .or_else(|| self.trailers.get(name))?
            .to_str()
            .ok()
    }

    /// The fields that end the response. A response without body and trailers has them in its head.
    pub fn final_fields(&self) -> &HeaderMap {
        if self.body.is_empty() && self.trailers.is_empty() {
            &self.headers
        } else {
            &self.trailers
        }
    }

    pub fn grpc_status(&self) -> Option<Status> {
        if !self.is_call {
            return None;
        }

        Status::read(|name| Some(self.final_fields().get(name)?.as_bytes()))
    }

    /// A call that began like a success, and never said how it ended.
    pub fn lacks_grpc_status(&self) -> bool {
        self.is_call && self.status.is_success() && self.grpc_status().is_none()
    }

    /// The status by which the checks classify the response: for a call, the HTTP status that means
    /// the same as its `grpc-status`.
    pub fn effective_status(&self) -> StatusCode {
        if self.is_call && self.status.is_success() {
            call::as_http(self.grpc_status().as_ref())
        } else {
            self.status
        }
    }

    fn status_in_words(&self) -> String {
        let status = self.status.as_u16();
        match self.grpc_status() {
            Some(grpc_status) => grpc_status.to_string(),
            None if self.lacks_grpc_status() => format!("{status} without grpc-status"),
            None => status.to_string(),
        }
    }

    /// The kind of error, if it comes from this project's filter. `failed` means that the key's
    /// first execution failed or has an unknown outcome.
    pub fn filter_refusal(&self) -> Option<&str> {
        self.header("x-idempotency-refusal")
    }

    /// The `reason` of a refusal of the filter: that of its problem details, or of a call's status.
    pub fn refusal_reason(&self) -> Option<String> {
        if self.is_call {
            return call::refusal_reason(self.final_fields());
        }

        let problem: serde_json::Value = serde_json::from_slice(&self.body).ok()?;
        problem.get("reason")?.as_str().map(str::to_owned)
    }

    /// Whether the response says that the request was carried out, by a 2xx or a 303. No other
    /// redirect says so, and a refusal of the filter is no result even with a 2xx.
    pub fn is_result(&self) -> bool {
        let status = self.effective_status();
        (status.is_success() || (status == StatusCode::SEE_OTHER && !self.is_call))
            && self.filter_refusal().is_none()
    }

    /// Whether the response rejects the request itself, and not its credentials or timing, and is
    /// no fault of the server. The filter's statuses are configurable, so its refusal header counts
    /// first.
    pub fn rejects_request(&self) -> bool {
        match self.filter_refusal() {
            // `failed` is also the filter's answer to an execution that gave none. A call gets the
            // same status for both.
            Some("failed") if self.is_call => false,
            Some("failed") | None => {
                let status = self.effective_status();
                status.is_client_error() && ![401, 403, 407, 408, 429].contains(&status.as_u16())
            }
            Some(kind) => !matches!(
                RefusalClass::from_kind(kind.as_bytes()),
                Some(
                    RefusalClass::SlowClient
                        | RefusalClass::Unavailable
                        | RefusalClass::Misconfigured
                )
            ),
        }
    }

    /// Whether the response says that another request with this key is still running.
    pub fn is_in_flight(&self) -> bool {
        match self.filter_refusal() {
            Some(kind) => kind == "in-flight",
            None => [409, 423, 425].contains(&self.effective_status().as_u16()),
        }
    }
}

impl Exchange {
    /// The response, if it is a result: one which says that the request was carried out. It may be
    /// a replay.
    pub fn result(&self) -> Option<&Response> {
        self.response
            .as_ref()
            .ok()
            .filter(|response| response.is_result())
    }

    /// Whether there is a response, and it passes `test`.
    pub fn response_is(&self, test: impl FnOnce(&Response) -> bool) -> bool {
        self.response.as_ref().is_ok_and(test)
    }

    pub fn latency(&self) -> Duration {
        self.response
            .as_ref()
            .map(|response| response.arrived.duration_since(self.sent))
            .unwrap_or_default()
    }

    /// What came back, in words that fit after "got".
    pub fn answer_in_words(&self) -> String {
        self.response
            .as_ref()
            .map_or_else(|_| "no response".to_owned(), Response::status_in_words)
    }
}

/// When a request is sent, and how long its response is awaited.
#[derive(Clone)]
pub enum Timing {
    Plain,
    /// The body is held back until all requests of this barrier are connected.
    Together(Arc<Barrier>),
    /// The connection is closed this long after the request was sent, unless the response has
    /// begun.
    HangUp(Duration),
}

/// Why an exchange has no response.
#[derive(Debug, Clone, thiserror::Error)]
pub enum NoResponse {
    /// On purpose, by [`Timing::HangUp`].
    #[error("hung up before the response")]
    HungUp,
    #[error("{0}")]
    Failed(String),
}

/// Sends a request once with the given timing, and reads its response. A failure or a hang-up is
/// recorded as the exchange's error.
pub async fn send(step: Step, timing: Timing) -> Exchange {
    let Request {
        client,
        method,
        url,
        headers,
        body,
        ..
    } = step.request.clone();
    let (tell_sent, mut sent) = watch::channel(Instant::now());
    let (barrier, hang_up_after) = match timing {
        Timing::Plain => (None, None),
        Timing::Together(barrier) => (Some(barrier), None),
        Timing::HangUp(hang_up_after) => (None, Some(hang_up_after)),
    };

    let may_start = Box::pin(async move {
        if let Some(barrier) = barrier {
            let _ = timeout(MAX_BARRIER_WAIT, barrier.wait()).await;
        }
    });
    let request = client
        .request(method, url)
        .headers(headers)
        .header(CONTENT_LENGTH, body.len());
    let request = request.body(reqwest::Body::wrap(TimedBody {
        bytes: body,
        may_start,
        tell_sent,
    }));

    let hang_up = async {
        let Some(hang_up_after) = hang_up_after else {
            return std::future::pending().await;
        };
        // `TimedBody` signals when it is dropped, which is once the request is written.
        let _ = sent.changed().await;
        sleep(hang_up_after).await;
    };
    let head = tokio::select! {
        biased;
        head = request.send() => head.map_err(describe).map_err(NoResponse::Failed),
        () = hang_up => Err(NoResponse::HungUp),
    };

    let response = match head {
        Ok(head) => receive(head)
            .await
            .map_err(NoResponse::Failed)
            .map(|response| Response {
                is_call: step.request.is_call(),
                ..response
            }),
        Err(error) => Err(error),
    };

    let sent = *sent.borrow();
    Exchange {
        step,
        sent,
        response,
    }
}

/// Reads the body of a response, up to a limit, and its trailers.
pub async fn receive(head: reqwest::Response) -> Result<Response, String> {
    let arrived = Instant::now();
    let limit = MAX_BODY_MIB << 20;
    let (head, mut frames) = hyper::Response::from(head).into_parts();

    let mut body = Vec::new();
    let mut trailers = HeaderMap::new();
    while body.len() <= limit
        && let Some(frame) = poll_fn(|context| Pin::new(&mut frames).poll_frame(context)).await
    {
        match frame.map_err(describe)?.into_data() {
            Ok(chunk) => body.extend(chunk),
            Err(frame) => trailers = frame.into_trailers().unwrap_or_default(),
        }
    }

    let is_gzip = head
        .headers
        .get(CONTENT_ENCODING)
        .is_some_and(|coding| coding == "gzip");
    if is_gzip && (1..=limit).contains(&body.len()) {
        let coded = std::mem::take(&mut body);
        let mut decoder = MultiGzDecoder::new(coded.as_slice()).take(limit as u64 + 1);
        decoder
            .read_to_end(&mut body)
            .map_err(|error| format!("the response is not gzip: {error}"))?;
    }

    if body.len() > limit {
        return Err(format!("the response is larger than {MAX_BODY_MIB} MiB"));
    }

    Ok(Response {
        version: head.version,
        status: head.status,
        headers: head.headers,
        body: body.into(),
        trailers,
        is_call: false,
        arrived,
    })
}

//! gRPC on top of the HTTP/2 client and the recording upstream: framed messages, statuses, and the
//! details of refusals.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use prost::Message;

use crate::client::message::first_value;
use crate::{Envoy, FakeService, Protocol, Reply, Request, Response, retry_until, unique_key};

pub const CONTENT_TYPE: &str = "application/grpc";
/// The length of a message's prefix.
pub const PREFIX: usize = 5;

/// A message with its prefix: the flag for compression, and the length.
pub fn frame(message: impl AsRef<[u8]>) -> Vec<u8> {
    let message = message.as_ref();
    [
        &[0],
        &u32::try_from(message.len()).unwrap().to_be_bytes()[..],
        message,
    ]
    .concat()
}

/// A protobuf field of wire type 2: a string, bytes or a message.
pub fn field(number: u32, value: impl AsRef<[u8]>) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::bytes::encode(number, &value.as_ref().to_vec(), &mut bytes);
    bytes
}

impl Request {
    /// A unary call.
    pub fn grpc(path: &str, message: impl AsRef<[u8]>) -> Request {
        let head = Request::post(path)
            .header("content-type", CONTENT_TYPE)
            .header("te", "trailers");
        head.no_content_length().body(frame(message))
    }
}

impl Reply {
    /// A head and nothing else so far. Add messages, and end with `grpc_status`.
    pub fn grpc() -> Reply {
        Reply::status(200)
            .header("content-type", CONTENT_TYPE)
            .no_content_length()
    }

    pub fn message(self, message: impl AsRef<[u8]>) -> Reply {
        self.chunk(frame(message))
    }

    pub fn grpc_status(self, code: u32) -> Reply {
        self.trailer("grpc-status", code.to_string())
    }

    pub fn grpc_ok(message: impl AsRef<[u8]>) -> Reply {
        Reply::grpc().message(message).grpc_status(0)
    }

    /// OK, with a message and a trailer `x-execution` that no other response has.
    pub fn grpc_echo() -> Reply {
        let execution = unique_key();
        Reply::grpc_ok(field(1, &execution)).trailer("x-execution", execution)
    }

    /// One head that has the status and ends the stream.
    pub fn trailers_only(code: u32, message: &str) -> Reply {
        Reply::grpc()
            .header("grpc-status", code.to_string())
            .header("grpc-message", message)
    }
}

impl Response {
    /// A trailer's first value. A response without body and trailers has them in its head.
    pub fn trailer(&self, name: &str) -> Option<&str> {
        match &self.trailers {
            Some(trailers) => first_value(trailers, name),
            None if self.body.is_empty() => self.header(name),
            None => None,
        }
    }

    pub fn grpc_status(&self) -> Option<u32> {
        self.trailer("grpc-status")?.parse().ok()
    }

    /// The messages without their prefixes. Panics if the last one is cut.
    pub fn messages(&self) -> Vec<&[u8]> {
        let (mut rest, mut messages) = (self.body.as_slice(), Vec::new());
        while !rest.is_empty() {
            let ([_, length @ ..], after) =
                rest.split_first_chunk::<PREFIX>().expect("a whole prefix");
            let message;
            (message, rest) = after
                .split_at_checked(u32::from_be_bytes(*length) as usize)
                .expect("a whole message");
            messages.push(message);
        }
        messages
    }

    /// The status, and the reason of the `ErrorInfo` in its details, which names the problem of a
    /// refusal.
    pub fn grpc_kind(&self) -> (Option<u32>, Option<String>) {
        let reason = self.trailer("grpc-status-details-bin").and_then(|details| {
            let status = Status::decode(STANDARD_NO_PAD.decode(details).ok()?.as_slice()).ok()?;
            let info = status
                .details
                .iter()
                .find(|any| any.type_url.ends_with("/google.rpc.ErrorInfo"))?;
            Some(ErrorInfo::decode(info.value.as_slice()).ok()?.reason)
        });
        (self.grpc_status(), reason)
    }

    /// Whether this replays the messages and each trailer of `first`.
    pub fn replays_call(&self, first: &Response) -> bool {
        let mut trailers = first.trailers.iter().flatten();
        self.replays(first)
            && self.grpc_status() == first.grpc_status()
            && trailers.all(|line| {
                self.trailers
                    .as_ref()
                    .unwrap_or(&self.headers)
                    .contains(line)
            })
    }
}

/// Builds the [`Response::grpc_kind`] of a refusal.
pub fn refusal(code: u32, problem: &str) -> (Option<u32>, Option<String>) {
    (Some(code), Some(problem.to_owned()))
}

/// A new key, and a call with it.
pub fn new_call(path: &str) -> (String, Request) {
    let key = unique_key();
    (
        key.clone(),
        Request::grpc(path, field(1, "amount=1")).key(key),
    )
}

pub async fn call(envoy: &Envoy, request: &Request) -> Response {
    crate::ask(envoy, Protocol::Http2, request).await
}

/// Retries while the key is in flight.
pub async fn call_until_decided(envoy: &Envoy, request: &Request) -> Response {
    let is_final = |answer: &Response| answer.grpc_kind() != refusal(14, "in-flight");
    let (answer, _) = retry_until(envoy.addr(), Protocol::Http2, request, is_final).await;
    answer
}

/// Asserts that a retry immediately replays `first`, and that the key executed once.
pub async fn assert_replayed(
    envoy: &Envoy,
    service: &FakeService,
    request: &Request,
    first: &Response,
) {
    let retry = call(envoy, request).await;
    assert!(
        !first.is_replay() && retry.replays_call(first),
        "{}: {first:?}, then {retry:?}",
        request.path
    );
    assert_eq!(
        service.executions_of(request.value("idempotency-key").expect("a key")),
        1,
        "{}",
        request.path
    );
}

/// `google.rpc.Status`
#[derive(Message)]
struct Status {
    #[prost(message, repeated, tag = "3")]
    details: Vec<prost_types::Any>,
}

/// `google.rpc.ErrorInfo`
#[derive(Message)]
struct ErrorInfo {
    #[prost(string, tag = "1")]
    reason: String,
}

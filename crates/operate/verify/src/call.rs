//! What differs if the request is a unary gRPC call.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine as _};
use idempotency::http::grpc::Code;
use idempotency::request::grpc::unary_message;
use idempotency_grpc::{self as grpc, Status};
use prost::Message as _;
use reqwest::StatusCode;
use reqwest::header::{CONTENT_TYPE, HOST, HeaderMap, HeaderValue, TE};

use crate::curl::{Protocol, Transfer};
use crate::fields::PROBE;

/// Protobuf reserves this number, so no service has a field with it.
const PROBE_FIELD: u32 = 19_999;

/// The details of a `google.rpc.Status`.
#[derive(prost::Message)]
struct StatusDetails {
    #[prost(message, repeated, tag = "3")]
    details: Vec<Detail>,
}

/// A `google.protobuf.Any`, in which the filter always puts an `ErrorInfo`.
#[derive(prost::Message)]
struct Detail {
    #[prost(message, optional, tag = "2")]
    info: Option<ErrorInfo>,
}

/// The metadata of a `google.rpc.ErrorInfo`.
#[derive(prost::Message)]
struct ErrorInfo {
    #[prost(btree_map = "string, string", tag = "3")]
    metadata: BTreeMap<String, String>,
}

/// Reads the `reason` from the fields that end a call which the filter has refused.
pub fn refusal_reason(fields: &HeaderMap) -> Option<String> {
    let encoded = fields.get("grpc-status-details-bin")?;
    let bytes = BASE64_STANDARD_NO_PAD.decode(encoded).ok()?;
    let status = StatusDetails::decode(bytes.as_slice()).ok()?;

    status
        .details
        .into_iter()
        .find_map(|detail| detail.info?.metadata.remove("reason"))
}

fn content_type(headers: &HeaderMap) -> &[u8] {
    headers
        .get(CONTENT_TYPE)
        .map(HeaderValue::as_bytes)
        .unwrap_or_default()
}

pub fn is_call(headers: &HeaderMap) -> bool {
    grpc::is_grpc(content_type(headers))
}

/// Validates a gRPC call, and adds what every gRPC client sends: HTTP/2 and `te: trailers`. Refuses
/// gRPC-Web, and leaves other requests as they are.
pub fn prepare(
    headers: &mut HeaderMap,
    body: &[u8],
    transfer: &mut Transfer,
) -> Result<(), String> {
    if content_type(headers)
        .to_ascii_lowercase()
        .starts_with(b"application/grpc-web")
    {
        return Err(
            "gRPC-Web is not read: send the same call with content-type: application/grpc"
                .to_owned(),
        );
    }
    if !is_call(headers) {
        return Ok(());
    }

    unary_message(body).map_err(|why| {
        format!("{why}: give one message behind its prefix (a zero byte, and its length in 4 bytes) with --data-binary @FILE")
    })?;
    if transfer.protocol == Protocol::Http1 {
        return Err("gRPC needs HTTP/2: leave out --http1.1".to_owned());
    }
    if headers.contains_key(HOST) {
        return Err("for gRPC, put the host into the URL and use --resolve".to_owned());
    }

    transfer.protocol = Protocol::Http2;
    headers.insert(TE, HeaderValue::from_static("trailers"));
    Ok(())
}

/// The body with the field `PROBE_FIELD` added to its message, which changes the fingerprint and
/// nothing for the service. `None` unless the message is uncompressed protobuf.
pub fn with_probe(headers: &HeaderMap, body: &[u8]) -> Option<Vec<u8>> {
    let message = unary_message(body).ok()?;
    if message.is_compressed
        || !grpc::is_protobuf(content_type(headers))
        || !grpc::has_fields(message.bytes)
    {
        return None;
    }

    let mut changed = message.bytes.to_vec();
    prost::encoding::string::encode(PROBE_FIELD, &PROBE.to_owned(), &mut changed);
    grpc::frame(&changed)
}

/// The HTTP status that means the same to the checks. A call without a status has failed.
pub fn as_http(status: Option<&Status>) -> StatusCode {
    match status.and_then(Status::code).unwrap_or(Code::Unknown) {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument
        | Code::AlreadyExists
        | Code::FailedPrecondition
        | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Aborted => StatusCode::CONFLICT,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Cancelled
        | Code::Unknown
        | Code::DeadlineExceeded
        | Code::Unimplemented
        | Code::Internal
        | Code::Unavailable
        | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_of_a_refusal_is_read_from_the_metadata_of_its_error_info() {
        // An `ErrorInfo` whose own reason is `failed`, with the metadata `request_id` and `reason`.
        let status = "CAkSAm5vGmEKKHR5cGUuZ29vZ2xlYXBpcy5jb20vZ29vZ2xlLnJwYy5FcnJvckluZm8SNQoGZmFpbGVkGg8KCnJlcXVlc3RfaWQSATEaGgoGcmVhc29uEhBvdGhlcl9jcmVkZW50aWFs";
        let mut fields = HeaderMap::new();
        fields.insert("grpc-status-details-bin", HeaderValue::from_static(status));

        assert_eq!(refusal_reason(&fields).as_deref(), Some("other_credential"));
    }
}

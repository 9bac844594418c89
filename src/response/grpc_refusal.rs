//! Encodes a refusal as `grpc-*` headers, with the details of `google.rpc.Status`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;

use super::grpc_call::{GRPC_DETAILS, GRPC_MESSAGE, GRPC_STATUS};
use super::refusal::{Problem, RecordNames};
use crate::encoding::protobuf::{delimited_field, push_varint};
use crate::http::grpc::{Code, encode_message};

/// The `domain` of every refusal's `ErrorInfo`.
const DOMAIN: &str = "envoy-idempotency";
const ERROR_INFO: &str = "type.googleapis.com/google.rpc.ErrorInfo";

impl Problem {
    /// Returns the `grpc-*` headers of the refusal.
    pub(super) fn grpc_headers(
        &self,
        should_retry: bool,
        type_uri: &str,
        names: Option<&RecordNames>,
        request_id: Option<&str>,
    ) -> Vec<(&'static [u8], String)> {
        let code = self.grpc_code();
        let message = format!("{}. {}", self.title(), self.grpc_detail(should_retry));
        let metadata = [
            ("type", Some(type_uri)),
            ("instance", names.map(|names| names.instance.as_str())),
            ("record", names.map(|names| names.record.as_str())),
            ("request_id", request_id),
            ("reason", self.reason()),
            ("original_status", self.original_code().map(Code::name)),
        ];
        let status = rpc_status(code, &message, &error_info(self.kind(), &metadata));

        let mut headers = vec![
            (GRPC_STATUS, code.number().to_string()),
            (GRPC_MESSAGE, encode_message(&message)),
            (GRPC_DETAILS, STANDARD_NO_PAD.encode(status)),
        ];
        if let Some(millis) = self.pushback_ms() {
            headers.push((b"grpc-retry-pushback-ms", millis.to_string()));
        }
        headers
    }
}

/// Encodes a `google.rpc.ErrorInfo`.
fn error_info(reason: &str, metadata: &[(&str, Option<&str>)]) -> Vec<u8> {
    let mut info = [delimited_field(1, reason), delimited_field(2, DOMAIN)].concat();
    for (name, value) in metadata {
        if let Some(value) = value {
            info.extend(delimited_field(
                3,
                [delimited_field(1, name), delimited_field(2, value)].concat(),
            ));
        }
    }
    info
}

/// Encodes a `google.rpc.Status` with one detail.
fn rpc_status(code: Code, message: &str, error_info: &[u8]) -> Vec<u8> {
    const CODE_TAG: u8 = 1 << 3;
    let detail = [
        delimited_field(1, ERROR_INFO),
        delimited_field(2, error_info),
    ]
    .concat();

    let mut status = vec![CODE_TAG];
    push_varint(&mut status, code.number() as usize);
    status.extend(delimited_field(2, message));
    status.extend(delimited_field(3, detail));
    status
}

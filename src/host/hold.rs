//! The role `request_end_hold`, which the Redis link of version 0.1 gives to two filters in a row.
//!
//! The filter's stream to Redis is a gRPC stream. The first of the two filters converts between its
//! messages and plain bytes, as `framing.wat` does in the link of later versions. Both also still
//! serve a filter of version 0.1, which sends plain requests.

use proxy_wasm::types::Action;

use super::hostcalls::{self, Buffer, Map};
use crate::worker::host::HostError;

pub const WARNING: &str = "the role request_end_hold is deprecated: replace the Redis listener with the one in envoy/redis.yaml, which \
    `idempotency envoy-snippet` prints";
/// The filter state by which the first filter tells the second that it converts the stream.
const IS_CONVERTED: &str = "idempotency_link_framing";
/// A gRPC message begins with a flag byte, and its length in four bytes.
const PREFIX_BYTES: usize = 5;

/// Whether the plugin configuration is this role, which has no other field.
pub fn is_asked_for(json: &[u8]) -> bool {
    json.iter()
        .filter(|byte| !byte.is_ascii_whitespace())
        .eq(br#"{"role":"request_end_hold"}"#)
}

/// One stream in one of the two filters. The role is named after holding back the end of the
/// request, which would make `redis_proxy` drop its replies.
#[derive(Clone, Default)]
pub struct Hold {
    /// This filter converts between gRPC messages and plain bytes.
    converts: bool,
    /// The received part of the next message's prefix. The link is an HTTP/1.1 connection, which
    /// may cut a message anywhere.
    prefix: Vec<u8>,
    /// The bytes that the current message still lacks.
    missing_bytes: usize,
}

impl Hold {
    /// Decides whether this filter converts the stream: only the first of the two does, and only
    /// for gRPC.
    pub fn on_request_headers(&mut self) -> Action {
        let is_grpc = hostcalls::header(Map::Request, "content-type")
            .is_some_and(|kind| kind == b"application/grpc");
        self.converts = is_grpc
            && hostcalls::property(IS_CONVERTED) == Ok(None)
            && hostcalls::set_filter_state(IS_CONVERTED, b"1").is_ok();
        Action::Continue
    }

    /// Strips the gRPC framing if this filter converts the stream, and otherwise adds a trailer at
    /// the end. That end would reach `redis_proxy` as a half-close, on which it drops its replies.
    /// The trailer moves the end behind the body, and the next filter holds the trailer.
    pub fn on_request_body(&mut self, size: usize, end: bool) -> Action {
        if self.converts {
            log_failure(self.unframe_request_body(size));
        } else if end {
            let added = hostcalls::add_header(Map::RequestTrailers, "x-end", b"held");
            log_failure(added);
        }
        Action::Continue
    }

    /// Frames each chunk of the replies as a gRPC message, if this filter converts the stream.
    pub fn on_response_body(&self, size: usize) -> Action {
        if self.converts && size > 0 {
            let [a, b, c, d] = u32::try_from(size).unwrap_or(u32::MAX).to_be_bytes();
            log_failure(hostcalls::splice(Buffer::ResponseBody, 0, &[0, a, b, c, d]));
        }
        Action::Continue
    }

    fn unframe_request_body(&mut self, size: usize) -> Result<(), HostError> {
        let messages = hostcalls::buffer(Buffer::RequestBody, 0, size)?;
        hostcalls::splice(Buffer::RequestBody, size, &self.unframe(&messages))
    }

    /// Returns `bytes` without the prefixes of their gRPC messages. A prefix or a message may
    /// continue in the next call.
    fn unframe(&mut self, mut bytes: &[u8]) -> Vec<u8> {
        let mut plain = Vec::with_capacity(bytes.len());

        while !bytes.is_empty() {
            let wanted = if self.missing_bytes > 0 {
                self.missing_bytes
            } else {
                PREFIX_BYTES.saturating_sub(self.prefix.len())
            };
            let (taken, rest) = bytes.split_at_checked(wanted).unwrap_or((bytes, &[]));
            bytes = rest;

            if self.missing_bytes > 0 {
                plain.extend_from_slice(taken);
                self.missing_bytes = self.missing_bytes.saturating_sub(taken.len());
            } else {
                self.prefix.extend_from_slice(taken);
                if let [_, a, b, c, d] = *self.prefix {
                    self.missing_bytes = u32::from_be_bytes([a, b, c, d]) as usize;
                    self.prefix.clear();
                }
            }
        }

        plain
    }
}

fn log_failure(result: Result<(), HostError>) {
    if let Err(HostError(status)) = result {
        log::error!(
            "request_end_hold: Envoy refuses a change to the stream to the store (status {status})"
        );
    }
}

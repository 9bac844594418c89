//! Puts a response of the service, stored or just received, into the form in which the filter can
//! send it to this client.
//!
//! A reply whose `code_details` are `REPLAYED` comes from a record. Any other is the first
//! response, which goes to the client whose request ran.

use super::grpc_call::{GRPC_DETAILS, GRPC_MESSAGE, GRPC_STATUS, GrpcCall};
use super::outcome::ClaimEnd;
use super::refusal::Problem;
use super::replay::{REPLAYED, copy_result_pointers};
use super::reply::{LocalReply, fit_a_reply};
use crate::http::grpc::{Code, STATUS, response_status};
use crate::http::headers::{HeaderBlock, serialize_pairs};
use crate::http::protocol::is_grpc;

type Field<'a> = (&'a [u8], &'a [u8]);

/// The fields that describe a body, and must not reach the head of a response without it.
const BODY_FIELDS: [&[u8]; 3] = [b"content-type", b"content-length", b"content-encoding"];
/// The fields that end a gRPC response.
const STATUS_FIELDS: [&[u8]; 3] = [GRPC_STATUS, GRPC_MESSAGE, GRPC_DETAILS];

/// Adapts `reply` to the request, which is gRPC if there is a `call`. `end` is how the response's
/// claim ends.
///
/// Returns the reply. If it has gRPC messages, also returns the refusal to fall back on where Envoy
/// can't send their body.
///
/// # Errors
/// The problem for a client that can't be given this response.
pub fn adapt(
    reply: LocalReply,
    call: Option<&GrpcCall>,
    end: ClaimEnd,
) -> Result<(LocalReply, Option<Problem>), Problem> {
    if call.is_none() && reply.trailers.is_empty() {
        return Ok((reply, None));
    }

    let status = reply.status;
    let Some(response) = Response::parse(&reply) else {
        return Err(Problem::ResponseNotKept {
            status,
            headers: Vec::new(),
            end,
        });
    };

    let adapted = match call {
        None => response.for_http(reply),
        Some(call) if status == 200 && is_grpc(&response.headers) => response.for_grpc(reply, call),
        Some(call) => response.as_grpc_error(&reply, call),
    };

    let not_kept = || Problem::ResponseNotKept {
        status,
        headers: response.result_headers(),
        end,
    };
    let reply = adapted.ok_or_else(not_kept)?;
    let fallback = (call.is_some() && !reply.body().is_empty()).then(not_kept);
    Ok((reply, fallback))
}

struct Response {
    headers: HeaderBlock,
    trailers: HeaderBlock,
}

impl Response {
    fn parse(reply: &LocalReply) -> Option<Self> {
        Some(Self {
            headers: HeaderBlock::parse(reply.headers.clone()).ok()?,
            trailers: HeaderBlock::parse(reply.trailers.clone()).ok()?,
        })
    }

    fn grpc_status(&self) -> Option<&[u8]> {
        response_status(&self.headers, Some(&self.trailers))
    }

    /// Copies the headers that a tombstone would keep: `Location`, `ETag` and `grpc-status`.
    fn result_headers(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        copy_result_pointers(&self.headers, self.grpc_status())
    }

    /// Prepares a response with trailers for a client that is not gRPC.
    ///
    /// Returns `None` for a replay without a body: no version of the filter stores such a response.
    /// The client of the execution itself still gets it.
    fn for_http(&self, reply: LocalReply) -> Option<LocalReply> {
        if reply.body().is_empty() && reply.code_details == REPLAYED {
            return None;
        }

        let headers = self.headers.iter().collect();
        let trailers: Vec<_> = self.trailers.iter().collect();
        with_fields(reply, headers, &trailers)
    }

    /// Prepares a gRPC response for `call`: puts the status in the trailers, or everything in the
    /// head if there is no message.
    ///
    /// Returns `None` if the status is missing, the client can't decompress a replayed message, or
    /// the fields don't fit a reply.
    fn for_grpc(&self, reply: LocalReply, call: &GrpcCall) -> Option<LocalReply> {
        // Give up if the response has no status.
        self.grpc_status()?;

        let (status, mut headers): (Vec<_>, Vec<_>) = self
            .headers
            .iter()
            .partition(|(name, _)| STATUS_FIELDS.contains(name));
        let mut trailers: Vec<_> = self.trailers.iter().collect();
        if self.trailers.first(STATUS).is_none() {
            trailers.extend(status);
        }

        // The service chose the encoding of a first response for this very client.
        if reply.code_details == REPLAYED
            && !self
                .headers
                .lines("grpc-encoding")
                .all(|name| call.accepts(name))
        {
            if has_compressed_message(reply.body()) {
                return None;
            }
            // Some clients fail on the header alone.
            headers.retain(|(name, _)| *name != b"grpc-encoding");
        }

        // Without a message, the response is trailers-only.
        if reply.body().is_empty() {
            headers.retain(|(name, _)| *name != b"trailer");
            trailers.retain(|(name, _)| !BODY_FIELDS.contains(name));
            headers.append(&mut trailers);
        }

        with_fields(reply, headers, &trailers)
    }

    /// Converts a response that is not gRPC to the gRPC error that a client would derive from it.
    /// Returns `None` for a success, which has no such form, and if the fields don't fit a reply.
    fn as_grpc_error(&self, reply: &LocalReply, call: &GrpcCall) -> Option<LocalReply> {
        let fields = self.headers.iter().chain(self.trailers.iter());
        let mut head: Vec<Field<'_>> = fields
            .filter(|(name, _)| !BODY_FIELDS.contains(name))
            .collect();
        head.push((b"content-type", call.content_type()));

        let code = code_of_http(reply.status).number().to_string();
        let message = format!("The service answered with HTTP status {}", reply.status);
        if self.grpc_status().is_none_or(|status| status == b"0") {
            if reply.status < 300 {
                return None;
            }
            head.retain(|(name, _)| !STATUS_FIELDS.contains(name));
            head.extend([
                (GRPC_STATUS, code.as_bytes()),
                (GRPC_MESSAGE, message.as_bytes()),
            ]);
        }

        if !fit_a_reply(head.iter().copied()) {
            return None;
        }
        Some(LocalReply::new(200, &head, Vec::new(), reply.code_details))
    }
}

/// Gives `reply` these fields; `None` if the host would drop them.
fn with_fields<'a>(
    reply: LocalReply,
    mut headers: Vec<Field<'a>>,
    trailers: &[Field<'a>],
) -> Option<LocalReply> {
    // HTTP/1.1 has trailers only in a chunked response.
    headers.retain(|(name, _)| *name != b"content-length");
    if !fit_a_reply(headers.iter().copied()) || !fit_a_reply(trailers.iter().copied()) {
        return None;
    }

    let headers = serialize_pairs(&headers);
    Some(LocalReply { headers, ..reply }.with_trailers(trailers))
}

/// Whether any message in a gRPC body has its compression flag set.
fn has_compressed_message(mut body: &[u8]) -> bool {
    while let Some((&[flag, length @ ..], rest)) = body.split_first_chunk::<5>() {
        if flag != 0 {
            return true;
        }
        body = rest
            .get(u32::from_be_bytes(length) as usize..)
            .unwrap_or_default();
    }
    false
}

/// The table of gRPC's `doc/http-grpc-status-mapping.md`.
const fn code_of_http(status: u16) -> Code {
    match status {
        400 => Code::Internal,
        401 => Code::Unauthenticated,
        403 => Code::PermissionDenied,
        404 => Code::Unimplemented,
        429 | 502..=504 => Code::Unavailable,
        _ => Code::Unknown,
    }
}

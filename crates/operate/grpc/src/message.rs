//! Messages, their frames and their content-types.

use idempotency::http::grpc::ends_in_trailers;
use idempotency::http::headers::HeaderBlock;
use idempotency::request::grpc::{Message, Prefix, unary_message};

pub const CONTENT_TYPE: &str = "application/grpc";

/// Whether a content-type is that of gRPC, and not of gRPC-Web.
pub fn is_grpc(content_type: &[u8]) -> bool {
    ends_in_trailers(&HeaderBlock::from_pairs([("content-type", content_type)]))
}

/// Whether messages of this content-type are protobuf, which is gRPC's default.
pub fn is_protobuf(content_type: &[u8]) -> bool {
    let essence = content_type
        .split(|byte| *byte == b';')
        .next()
        .unwrap_or_default()
        .trim_ascii();
    [CONTENT_TYPE, "application/grpc+proto"]
        .iter()
        .any(|known| essence.eq_ignore_ascii_case(known.as_bytes()))
}

/// Whether the bytes are a sequence of protobuf fields.
pub fn has_fields(message: &[u8]) -> bool {
    <() as prost::Message>::decode(message).is_ok()
}

/// Splits a body into its messages. Returns `None` if it is not a sequence of whole ones.
pub fn messages(mut body: &[u8]) -> Option<Vec<Message<'_>>> {
    let mut messages = Vec::new();
    while !body.is_empty() {
        let length = usize::try_from(Prefix::parse(body).ok()??.body_bytes).ok()?;
        let (frame, rest) = body.split_at_checked(length)?;
        messages.push(unary_message(frame).ok()?);
        body = rest;
    }
    Some(messages)
}

/// Frames `message` as an uncompressed gRPC message. Returns `None` if it is too long for the
/// length prefix.
pub fn frame(message: &[u8]) -> Option<Vec<u8>> {
    let length = u32::try_from(message.len()).ok()?.to_be_bytes();
    Some([&[0][..], &length, message].concat())
}

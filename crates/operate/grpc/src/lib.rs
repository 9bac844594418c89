//! What the command can tell of gRPC without a descriptor: the status of a response, and the frames
//! of its messages.

#![forbid(unsafe_code)]

mod message;
mod status;

pub use self::message::{CONTENT_TYPE, frame, has_fields, is_grpc, is_protobuf, messages};
pub use self::status::Status;

//! Small formats that several subjects share.

pub mod digits;
pub mod framing;
pub mod hex_text;
pub mod json_pointer;
pub mod json_text;
pub(crate) mod json_tokens;
pub(crate) mod protobuf;

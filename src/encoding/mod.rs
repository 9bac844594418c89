//! Small formats that several subjects share.

pub mod digits;
pub mod framing;
pub mod json_pointer;
pub mod json_text;

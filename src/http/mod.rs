//! HTTP without idempotency.

pub mod authority;
pub mod grpc;
pub mod header_names;
pub mod headers;
pub mod name_set;
pub(crate) mod parameters;
pub(crate) mod path;
pub mod portable;
pub mod probe_mark;
pub mod protocol;
pub mod retry_guard;

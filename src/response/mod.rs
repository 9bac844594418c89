//! What the service answered, what is kept of it, and what the filter answers itself.

mod answer;
pub(crate) mod capture;
mod code_details;
pub mod control;
mod doubt;
mod event_stream;
mod grpc_call;
mod grpc_refusal;
mod grpc_status;
mod hop;
mod intermediary;
mod kept;
pub(crate) mod mcp;
pub(crate) mod outage;
pub mod outcome;
pub mod refusal;
pub mod refusal_reply;
mod refusal_text;
pub mod replay;
pub mod reply;
pub(crate) mod request_checksums;
mod source;
pub(crate) mod temporary;
pub mod verdict;

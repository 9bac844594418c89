//! Reads and changes records in Redis, for the command and its console.
//!
//! A change is fenced like the filter's writes: one script compares the record with the one shown and writes atomically.
//! Reads use plain commands, so a read-only Redis user can look at everything.

#![forbid(unsafe_code)]

pub mod answer;
pub mod change;
mod error;
pub mod fetch;
pub mod grpc;
pub mod grpc_answer;
pub mod record;
pub mod response;
pub mod scan;
pub mod seal;
pub mod session;
pub mod show_response;
pub mod time;

pub use self::error::{Error, ErrorKind};

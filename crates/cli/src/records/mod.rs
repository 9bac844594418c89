//! The subcommands that read and change records in Redis.
//!
//! A change is fenced like the filter's writes: one script compares the record with the one shown and writes atomically.
//! Reads use plain commands, so a read-only Redis user can run `inspect` and `list`.

mod answer;
mod batch;
mod change;
mod fetch;
mod grpc_answer;
mod record;
mod response;
mod scan;
mod seal;
mod show;
mod show_response;
mod target;

pub mod forget;
pub mod inspect;
pub mod list;
pub mod resolve;
pub mod session;

//! Reads and changes records in Redis, SQLite or PostgreSQL, for the command and its console.
//!
//! A change is fenced like the filter's writes: the record is compared with the one shown, and
//! written atomically. [`store::Records`] is all that differs between the stores.

#![forbid(unsafe_code)]

pub mod answer;
pub mod audit;
pub mod blind_spot;
pub mod change;
pub mod clock;
mod connection;
mod error;
pub mod grpc_answer;
mod kind;
pub mod labels;
pub mod locate;
mod mark;
pub mod pace;
pub mod plain;
pub mod record;
mod redis_store;
pub mod response;
pub mod row;
pub mod scan;
pub mod seal;
pub mod search;
pub mod session;
pub mod show_response;
pub mod sorted;
mod sql_store;
pub mod store;
pub mod time;

pub use self::error::{Error, ErrorKind};
pub use self::redis_store::ring;

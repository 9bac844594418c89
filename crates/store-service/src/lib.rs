//! The store service: carries the filter's gRPC streams to Redis, and keeps no state of its own.
//!
//! ```text
//! server ─> connection ─> stream ─> message ─> script ─> the Redis client
//!   └─> admin               └──────── reply <──────────────────┘
//! ```
//!
//! `idempotency::store::redis::service` has the protocol. The service never repeats a command, and needs no clock for safety: each
//! command carries the time after which Redis ignores it.

#![forbid(unsafe_code)]

mod accept;
mod admin;
mod connection;
mod message;
mod metrics;
mod probe;
mod refusal;
mod reply;
mod risks;
mod script;
mod server;
mod settings;
mod state;
mod stream;
mod token;

pub use self::admin::{Probed, serve_probes};
pub use self::server::{block_on, serve};
pub use self::settings::{Limits, Settings};
pub use self::token::Token;

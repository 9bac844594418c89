//! The store service: carries the filter's gRPC streams to Redis or to a database, and keeps no
//! state of its own.
//!
//! ```text
//! server ─> connection ─> stream ─> message ─> script ─> store: Redis or SQL
//!   └─> admin               └──────── reply <──────────────────┘
//! ```
//!
//! `idempotency::store::redis::service` has the protocol. The service never repeats a command, and
//! needs no clock for safety: each command carries the time after which the store ignores it.

#![forbid(unsafe_code)]

mod accept;
mod admin;
mod connection;
mod database;
mod hosted;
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
mod store;
mod stream;
mod token;

pub use self::admin::{HealthSource, serve_probes};
pub use self::hosted::{Endpoint, Hosted};
pub use self::probe::COMPACT_PROBES;
pub use self::server::{block_on, serve};
pub use self::settings::{Limits, STORE_DIGEST_HEADER, STORE_PATH, Settings};
pub use self::store::Store;
pub use self::token::Token;

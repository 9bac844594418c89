//! Encodes operations for Redis and interprets its replies, without I/O.
//!
//! ```text
//! Operation ─ command ─> scheduler ─┬─> pipeline ─> a stream to redis_proxy ─┬─> scripts/*.lua
//!                                   └─> gateway ─> a callout ────────────────┘   in Redis
//! Answer <─ command ─ resp <─ its reply
//! ```
//!
//! A record is under `<key_prefix><64 hexadecimal digits of the store key>`. It is a hash with
//! these fields, or a [`compact`] string with the same content, and never changes its form:
//!
//! The fields:
//!
//! - `v`: the format, `1` in a hash; anything else is unreadable and never the same as nothing
//! - `state`: `in_flight`, `completed` or `failed`
//! - `owner`, `attempt`: 32 hexadecimal digits; 1 for the first execution
//! - `created`, `lease_until`: milliseconds of Redis's clock; the lease only while in flight
//! - `fingerprint`, `fingerprint_version`: 64 hexadecimal digits, and how they were made
//! - `rule`, `trace`, `request`: for operators: the rule's name, and the ids of the trace and the
//!   request
//! - `labels`, `error`: until it is completed: the request's [labels](crate::request::labels), and
//!   the start of the service's error; JSON, or sealed
//! - `reason`, `status`: of a failed one, the word of [`crate::record::Reason`], and the service's
//!   status if it has answered
//! - `response`: of a completed one, as [`crate::record::codec`] encodes it
//! - `response_until`: of a completed one whose `response` is a tombstone so far: until when
//!   retries wait for the real one
//! - `part:1` …, `part:count`, `part:bytes`, `part:total`: the parts of that response, their number
//!   and size, and its length
//! - `grace_lease`, `grace_until`: on a cluster: the expired `lease_until` or `response_until` that
//!   a retry has found, and until when its owner may still write
//! - `resolved_at`, `resolved_from`: of one that an operator completed: when, and what it was; the
//!   filter reads neither
//!
//! While a hash's response of over 512 KiB is read, `download.lua` keeps a copy in blocks under
//! `<key>:{<key>}`, which is in the same slot.
//!
//! `<key_prefix>open` is no record, but the [`ring`]. `<key_prefix>m:<name>` is a
//! [mark](crate::record::mark).
//!
//! A record expires with its key. The scripts use TIME, HMGET, HGET, EXISTS, HSET, HDEL, DEL and
//! PEXPIRE on that key: with EVAL and EVALSHA, that is all an ACL has to allow for hashes. Compact
//! records add SET, GETRANGE, SETRANGE and STRLEN. [`eviction`] and a claim that finds an expired
//! lease also use INFO, which is optional.

pub mod clock;
pub mod command;
pub mod compact;
pub mod context;
pub mod eviction;
pub mod fault;
pub mod gateway;
mod marks;
pub mod operation;
pub mod pipeline;
mod queue;
pub mod resp;
pub mod ring;
pub mod scheduler;
pub mod script;
pub mod service;
pub mod slot;
mod transfer;
pub mod version;
mod window;

pub use self::command::{Answer, Command, PendingCommand, Settled};
pub use self::context::Context;
pub use self::eviction::{Eviction, EvictionWatch};
pub use self::fault::{Cause, Fault};
pub use self::operation::Operation;
pub use self::pipeline::Pipeline;
pub use self::scheduler::{Attempt, Scheduler};
pub use self::script::SCRIPTS;
pub use self::transfer::MAX_RESPONSE_BYTES;

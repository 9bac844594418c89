//! Encodes operations for Redis and interprets its replies, without I/O.
//!
//! ```text
//! Operation ─ job ─> lane ─> a stream to Envoy's redis_proxy, or gateway ─> a callout ─> Redis: scripts/*.lua
//!    Answer <─ job ─ resp ──────────────────────────────────────────────────────────── its reply
//! ```
//!
//! A record is a hash under `<key_prefix><64 hexadecimal digits of the store key>`, to be read with `HGETALL`:
//!
//! | field | holds |
//! |---|---|
//! | `v` | the format, `1`; anything else is unreadable and never the same as nothing |
//! | `state` | `in_flight`, `completed` or `failed` |
//! | `owner`, `attempt` | 32 hexadecimal digits; 1 for the first execution |
//! | `created`, `lease_until` | milliseconds of Redis's clock; the lease only while in flight |
//! | `fingerprint`, `fingerprint_version` | 64 hexadecimal digits, and how they were made |
//! | `reason` | of a failed one, the word of [`crate::record::Reason`] |
//! | `response` | of a completed one, as [`crate::record::codec`] encodes it |
//! | `resolved_at`, `resolved_from` | of one that an operator completed: when, and what it was; the filter reads neither |
//!
//! A record expires with its key. The scripts use TIME, HMGET, HGET, EXISTS, HSET, HDEL, DEL, PEXPIRE and PTTL on that
//! key: with EVAL and EVALSHA, that is all an ACL has to allow. [`eviction`] also uses INFO, which is optional.

pub mod clock;
pub mod eviction;
pub mod fault;
pub mod gateway;
pub mod job;
pub mod lane;
pub mod operation;
pub mod resp;
pub mod script;
pub mod slot;

pub use self::eviction::{Eviction, EvictionWatch};
pub use self::fault::{Cause, Fault};
pub use self::job::{Answer, Context, Errand, Job, Queue, Settled};
pub use self::lane::Lane;
pub use self::operation::Operation;
pub use self::script::SCRIPTS;

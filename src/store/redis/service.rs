//! What the filter and the store service say to each other, besides commands and replies.
//!
//! The filter opens a gRPC stream, and sends nothing before [`GREETING`]. So a stream that is
//! refused, or that leads elsewhere, costs no command an attempt. Each later message holds whole
//! commands or whole replies. After [`FAREWELL`], the service still answers; the filter waits for
//! its replies, closes the stream and opens another.
//!
//! A stream without [`TIMEOUT_METADATA`] is that of a filter which takes the service for the link.
//! It gets replies only.

/// The path of the stream.
pub const PATH: &str = "/idempotency/redis";
/// How long the filter waits for a reply, in milliseconds.
pub const TIMEOUT_METADATA: &str = "idempotency-timeout-ms";

/// The service's first message.
pub const GREETING: &[u8] = b"+READY\r\n";
/// A message that asks the filter to move to another stream.
pub const FAREWELL: &[u8] = b"+GOAWAY\r\n";

/// The error for a command that has not reached Redis, and never will. Every filter knows it from
/// `redis_proxy`.
pub const NOT_SENT: &str = "no upstream host";
/// The error for a claim that the Redis client has kept back, because the primary has too few
/// replicas.
pub const NOT_WRITTEN: &str = "NOREPLICAS the claim was not written";
/// The error for a command that may have run. Every filter knows it from `redis_proxy`.
pub const NO_REPLY: &str = "upstream failure";
/// The code of the error for a command that is none of the service's scripts. It has not run.
pub const UNKNOWN_SCRIPT: &str = "UNKNOWNSCRIPT";
/// The code of the error for a key without the service's prefix. The command has not run.
pub const WRONG_PREFIX: &str = "WRONGPREFIX";

/// The gRPC statuses with which a stream ends.
pub mod status {
    pub const OK: u32 = 0;
    pub const INVALID_ARGUMENT: u32 = 3;
    /// Only a proxy in front of the service sends this.
    pub const PERMISSION_DENIED: u32 = 7;
    pub const RESOURCE_EXHAUSTED: u32 = 8;
    pub const UNIMPLEMENTED: u32 = 12;
    pub const UNAVAILABLE: u32 = 14;
    pub const UNAUTHENTICATED: u32 = 16;
}

//! The settings of the service, and its bounds.

use std::time::Duration;

use crate::token::Token;

/// A `GET` of this path on the filters' address gets the store's digest, in the header
/// [`STORE_DIGEST_HEADER`]. Like the probes, it needs no token.
pub const STORE_PATH: &str = "/store";
pub const STORE_DIGEST_HEADER: &str = "x-idempotency-store-digest";

/// What the operator chooses.
pub struct Settings {
    pub key_prefix: String,
    /// Tells which store it serves, without its address.
    pub store_digest: String,
    /// A stream needs one of these, unless there is none.
    pub tokens: Vec<Token>,
    /// How long the service still takes new streams after it has stopped being ready.
    pub drain_time: Duration,
    /// After this time, the streams of a connection move, so that new instances get their part.
    pub max_connection_age: Duration,
    pub limits: Limits,
}

/// The bounds, which docs/dev/store-protocol.md#flow-control lists.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub connections: usize,
    pub streams: usize,
    pub message_bytes: usize,
    /// The messages of all streams whose commands have no outcome yet. At least `message_bytes`.
    pub command_bytes: usize,
    /// The commands of all streams that have no outcome yet.
    pub commands: usize,
    /// The commands of one stream whose replies have not been sent.
    pub stream_commands: usize,
    /// The replies of all streams that have not been sent.
    pub reply_bytes: usize,
    pub stream_reply_bytes: usize,
    /// How long a peer may take to open its first stream, to finish a message, to read a reply, or
    /// to leave.
    pub patience: Duration,
}

/// For a single instance: it serves every prefix without a token, and keeps each connection.
impl Default for Settings {
    fn default() -> Self {
        Self {
            key_prefix: String::new(),
            store_digest: String::new(),
            tokens: Vec::new(),
            drain_time: Duration::ZERO,
            max_connection_age: Duration::MAX,
            limits: Limits::default(),
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 4096,
            streams: 16_384,
            message_bytes: 20 << 20,
            command_bytes: 32 << 20,
            commands: 8192,
            stream_commands: 1024,
            reply_bytes: 64 << 20,
            stream_reply_bytes: 20 << 20,
            patience: Duration::from_secs(5),
        }
    }
}

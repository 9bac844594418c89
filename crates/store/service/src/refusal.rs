//! Why the service refuses a connection, a stream, a command or a reply.

use idempotency::store::redis::service::{
    NO_REPLY, NOT_SENT, UNKNOWN_SCRIPT, WRONG_PREFIX, status,
};

/// A refusal, as the metric, the log and the peer get it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Refusal<Code> {
    /// The label of the metric.
    pub reason: &'static str,
    pub code: Code,
    /// The message, which has nothing that a peer has sent.
    pub text: &'static str,
}

/// Closes a connection.
pub type OfConnection = Refusal<()>;
/// Ends a stream with a gRPC status.
pub type OfStream = Refusal<u32>;
/// Answers a command with an error that begins with the code.
pub type OfCommand = Refusal<&'static str>;

pub const TOO_MANY_CONNECTIONS: OfConnection = Refusal {
    reason: "too_many_connections",
    code: (),
    text: "too many connections: add instances",
};
pub const NOT_HTTP2: OfConnection = Refusal {
    reason: "not_http2",
    code: (),
    text: "a peer doesn't speak HTTP/2 without TLS: check the protocol of the filter's cluster",
};
pub const UNREAD_REPLIES: OfConnection = Refusal {
    reason: "unread_replies",
    code: (),
    text: "a peer doesn't read its replies",
};

pub const WRONG_PATH: OfStream = Refusal {
    reason: "wrong_path",
    code: status::UNIMPLEMENTED,
    text: "this address serves only the filter's stream; probes and metrics are on --admin-listen",
};
pub const NO_TOKEN: OfStream = Refusal {
    reason: "no_token",
    code: status::UNAUTHENTICATED,
    text: "a stream has no token: set store.redis.service.token_env in the filter",
};
pub const WRONG_TOKEN: OfStream = Refusal {
    reason: "wrong_token",
    code: status::UNAUTHENTICATED,
    text: "a stream has another token than IDEMPOTENCY_STORE_TOKEN",
};
pub const TOO_MANY_STREAMS: OfStream = Refusal {
    reason: "too_many_streams",
    code: status::RESOURCE_EXHAUSTED,
    text: "too many streams: add instances, or lower store.redis.streams",
};
pub const MESSAGE_TOO_LARGE: OfStream = Refusal {
    reason: "message_too_large",
    code: status::RESOURCE_EXHAUSTED,
    text: "a message is larger than the service accepts",
};
pub const MALFORMED: OfStream = Refusal {
    reason: "malformed",
    code: status::INVALID_ARGUMENT,
    text: "expected a timeout in milliseconds, and uncompressed gRPC messages of whole RESP commands",
};
pub const UNFINISHED_MESSAGE: OfStream = Refusal {
    reason: "unfinished_message",
    code: status::UNAVAILABLE,
    text: "the rest of a message didn't arrive",
};

pub const UNKNOWN_COMMAND: OfCommand = Refusal {
    reason: "unknown_command",
    code: UNKNOWN_SCRIPT,
    text: "the store service runs only EVAL and EVALSHA with one key",
};
pub const NEWER_SCRIPT: OfCommand = Refusal {
    reason: "unknown_script",
    code: UNKNOWN_SCRIPT,
    text: "a script is unknown, probably that of a newer module: update the store service first",
};
pub const MALFORMED_CALL: OfCommand = Refusal {
    reason: UNKNOWN_COMMAND.reason,
    code: UNKNOWN_SCRIPT,
    text: "a command doesn't have the arguments of its operation",
};
pub const OTHER_PREFIX: OfCommand = Refusal {
    reason: "wrong_prefix",
    code: WRONG_PREFIX,
    text: "a key doesn't begin with --key-prefix: the filter probably has another store.redis.key_prefix",
};
pub const OVERLOADED: OfCommand = Refusal {
    reason: "overloaded",
    code: NOT_SENT,
    text: "a command waited for its turn until its timeout: the store is slow, or the service needs more instances",
};
pub const REPLIES_TOO_LARGE: OfCommand = Refusal {
    reason: "replies_too_large",
    code: NO_REPLY,
    text: "a reply was dropped, because too many bytes of replies wait to be read",
};

/// Each has its metric from the start, so that the first refusal shows as an increase.
pub const REASONS: [&str; 15] = [
    TOO_MANY_CONNECTIONS.reason,
    NOT_HTTP2.reason,
    UNREAD_REPLIES.reason,
    WRONG_PATH.reason,
    NO_TOKEN.reason,
    WRONG_TOKEN.reason,
    TOO_MANY_STREAMS.reason,
    MESSAGE_TOO_LARGE.reason,
    MALFORMED.reason,
    UNFINISHED_MESSAGE.reason,
    UNKNOWN_COMMAND.reason,
    NEWER_SCRIPT.reason,
    OTHER_PREFIX.reason,
    OVERLOADED.reason,
    REPLIES_TOO_LARGE.reason,
];

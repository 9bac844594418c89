//! The enum settings by which a rule chooses what happens to a request.

use crate::config::reader::json::Json;
use crate::config::reader::problem::Problems;
use crate::config::reader::value::{Value, ValueKind, one_of, read_word};

words! {
    /// What the rule does.
    pub enum Mode {
        /// It protects requests.
        Enforce = "enforce",
        /// It only counts what it would do. Neither the client nor the service notices anything.
        Shadow = "shadow",
        /// The rule's requests are not covered.
        Off = "off",
    }

    /// What a key must be.
    pub enum KeyFormat {
        /// Any text in visible ASCII.
        Any = "any",
        /// A UUID in its form of 36 characters (RFC 9562 section 4), in either case.
        Uuid = "uuid",
        /// A UUID of version 7, which contains its time. A key that is [older than the store's
        /// memory](reference/guarantees.md#a-key-that-is-older-than-the-stores-memory) gets 424,
        /// and doesn't run. `record_ttl` and `failed_ttl` must be at least an hour.
        Uuid7 = "uuid7",
    }

    /// How the key's header is read.
    pub enum KeySyntax {
        /// A String (`"abc"`, RFC 9651) and a bare token (`abc`) are the same key.
        Lenient = "lenient",
        /// Only a String is a key.
        Strict = "strict",
    }

    /// Which keys run only once, even if a retry has another credential.
    pub enum MarkKeys {
        /// Keys that contain a UUID or a ULID, which no two callers choose alike.
        Random = "random",
        /// All keys. Choose it if every client sends a random token of another kind, such as a
        /// nanoid.
        All = "all",
        /// No key: a retry with a new credential runs again. Choose it if clients send the same
        /// request with the same UUID for two accounts.
        None = "none",
    }

    /// What happens to a covered request without a key.
    pub enum MissingKey {
        /// It is refused: 400 `missing-key`.
        Reject = "reject",
        /// It is forwarded as if it were not covered.
        Pass = "pass",
    }

    /// What happens to a covered request that can't be protected, because it has no one response to
    /// keep.
    pub enum Unprotectable {
        /// It is refused.
        Reject = "reject",
        /// It is forwarded without protection, and counted.
        Pass = "pass",
    }

    /// What happens to a claim whose execution failed.
    pub enum OnFailure {
        /// A failed record is kept, and a retry gets 424.
        Retain = "retain",
        /// The claim is released, and a retry runs again.
        Release = "release",
    }

    /// What happens to a record whose lease has expired.
    pub enum OnAbandoned {
        /// The next request takes it over and runs again.
        Takeover = "takeover",
        /// Every further request gets 424 until the record expires.
        Retain = "retain",
    }

    /// What happens to a request whose key is in use.
    pub enum InFlight {
        /// It is refused: 409 `in-flight`.
        Reject = "reject",
        /// It waits for the first request to end, and gets the replay.
        Wait = "wait",
    }

    /// Who sends a claimed request to the upstream.
    pub(in crate::config) enum ExecutionKind {
        /// Envoy, in the client's stream. When the client disconnects, Envoy also cancels the
        /// upstream request.
        Inline = "inline",
        /// The filter, so that the request runs to its end, see [Detached
        /// execution](reference/execution.md).
        Detached = "detached",
        /// The filter, straight to the route's cluster and without an execution listener, see
        /// [Direct execution](reference/execution.md#direct-execution).
        DetachedDirect = "detached_direct",
    }

    /// When the client gets the end of a response.
    pub enum Commit {
        /// Once its record is written: a client that got the whole response finds it replayable. A
        /// last piece over 16 KiB does not wait.
        BeforeResponseEnd = "before_response_end",
        /// At once.
        AfterResponse = "after_response",
    }
}

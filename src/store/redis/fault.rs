//! Why Redis, or a proxy in between, gave no usable reply.

use super::service::{NO_REPLY, NOT_SENT, UNKNOWN_SCRIPT, WRONG_PREFIX};

/// What is wrong with one operation's answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The script is not cached. Nothing ran; resend it with its source.
    NoScript,
    /// No answer that can be used. The operation may have been executed.
    Unavailable(Cause),
    /// The key holds something this version can't read.
    Unreadable,
}

impl Fault {
    /// Reads an error reply. The scripts never return one themselves.
    #[must_use]
    pub fn from_error(error: &[u8]) -> Self {
        // Redis 6 prefixes the error of a command in a script with its own text.
        let contains = |word: &[u8]| error.windows(word.len()).any(|window| window == word);

        if error.starts_with(b"NOSCRIPT") {
            Self::NoScript
        } else if error.starts_with(UNKNOWN_SCRIPT.as_bytes()) {
            Self::Unavailable(Cause::UnknownScript)
        } else if error.starts_with(WRONG_PREFIX.as_bytes()) {
            Self::Unavailable(Cause::WrongPrefix)
        } else if contains(b"WRONGTYPE") {
            Self::Unreadable
        } else {
            let known = KNOWN_ERRORS.iter().find(|(word, _)| contains(word));
            Self::Unavailable(known.map_or(Cause::OtherError, |(_, cause)| *cause))
        }
    }
}

/// Substrings that identify errors of Redis and Envoy's `redis_proxy`.
const KNOWN_ERRORS: &[(&[u8], Cause)] = &[
    (b"OOM ", Cause::OutOfMemory),
    (b"READONLY", Cause::ReadOnly),
    (b"MISCONF", Cause::Misconfigured),
    (b"LOADING", Cause::Loading),
    (b"MASTERDOWN", Cause::Loading),
    (b"CLUSTERDOWN", Cause::ClusterDown),
    (b"CROSSSLOT", Cause::ClusterDown),
    (b"TRYAGAIN", Cause::ClusterDown),
    (b"MOVED ", Cause::Redirected),
    (b"ASK ", Cause::Redirected),
    (b"NOAUTH", Cause::NotAllowed),
    (b"WRONGPASS", Cause::NotAllowed),
    (b"NOPERM", Cause::NotAllowed),
    (b"DENIED", Cause::NotAllowed),
    // The ACL denies a command within a script: Redis up to 7.0, and later ones.
    (b"The user executing the script can't", Cause::NotAllowed),
    (b"ACL failure in script", Cause::NotAllowed),
    // Before a login has succeeded, Redis answers a long command with this instead of `NOAUTH`.
    (b"Protocol error: unauthenticated", Cause::NotAllowed),
    (b"NOREPLICAS", Cause::NoReplicas),
    (b"BUSY ", Cause::Busy),
    (b"max number of clients", Cause::Busy),
    (NOT_SENT.as_bytes(), Cause::NoUpstreamHost),
    (NO_REPLY.as_bytes(), Cause::UpstreamFailure),
    (b"upstream protocol error", Cause::UpstreamFailure),
    // `redis_proxy` reports this if it can't connect or authenticate.
    (b"operation timed out", Cause::UpstreamFailure),
];

macro_rules! causes {
    ($($(#[$doc:meta])* $name:ident = $word:literal),* $(,)?) => {
        /// The cause of a failed operation, for logs and metrics.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Cause { $($(#[$doc])* $name),* }

        impl Cause {
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// The word used in logs and metrics.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $word),* }
            }
        }
    };
}

causes! {
    /// `-OOM`: `maxmemory` is reached.
    OutOfMemory = "out_of_memory",
    /// `-READONLY`: a replica.
    ReadOnly = "read_only",
    /// `-MISCONF`: Redis can't save to its disk.
    Misconfigured = "misconf",
    /// `-LOADING`, `-MASTERDOWN`: it starts, or has lost its primary.
    Loading = "loading",
    /// `-CLUSTERDOWN` and its like.
    ClusterDown = "cluster_down",
    /// `-MOVED`, `-ASK`: Envoy's cluster does not follow redirections.
    Redirected = "redirected",
    /// `-NOAUTH`, `-WRONGPASS`, `-NOPERM`, `-DENIED` and their like.
    NotAllowed = "not_allowed",
    /// `-NOREPLICAS`: `min-replicas-to-write`.
    NoReplicas = "no_replicas",
    /// `-BUSY`, or too many clients.
    Busy = "busy",
    /// Envoy's Redis cluster has no host, or the store service no connection.
    NoUpstreamHost = "no_upstream_host",
    /// Envoy's `redis_proxy` or the store service got no answer from Redis.
    UpstreamFailure = "upstream_failure",
    /// The store service doesn't know the script.
    UnknownScript = "unknown_script",
    /// The store service has another prefix.
    WrongPrefix = "wrong_prefix",
    /// Any other `-` reply.
    OtherError = "other_error",
    /// A reply of a shape that no script answers.
    UnexpectedReply = "unexpected_reply",
    /// A reply that belongs to another operation.
    StrayReply = "stray_reply",
    /// The stream, or the gateway's callout, ended without an answer.
    NoAnswer = "no_answer",
    /// No answer within the store's timeout.
    TimedOut = "timed_out",
}

impl Cause {
    /// The word for the log, with the remedy if there is only one.
    #[must_use]
    pub const fn explained(self) -> &'static str {
        if matches!(self, Self::UnknownScript) {
            "unknown_script: the store service is older than this module: update the service first"
        } else if matches!(self, Self::WrongPrefix) {
            "wrong_prefix: store.redis.key_prefix must begin with the store service's --key-prefix: change that flag, \
             because with another key_prefix, retries of earlier requests run again"
        } else if matches!(self, Self::OutOfMemory) {
            "out_of_memory: the store has no room"
        } else if matches!(self, Self::ReadOnly) {
            "read_only: if this lasts, the address leads to a replica, or redis_proxy lacks max_buffer_size_before_flush: see docs/deploy/redis.md"
        } else {
            self.as_str()
        }
    }

    /// Whether a new connection may do better: the address may lead to another primary by now, or
    /// the login may succeed.
    #[must_use]
    pub const fn needs_new_connection(self) -> bool {
        matches!(
            self,
            Self::ReadOnly | Self::Loading | Self::NoReplicas | Self::NotAllowed
        )
    }

    /// Whether a shorter command may succeed where this one has failed.
    #[must_use]
    pub const fn may_be_size(self) -> bool {
        matches!(
            self,
            Self::UpstreamFailure
                | Self::OtherError
                | Self::UnexpectedReply
                | Self::StrayReply
                | Self::NoAnswer
                | Self::TimedOut
        )
    }

    /// Whether an immediate retry may succeed.
    ///
    /// A connection that Redis closed while it was idle fails the first command sent over it.
    #[must_use]
    pub const fn is_transient(self) -> bool {
        match self {
            Self::UpstreamFailure
            | Self::NoUpstreamHost
            | Self::Loading
            | Self::ClusterDown
            | Self::Redirected
            | Self::Busy
            | Self::StrayReply
            | Self::NoAnswer => true,
            Self::OutOfMemory
            | Self::ReadOnly
            | Self::Misconfigured
            | Self::NotAllowed
            | Self::NoReplicas
            | Self::UnknownScript
            | Self::WrongPrefix
            | Self::OtherError
            | Self::UnexpectedReply
            | Self::TimedOut => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_reply_is_a_fault() {
        for (error, fault) in [
            (
                "NOSCRIPT No matching script. Please use EVAL.",
                Fault::NoScript,
            ),
            (
                "WRONGTYPE Operation against a key holding the wrong kind of value",
                Fault::Unreadable,
            ),
            (
                "OOM command not allowed when used memory > 'maxmemory'.",
                Fault::Unavailable(Cause::OutOfMemory),
            ),
            (
                "ERR Error running script (call to f_00): @user_script:9: @user_script: 9: -OOM command not \
                 allowed when used memory > 'maxmemory'.",
                Fault::Unavailable(Cause::OutOfMemory),
            ),
            (
                "READONLY You can't write against a read only replica.",
                Fault::Unavailable(Cause::ReadOnly),
            ),
            (
                "MISCONF Redis is configured to save RDB snapshots",
                Fault::Unavailable(Cause::Misconfigured),
            ),
            (
                "LOADING Redis is loading the dataset in memory",
                Fault::Unavailable(Cause::Loading),
            ),
            (
                "CLUSTERDOWN The cluster is down",
                Fault::Unavailable(Cause::ClusterDown),
            ),
            (
                "MOVED 3999 127.0.0.1:6381",
                Fault::Unavailable(Cause::Redirected),
            ),
            (
                "NOAUTH Authentication required.",
                Fault::Unavailable(Cause::NotAllowed),
            ),
            (
                "upstream failure",
                Fault::Unavailable(Cause::UpstreamFailure),
            ),
            (
                "no upstream host",
                Fault::Unavailable(Cause::NoUpstreamHost),
            ),
            ("ERR unknown command", Fault::Unavailable(Cause::OtherError)),
            ("", Fault::Unavailable(Cause::OtherError)),
        ] {
            assert_eq!(Fault::from_error(error.as_bytes()), fault, "{error}");
        }
    }

    #[test]
    fn every_wording_of_a_denial_is_not_allowed() {
        for error in [
            "ERR Error running script (call to f_00): @user_script:9: @user_script: 9: The user executing the script \
             can't run this command or subcommand",
            "ERR The user executing the script can't access at least one of the keys mentioned in the command arguments",
            "ERR ACL failure in script: User u has no permissions to run the 'hset' command script: 00, on @user_script:9.",
            "ERR Protocol error: unauthenticated multibulk length",
            "ERR Protocol error: unauthenticated bulk length",
        ] {
            assert_eq!(
                Fault::from_error(error.as_bytes()),
                Fault::Unavailable(Cause::NotAllowed),
                "{error}"
            );
        }
    }

    #[test]
    fn each_cause_has_a_distinct_name() {
        let words: std::collections::BTreeSet<&str> =
            Cause::ALL.iter().map(|cause| cause.as_str()).collect();
        assert_eq!(words.len(), Cause::ALL.len());
    }
}

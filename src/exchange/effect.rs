//! The effects that an exchange emits.

use std::borrow::Cow;
use std::rc::Rc;
use std::time::Duration;

use super::{Handover, NotDispatched, PendingReplay, StoreAnswer, Target};
use crate::clock::Timestamp;
use crate::config::Rule;
use crate::metrics::Counter;
use crate::record::Owner;
use crate::response::reply::LocalReply;
use crate::store::tables::Tables;
use crate::store::{Claim, ClaimRef, Store as _, Write};

/// An action for the worker. Effects are applied in order.
#[derive(Debug)]
pub enum Effect {
    /// Ask the store, and answer with [`super::Event::StoreAnswered`].
    Store(StoreOp),
    /// Retry this write until it is applied or stale, even after the exchange ends.
    Outbox {
        claim: ClaimRef,
        write: Write,
        /// Supplies the retry deadline and the lease TTL.
        rule: Rc<Rule>,
    },
    /// Send the held request in a callout, and answer with [`super::Event::Executed`].
    Execute {
        target: Target,
        /// How long the upstream may take.
        timeout: Duration,
        /// The deadline for sending the request.
        before: Timestamp,
        attempt: u32,
        /// A claim is held.
        protected: bool,
        body: HeldBody,
    },
    /// Ask a cluster that was down whether it answers, and tell the [`super::ExchangeEnv`].
    Probe {
        cluster: Vec<u8>,
        authority: String,
    },
    /// Send this local reply to the client.
    Reply(LocalReply),
    /// Goes with the next [`Self::Reply`].
    PendingReplay(Box<PendingReplay>),
    RemoveRequestHeader(Cow<'static, str>),
    SetRequestHeader(&'static str, String),
    RemoveResponseHeader(String),
    RemoveResponseTrailer(String),
    SetResponseHeader(&'static str, Vec<u8>),
    /// Replace all response headers, including `:status`, with this serialized map.
    ReplaceResponseHead(Vec<u8>),
    Count(Counter),
    /// Increment the counter at this index of [`crate::metrics::names_by_rule`].
    CountByRule(usize),
    /// The claim is held from here on.
    ClaimHeld,
    /// The claim is no longer held.
    ClaimEnded,
    /// Set the filter state of this name, for loggers and tracers.
    Publish(&'static str, String),
    /// Pass the claim to the next pass of an internal redirect.
    HandOver(Handover),
    /// Log a warning.
    Warn(Warning),
    /// Log a warning about a rule.
    WarnOfRule(Warning, String),
}

/// Where the body of a held request is.
#[derive(Debug)]
pub enum HeldBody {
    /// In the proxy's buffer, with this length.
    Buffered(u64),
    /// A body reader has provided it. The filter can't read the proxy's buffer then.
    Copied(Vec<u8>),
}

/// A store operation of an exchange.
#[derive(Debug)]
pub enum StoreOp {
    Claim(Claim),
    Renew(ClaimRef, Write),
    /// Complete, fail or release: the claim's end.
    End(ClaimRef, Write),
    /// Remove the mark of this owner's claim, if it has one. No answer follows.
    RemoveMark(Owner),
}

impl StoreOp {
    /// Runs the operation on a store that answers at once.
    pub fn apply_to(self, store: &mut Tables, now: Timestamp) -> Option<StoreAnswer> {
        Some(match self {
            Self::Claim(claim) => StoreAnswer::Claim(store.claim(&claim, now)),
            Self::Renew(claim, write) => StoreAnswer::Renew(store.write(&claim, &write, now)),
            Self::End(claim, write) => StoreAnswer::End(store.write(&claim, &write, now)),
            Self::RemoveMark(owner) => {
                store.remove_mark(&owner, now);
                return None;
            }
        })
    }
}

/// A warning for the operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Warning {
    /// `allow_on_headers_stop_iteration` is probably missing.
    StopIterationMissing,
    /// No body reader is in front of the filter.
    ReaderMissing,
    /// The body passed the reader before the filter saw the head.
    ReaderPassed,
    /// Envoy refused a body that the reader held.
    BufferTooSmall,
    /// A body timed out at a size at which Envoy may have stopped reading it.
    BodyStalled,
    /// A filter behind the reader delayed or changed a body.
    BodyAltered,
    /// No Lua filter gives the answer to a gRPC call a body.
    LuaMissing,
    /// A record can't be read.
    UnreadableRecord,
    /// A record's encryption key is missing.
    SealedRecord,
    /// A claim was lost while its exchange lived.
    LeaseLost,
    /// `max_bytes` has no room for a response.
    ResponseDropped,
    /// `limits.detached_bytes` is used up.
    NoRoomToExecute,
    /// The host could not return a held request.
    RequestUnreadable,
    /// `execute_cluster` names no cluster.
    ExecuteClusterUnknown,
    /// `execute_cluster` is unreachable.
    ExecutionUnreachable,
    /// The cluster of a direct execution is unreachable.
    RouteClusterUnreachable,
    /// The response of a direct execution is neither an upstream's nor a known one of Envoy.
    ServiceTimeMissing,
    /// The execution listener doesn't have the route that the listener for clients has chosen.
    StaleRoute,
    /// The execution listener has this filter in it.
    ExecutionLoops,
    /// The execution listener does not say how an execution ended.
    ExecutionDetailsMissing,
    /// A detached gRPC call was answered without a status.
    GrpcStatusMissing,
    /// The configuration was removed or the lease expired before the request was sent.
    ExecutionTooLate,
    /// A part of the scope can't tell callers apart.
    ScopeNotAScalar,
    /// A part of the scope that the proxy has to provide is missing.
    ScopeMissing,
    /// A response gives the scope's cookie another value.
    CookieRewritten,
    /// The scope's credentials are good for one request.
    CredentialsSigned,
    /// The scope has a claim or a header such as `jti` or `x-request-id`.
    ScopeOfOneRequest,
    /// `jwt_authn` can't get the keys that verify tokens.
    TokenKeysMissing,
    /// A response that asks for a retry is stored.
    TemporaryErrorStored,
    /// `enforce` would replay an error that asked for a retry, or whose retry has succeeded.
    TemporaryErrorInShadow,
    ControlMalformed,
    /// A control header releases a 2xx without the rule's consent.
    ControlReleasesSuccess,
    ControlTtlTooLong,
    ControlTtlTooShort,
}

/// The log line for requests whose route names no rule of this configuration.
pub const ROUTE_MISCONFIGURED: &str =
    "requests are refused, because their route's metadata names no rule";

impl Warning {
    #[must_use]
    pub const fn for_failed_dispatch(why: NotDispatched, rule: &Rule) -> Self {
        match why {
            NotDispatched::Unreadable => Self::RequestUnreadable,
            NotDispatched::UnknownCluster | NotDispatched::Unreachable if rule.is_direct => {
                Self::RouteClusterUnreachable
            }
            NotDispatched::UnknownCluster => Self::ExecuteClusterUnknown,
            NotDispatched::Unreachable => Self::ExecutionUnreachable,
            NotDispatched::TooLate => Self::ExecutionTooLate,
        }
    }

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::StopIterationMissing => {
                "no byte of a request body was seen for body_timeout, and this worker has never seen a body before \
                 it resumed a request: set allow_on_headers_stop_iteration: true in this filter's PluginConfig \
                 (Envoy 1.35 or later), or use a body reader (\"body_from\": \"reader\") where it can't be set"
            }
            Self::ReaderMissing => {
                "requests are refused, because no body reader is in front of this filter: with \"body_from\": \"reader\", \
                 the same module must run before it with the configuration {\"role\": \"body_reader\"}"
            }
            Self::ReaderPassed => {
                "requests are refused, because their body passed the body reader before this filter saw their headers: a \
                 filter between the two holds requests. Put a reader right in front of this filter"
            }
            Self::BufferTooSmall => {
                "Envoy refused a request body with 413, because it exceeds Envoy's buffer: raise \
                 per_connection_buffer_limit_bytes and HTTP/2's initial_stream_window_size above max_request_body_bytes"
            }
            Self::BodyStalled => {
                "a request body stalled at the body reader. Unless its client stopped, it has filled Envoy's buffer while a \
                 filter in front held the request: raise per_connection_buffer_limit_bytes and HTTP/2's \
                 initial_stream_window_size above max_request_body_bytes"
            }
            Self::BodyAltered => {
                "requests are cut off after their headers, because a filter between the body reader and this one delays or \
                 changes their body. Put a reader right in front of this filter"
            }
            Self::LuaMissing => {
                "a gRPC call got response-not-kept in place of its stored response, because the Lua filter for gRPC replays \
                 is not right behind this filter: add it, see docs/guides/grpc.md. The call did not run again"
            }
            Self::UnreadableRecord => {
                "a record in the store is of an unknown format; the request was refused, because it may have run before"
            }
            Self::SealedRecord => {
                "a stored response can't be decrypted: its key is not in protect.keys, or its record was changed. The \
                 retry was refused, and did not run"
            }
            Self::LeaseLost => {
                "another claim took this key over while its request was still being executed: lock_ttl is too short \
                 for this worker to renew it in time"
            }
            Self::ResponseDropped => {
                "a response was dropped, because the store's max_bytes, or its caller's share of that, is used up. Its \
                 retries get 409 instead of a replay. Raise the limit: docs/runbooks/store-full.md"
            }
            Self::NoRoomToExecute => {
                "limits.detached_bytes of this worker is used up: a request was refused before it ran. Each detached \
                 execution takes its body plus up to max_response_body_bytes"
            }
            Self::RequestUnreadable => {
                "Envoy could not provide a held request: it was refused before it ran"
            }
            Self::ExecuteClusterUnknown => {
                "execute_cluster names no cluster of this Envoy: detached requests are refused before they run"
            }
            Self::ExecutionUnreachable => {
                "execute_cluster can't be reached: is the execution listener there, and do its cluster's circuit \
                 breakers leave room? Detached requests are refused before they run"
            }
            Self::RouteClusterUnreachable => {
                "the cluster of a route can't be reached: is the service up, and do the cluster's circuit breakers leave \
                 room? Requests of rules with execution detached_direct are refused before they run"
            }
            Self::ServiceTimeMissing => {
                "an execution was answered without the header x-envoy-upstream-service-time, and counts as unknown: a \
                 filter of the cluster answered, or the bootstrap has a header_prefix, which detached_direct can't use"
            }
            Self::StaleRoute => {
                "the execution listener doesn't have a request's route, so it is refused before it runs. That is normal \
                 on old connections after an update of the listeners. If it lasts, a filter changes the path or the host \
                 after Envoy has chosen the route"
            }
            Self::ExecutionLoops => {
                "the execution listener leads back into this filter: remove the filter from its chain. Detached \
                 requests are refused before they run"
            }
            Self::ExecutionDetailsMissing => {
                "an execution was answered without the header x-idempotency-execution-details, and counts as unknown: \
                 put the filter execution_report of envoy/detached.yaml first in the execution listener"
            }
            Self::GrpcStatusMissing => {
                "a detached gRPC call was answered without grpc-status, and counts as unknown: trailers are lost unless \
                 execute_cluster and its listener have enable_trailers, and the service's cluster uses HTTP/2"
            }
            Self::ExecutionTooLate => {
                "this worker was replaced or blocked before it sent a detached request, which was not executed"
            }
            Self::ScopeNotAScalar => {
                "requests are refused, because a part of the scope can't tell their callers apart"
            }
            Self::ScopeMissing => {
                "requests are refused, because a part of the scope is missing: the client or an earlier filter has to provide it"
            }
            Self::CookieRewritten => {
                "a retry can run again, because its key is not random and a response gives the scope's cookie a new value. Have \
                 clients send a UUID as the key"
            }
            Self::CredentialsSigned => {
                "a retry can run again, because its key is not random and clients sign each request anew in authorization. Have \
                 clients send a UUID as the key"
            }
            Self::ScopeOfOneRequest => {
                "a retry can run again, because the scope has a claim or a header that is new in each token or request, and that \
                 is a new caller. Use one that names the account, such as the claim sub"
            }
            Self::TokenKeysMissing => {
                "requests get 503, because jwt_authn can't fetch the keys that verify their tokens"
            }
            Self::TemporaryErrorStored => {
                "the service asked for a retry, but its response was stored, so each retry gets it again"
            }
            Self::TemporaryErrorInShadow => {
                "in shadow mode, an error asked for a retry, or its retry succeeded. Once the rule is enforced, each retry \
                 gets that error again"
            }
            Self::ControlMalformed => {
                "a control header is malformed, and was ignored: expected a dictionary (RFC 9651) of at most 1024 bytes, \
                 with outcome=complete, fail or release, response=omit, or ttl=SECONDS"
            }
            Self::ControlReleasesSuccess => {
                "a control header asks to release a 2xx response, which needs control.release_success. The key was not released"
            }
            Self::ControlTtlTooLong => {
                "a control header asks for a longer ttl than the rule allows, and got the longest: raise control.max_ttl"
            }
            Self::ControlTtlTooShort => {
                "a control header asks for a ttl below twice the lock_ttl, and got that minimum"
            }
        }
    }
}

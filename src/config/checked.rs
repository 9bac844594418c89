//! The configuration after every check, as the rest of the filter reads it.

use std::rc::Rc;
use std::time::Duration;

use super::control::{Control, NotProcessed};
use super::event_streams::EventStreams;
use super::execute_if::{Alternative, Condition};
use super::fingerprint::FingerprintSpec;
use super::grpc::GrpcCalls;
use super::key_source::KeySource;
use super::labels::Labels;
use super::matcher::Matcher;
use super::refusals::{Refusals, Statuses};
use super::scope::Scope;
use super::settings::{
    BodyFrom, Commit, Dialect, InFlight, KeyPolicy, Limits, MarkKeys, MissingKey, Mode,
    OnAbandoned, OnFailure, OnStoreError, RecordFormat, SealKey, Unprotectable, WhenFull,
};
use super::statuses::StatusRules;
use crate::clock::UnixTime;
use crate::encoding::json_pointer::Pointer;

/// The filter's whole configuration, which passed every check.
#[derive(Debug, Clone)]
pub struct Config {
    pub store: StoreConfig,
    /// What happens to a request whose claim the store could not answer.
    pub on_store_error: OnStoreError,
    /// The rules, in the order written: the first match wins.
    pub rules: Vec<Rc<Rule>>,
    /// The Envoy cluster for detached executions; set if any rule is detached.
    pub execute_cluster: Option<String>,
    /// The conditions that a request must meet to go to `execute_cluster`.
    pub execute_if: Vec<Condition>,
    /// The execution listeners for the requests that don't meet `execute_if`, in their order.
    pub execute_else: Vec<Alternative>,
    /// Where the filter gets the body of a request that it holds.
    pub body_from: BodyFrom,
    /// The HTTP statuses of the filter's own refusals.
    pub statuses: Statuses,
    /// How a request without a rule is refused.
    pub refusals: Refusals,
    /// Prefix of the `type` member of every problem detail (RFC 9457 section 3.1.1); ends with `/`
    /// or `#`.
    pub problem_type_base: String,
    /// Per-worker memory limits.
    pub limits: Limits,
    /// `None`: responses are stored in plain text.
    pub protect: Option<EncryptionConfig>,
    /// Whether each access log field also gets its own filter state.
    pub log_fields: bool,
    /// Routes can choose their rule.
    pub route_metadata: bool,
    /// Each rule has counters of its own.
    pub counts_by_rule: bool,
    /// The headers from which any rule reads a key, each once.
    pub key_headers: Vec<String>,
    /// Warnings to log at load. They don't invalidate the configuration.
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(
    clippy::large_enum_variant,
    reason = "a worker has one, and a box would change a stable type"
)]
pub enum StoreConfig {
    /// Records in this Envoy process's shared data: lost on restart, shared by its workers.
    SharedData(SharedDataConfig),
    /// Records in Redis: shared by all Envoys.
    Redis(RedisConfig),
}

/// Settings of the embedded store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedDataConfig {
    /// `None` derives the namespace from the plugin's name and root id.
    pub namespace: Option<String>,
    pub max_records: u32,
    pub max_bytes: u64,
    pub when_full: WhenFull,
}

/// Settings of the Redis store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedisConfig {
    /// Empty if `server` is set.
    pub cluster: String,
    /// Connection settings for a host with its own Redis client.
    pub server: Option<ServerConfig>,
    pub timeout: Duration,
    /// Has no hash tag.
    pub key_prefix: String,
    /// The format of new records.
    pub format: RecordFormat,
    /// `None`: not counted.
    pub max_records: Option<u32>,
    /// `None`: not counted.
    pub max_bytes: Option<u64>,
    /// Streams that each worker keeps open to Redis, each for a part of the slots.
    pub streams: u32,
    /// The HTTP gateway that `cluster` leads to. Without it and `service`, `cluster` leads to the
    /// link: the listener of Envoy that passes commands on to Redis.
    pub gateway: Option<GatewayConfig>,
    /// The store service that `cluster` leads to, if any.
    pub service: Option<ServiceConfig>,
}

/// Connection settings for a host with its own Redis client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerConfig {
    /// One server, several nodes of a cluster, or Sentinels.
    pub urls: Vec<String>,
    /// The primary's name, if `urls` lists Sentinels.
    pub sentinel: Option<String>,
    /// `None` for no password.
    pub password_env: Option<String>,
    /// How many replicas must have a write before it is answered.
    pub min_replicas: u32,
}

/// The store service in front of Redis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceConfig {
    pub authority: String,
    /// `None` for no token.
    pub token_env: Option<String>,
}

/// An HTTP gateway in front of Redis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayConfig {
    pub dialect: Dialect,
    pub authority: String,
    /// `None` for no bearer token.
    pub token_env: Option<String>,
}

/// The keys that protect records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncryptionConfig {
    pub keys: Vec<SealKey>,
    /// The id of the encryption key; `None` if `keys` only decrypt.
    pub seal_with: Option<String>,
    pub hash_key_env: String,
}

/// A rule's settings, merged with `defaults`.
#[derive(Debug, Clone)]
pub struct Rule {
    pub name: String,
    pub matcher: Matcher,
    /// The regexes of all rules of the configuration.
    #[doc(hidden)]
    pub regexes: Rc<super::RegexSet>,
    pub mode: Mode,
    /// In lower case.
    pub header: String,
    pub key: KeyPolicy,
    /// `key.not_before`; `None` unless the format is `uuid7`.
    pub key_not_before: Option<UnixTime>,
    /// How long the store remembers a key at least, which limits the age of a UUIDv7 key.
    pub key_memory: Duration,
    /// `key.from`; without it, the key is in `header`.
    pub key_from: Vec<KeySource>,
    /// The body pointers of `key_from`, in order.
    pub key_pointers: Vec<Pointer>,
    pub missing_key: MissingKey,
    /// Whether a request without a valid scope is unauthenticated.
    pub require_caller: bool,
    /// `Reject` for `"protect"`: it applies to what `grpc_calls` can't protect.
    pub grpc: Unprotectable,
    /// Set for `"grpc": "protect"`.
    pub grpc_calls: Option<GrpcCalls>,
    /// `None`: event streams are not kept.
    pub event_streams: Option<EventStreams>,
    /// Requests are calls of the Model Context Protocol.
    pub mcp: bool,
    pub upgrade: Unprotectable,
    pub namespace: String,
    pub scope: Scope,
    /// `None` unless the scope has a credential.
    pub mark_keys: MarkKeys,
    pub max_scope_length: usize,
    pub fingerprint: FingerprintSpec,
    /// Earlier values of `fingerprint`, with which stored records may have been made.
    pub fingerprint_previous: Vec<FingerprintSpec>,
    pub body_timeout: Duration,
    pub body_deadline: Duration,
    /// The `body_deadline` of a rule with an unlimited body, if it is set explicitly. Its default
    /// would cut off a large upload.
    pub upload_deadline: Option<Duration>,
    /// `u64::MAX` for `"unlimited"`.
    pub max_request_body_bytes: u64,
    pub max_response_body_bytes: u64,
    pub lock_ttl: Duration,
    pub record_ttl: Duration,
    pub failed_ttl: Duration,
    /// `replay_statuses` and `release_statuses`.
    pub statuses: StatusRules,
    pub on_failure: OnFailure,
    pub on_unknown: OnFailure,
    pub on_abandoned: OnAbandoned,
    pub in_flight: InFlight,
    pub wait_timeout: Duration,
    pub trust_route_retries: bool,
    /// `execution` and `execute_timeout`.
    pub execution: Execution,
    /// `execution` is `"detached_direct"`: the callout goes to the route's cluster, not to the
    /// execution listener.
    pub is_direct: bool,
    /// `None`: the client waits until the execution ends, as it does under every inline rule.
    pub respond_timeout: Option<Duration>,
    /// Zero if requests don't wait, as under every inline rule.
    pub wait_for_service: Duration,
    pub labels: Labels,
    pub commit: Commit,
    /// As written.
    pub replay_header: String,
    /// In lower case.
    pub drop_response_headers: Vec<String>,
    /// In lower case.
    pub keep_response_headers: Vec<String>,
    /// `statuses`, `refusals` and `cors`.
    pub refusals: Refusals,
    pub control: Option<Control>,
    pub not_processed: Option<NotProcessed>,
}

impl Rule {
    /// Whether `max_request_body_bytes` is `"unlimited"`. Such a rule is inline, and doesn't need
    /// the body.
    #[must_use]
    pub const fn takes_any_size(&self) -> bool {
        self.max_request_body_bytes == u64::MAX
    }
}

/// Who sends a claimed request to the upstream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Execution {
    /// Envoy, in the client's stream. When the client disconnects, Envoy also cancels the upstream
    /// request.
    Inline,
    /// The filter, in a callout that survives a client disconnect.
    Detached {
        /// How long the upstream may take, with all retries of the execution listener.
        timeout: Duration,
    },
}

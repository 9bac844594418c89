//! Metric names; Envoy shows them as `wasmcustom.idempotency.<name>`.
//!
//! A name never carries a key, a scope or anything else of a request: the configuration fixes the
//! set.

use crate::config::Config;
use crate::record::Reason;
use crate::request::policy::Bypass;
use crate::response::outcome::Released;

macro_rules! metrics {
    ($(#[$doc:meta])* $enum:ident { $($(#[$variant_doc:meta])* $variant:ident = $name:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum $enum { $($(#[$variant_doc])* $variant,)* }

        impl $enum {
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// Returns the name without the `idempotency.` prefix.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            #[must_use]
            pub const fn index(self) -> usize {
                self as usize
            }
        }
    };
}

metrics! {
    /// A counter.
    Counter {
        /// Covered requests that were forwarded, with a claim or unprotected. One that waits for
        /// the service counts once.
        Executed = "executed",
        /// Stored responses that were replayed.
        Replayed = "replayed",
        /// 409: another request with this key is running.
        Conflicts = "conflicts",
        /// 422: the key was used for a different request.
        Mismatches = "mismatches",
        /// Mismatches whose record was made with another `fingerprint` setting, and could not be
        /// compared.
        MismatchesSpec = "mismatches.recipe",
        /// Bodies that were compared byte by byte although the rule compares values.
        FingerprintFallback = "fingerprint.fallback",
        /// 424: the execution with this key failed or was abandoned.
        FailedReplies = "failed_replies",
        /// 424: the same request has run with another credential. No payment is blocked.
        OtherCredential = "other_credential",
        /// 409: the request has completed, but its response was not stored.
        NotKeptReplies = "not_kept_replies",
        /// 409: the stored response can't be decrypted with the keys of `protect`.
        Unreadable = "unreadable",
        /// Answers to gRPC calls whose messages could not be sent, because the Lua filter is
        /// missing. A retry also counts in `not_kept_replies`.
        ReplayNeedsLua = "replay_needs_lua",
        /// Retries of gRPC calls that got `store-unavailable`, because too many bytes of replays
        /// were waiting in the worker.
        ReplayNoRoom = "replay_no_room",
        /// 400: no key.
        RejectedMissingKey = "rejected.missing_key",
        /// 400: malformed idempotency key.
        RejectedInvalidKey = "rejected.invalid_key",
        /// 400: the caller could not be identified.
        RejectedInvalidScope = "rejected.invalid_scope",
        /// 400: the method is written in another case than the rule's, or the request names no
        /// clear host.
        RejectedInvalidRequest = "rejected.invalid_request",
        /// A covered request is gRPC and its rule rejects that, or it is no unary call.
        RejectedGrpc = "rejected.grpc",
        /// 400: a covered request asks for another protocol.
        RejectedUpgrade = "rejected.upgrade",
        /// 413: the request body exceeds the rule's limit.
        RejectedTooLarge = "rejected.too_large",
        /// 408: the request body did not arrive in time.
        RejectedBodyTimeout = "rejected.body_timeout",
        /// 500: the route names an unknown rule, or no body reader provides the body.
        RejectedMisconfigured = "rejected.misconfigured",
        /// Requests whose body never arrived, in a worker that has never received one:
        /// `allow_on_headers_stop_iteration` is probably missing. Also requests whose body no body
        /// reader provides.
        StopIterationMissing = "headers_stop_iteration_missing",
        /// Executions whose retry may come as another caller, and run again: the scope has a claim
        /// or header such as `jti` or `x-request-id`. Also those whose key gets no mark, if the
        /// response rewrites the scope's cookie or `authorization` is a signature.
        ScopeUnstable = "scope_unstable",
        /// Abandoned records that a retry took over.
        Takeovers = "takeovers",
        /// Released claims: the status means "not processed".
        ReleasedStatus = "released.status",
        /// Released claims: the service says so in the header of `control` or `not_processed`.
        ReleasedHeader = "released.header",
        /// Released claims: the request did not reach an upstream. One that waits for the service
        /// counts only if it gets 503 in the end.
        ReleasedNotSent = "released.not_sent",
        /// Released claims: a failure under `on_failure` or `on_unknown: release`.
        ReleasedFailure = "released.failure",
        /// Failed records: the upstream answered with an error status.
        RetainedStatus = "retained.status",
        /// Failed records: the upstream did not answer in time.
        RetainedTimeout = "retained.timeout",
        /// Failed records: the upstream reset the connection or broke the protocol.
        RetainedReset = "retained.reset",
        /// Failed records: the response was truncated.
        RetainedTruncated = "retained.truncated",
        /// Failed records: the client disconnected, or cancelled its call.
        RetainedClientGone = "retained.client_gone",
        /// Failed records: a proxy behind this one lost the request.
        RetainedIntermediary = "retained.intermediary",
        /// Failed records: another filter replaced the response.
        RetainedReplaced = "retained.replaced",
        /// Failed records: the request was lost in an internal redirect.
        RetainedRedirected = "retained.redirected",
        /// Failed records: the key is older than the store's memory, under `key.format: uuid7`.
        RetainedForgotten = "retained.forgotten",
        /// Control headers that were ignored, because they are malformed.
        ControlMalformed = "control.malformed",
        /// Control headers that asked for a release or a `ttl` that the rule doesn't allow.
        ControlOverruled = "control.overruled",
        /// Writes that the store rejected because another request owned the claim.
        StaleWrites = "stale_writes",
        /// Running executions that lost their claim: another request with the key may have run,
        /// too.
        ClaimsLost = "claims_lost",
        /// Completed records whose response was not stored.
        Tombstones = "tombstones",
        /// Completed records whose response asked for a retry: a 4xx with `Retry-After` or
        /// `x-should-retry: true`, or a gRPC error with a pushback. Each retry gets that response
        /// again. Shadow mode counts here, too.
        StoredWithRetryAfter = "stored_with_retry_after",
        /// Store operations without a usable reply.
        StoreErrors = "store_errors",
        /// Requests that found no room for a new record. If a quota is used up, they get 503
        /// `store-full`. If Redis or the database itself is full, they also count in
        /// `store_errors`, and `on_store_error` decides their answer. Each attempt to write a
        /// response into such a store counts too.
        StoreFull = "store_full",
        /// 429: a caller uses more than its share.
        OverShare = "over_share",
        /// Requests forwarded without a claim, because `on_store_error` is `allow`.
        Unprotected = "unprotected",
        /// Completed records deleted to make room.
        Evictions = "evictions",
        /// Times that a worker has missed a record which Redis had accepted. It samples, so more
        /// may be lost.
        RedisLosses = "redis.losses",
        /// Writes put into the outbox.
        OutboxQueued = "outbox_queued",
        /// Writes dropped from the outbox.
        OutboxDropped = "outbox_dropped",
        /// Writes handed over to another configuration with the same store.
        OutboxSpilled = "outbox_spilled",
        /// Claims handed over in an internal redirect.
        HandedOver = "handed_over",
        /// Detached executions.
        Detached = "detached",
        /// Requests of a detached rule that ran inline, because the filter could not send them
        /// itself.
        DetachedInline = "detached_inline",
        /// 504: a detached execution has passed `respond_timeout`, and goes on.
        RespondTimeouts = "respond_timeouts",
        /// Detached executions that ended after their client had disconnected, or had got that 504.
        FinishedWithoutClient = "finished_without_client",
        /// 503: no memory for the request body, no keys to verify its token, or a detached
        /// execution could not start; nothing ran.
        ExecutionUnavailable = "execution_unavailable",
        /// Unprotected requests: gRPC.
        BypassedGrpc = "bypassed.grpc",
        /// Unprotected requests: an upgrade or CONNECT.
        BypassedUpgrade = "bypassed.upgrade",
        /// Unprotected requests: no key, and `missing_key` is `pass`. Shadow mode counts here, too.
        BypassedNoKey = "bypassed.no_key",
        /// Unprotected requests: the route's metadata switches the filter off.
        BypassedRouteOff = "bypassed.route_off",
        /// Unprotected requests: they have an unsafe method and a key, but no rule covers them.
        BypassedKeyIgnored = "bypassed.key_ignored",
        /// Shadow mode: would have been forwarded with a claim.
        ShadowExecuted = "shadow.executed",
        /// Shadow mode: would have been replayed.
        ShadowReplayed = "shadow.replayed",
        /// Shadow mode: retries that would have been answered from a completed record, and got
        /// another status from the service than their first try. They also count in
        /// `shadow.replayed` or `shadow.not_kept_replies`.
        ShadowOtherStatus = "shadow.other_status",
        /// Shadow mode: would have got 409 in-flight.
        ShadowConflicts = "shadow.conflicts",
        /// Shadow mode: would have got 422.
        ShadowMismatches = "shadow.mismatches",
        /// Shadow mode: would have got 422 if the rule compared bodies byte by byte.
        ShadowMismatchByBytesOnly = "shadow.mismatch_by_bytes_only",
        /// Shadow mode: would have got 424.
        ShadowFailedReplies = "shadow.failed_replies",
        /// Shadow mode: would have got 424, because the same request has run with another
        /// credential.
        ShadowOtherCredential = "shadow.other_credential",
        /// Shadow mode: would have got 409 response-not-kept.
        ShadowNotKeptReplies = "shadow.not_kept_replies",
        /// Shadow mode: would have been refused before it ran, also because the store is full.
        ShadowRejected = "shadow.rejected",
        /// Shadow mode: covered requests without a key. They also count in `shadow.rejected`, or in
        /// `bypassed.no_key` if `missing_key` is `pass`.
        ShadowNoKey = "shadow.no_key",
        /// Shadow mode: would have failed as a detached execution, because the response began after
        /// `execute_timeout`, or was above 32 MiB.
        ShadowOverLimits = "shadow.over_limits",
        /// Shadow mode: requests that Envoy tried more than once. Under `enforce`, the client gets
        /// the result of the first attempt that reaches the service.
        ShadowSeveralAttempts = "shadow.several_attempts",
        /// Shadow mode: requests of which it can't say what would have happened. The store gave no
        /// usable answer to the claim, or the request could not be read or was answered before its
        /// body ended. Under a detached rule, also the retry of a request whose route timed out,
        /// and a retry that failed after the first client had left.
        ShadowUnchecked = "shadow.unchecked",
        /// Duplicates that waited for the first execution.
        Waited = "waited",
        /// Duplicates that waited until `wait_timeout`.
        WaitTimeouts = "wait_timeouts",
        /// Requests that waited in vain under `wait_for_service`: they got 503 because the service
        /// stayed down or paused, or their client left.
        ServiceWaitFailures = "service_wait_failures",
        /// Events that are impossible in the state of their request.
        UnexpectedEvents = "unexpected_events",
        /// Calls to Envoy that failed.
        HostErrors = "host_errors",
        /// Responses that were dropped because `max_bytes`, or their caller's share of it, was used
        /// up. They also count in `tombstones`.
        ResponsesDropped = "capacity.responses_dropped",
        /// The sum of the TTLs of all new records, also in shadow mode. Its rate is the number of
        /// records that the store will hold if the traffic stays as it is.
        RecordSeconds = "capacity.record_seconds",
        /// The same sum for the bytes of responses and marks. Shadow mode counts them before compression.
        ResponseByteSeconds = "capacity.response_byte_seconds",
        /// The time over which these two sums were taken.
        ObservedSeconds = "capacity.observed_seconds",
    }
}

metrics! {
    /// A gauge. Those of `capacity` show the fullest worker, and the others the sum of all workers.
    Gauge {
        /// Claims held at the moment.
        InFlight = "in_flight",
        /// Requests that wait for a service that is down or paused, under `wait_for_service`. They
        /// hold no claim, so they are not in `in_flight`.
        WaitingForService = "waiting_for_service",
        /// Executions that have been running for 1 s or longer.
        RunningOver1s = "running.over_1s",
        /// Executions that have been running for 10 s or longer.
        RunningOver10s = "running.over_10s",
        /// Executions that have been running for 60 s or longer.
        RunningOver60s = "running.over_60s",
        /// Writes waiting in the outboxes, and outcomes that a replaced configuration has left to
        /// the next one.
        Outbox = "outbox",
        /// Those of these writes that only release a key, and hold no result.
        OutboxReleases = "outbox_releases",
        /// Memory reserved by detached executions, in bytes, without the reserve for responses.
        DetachedBytes = "detached_bytes",
        /// Workers whose Redis may evict records: it has `maxmemory` and a policy other than
        /// `noeviction`.
        RedisEvicting = "redis.evicting",
        /// Workers whose Redis doesn't say whether it evicts records.
        RedisEvictionUnknown = "redis.eviction_unknown",
        /// Workers whose Redis has no append-only file, so that a crash loses records.
        RedisWithoutAof = "redis.without_aof",
        /// Workers whose PostgreSQL waits for a synchronous standby at each commit. It is 0 without
        /// `synchronous_standby_names`, for other stores, and until the store has first answered.
        SynchronousCommits = "synchronous_commits",
        /// The records that count against `store.redis.max_records`.
        Records = "capacity.records",
        /// The number of records at which refusals begin. It is below `max_records` if one caller
        /// has much of the traffic, because that caller reaches its share first.
        RecordsLimit = "capacity.records_limit",
        /// The bytes of responses that count against `store.redis.max_bytes`.
        ResponseBytes = "capacity.response_bytes",
        /// The bytes at which the responses of the heaviest caller are no longer stored.
        ResponseBytesLimit = "capacity.response_bytes_limit",
        /// The bytes of the labels of open records. Behind a store service, they have a quota of an
        /// eighth of `max_bytes`.
        LabelBytes = "capacity.label_bytes",
        /// The bytes of labels at which refusals begin.
        LabelBytesLimit = "capacity.label_bytes_limit",
        /// The memory that Redis uses, or the size of the database. Of a Redis Cluster, this and
        /// its limit are those of the fullest shard, times the number of shards.
        StoreBytes = "capacity.store_bytes",
        /// Redis's `maxmemory`, or the database's `store_limit`. For SQLite, it is lower if the
        /// disk will be full first.
        StoreBytesLimit = "capacity.store_bytes_limit",
        /// The memory that the detached executions of the fullest worker have reserved, in percent
        /// of the amount at which refusals begin. It keeps a peak for over a minute.
        DetachedPercent = "capacity.detached_percent",
    }
}

metrics! {
    /// A histogram.
    Histogram {
        /// Duration of operations in Redis, in whole milliseconds. The embedded store takes less
        /// than one.
        StoreMillis = "store_ms",
    }
}

/// The counters that `metrics.per_rule` keeps for each rule. A name that ends with a dot is the sum
/// of those that begin with it.
const BY_RULE: [&str; 14] = [
    "executed",
    "replayed",
    "conflicts",
    "mismatches",
    "failed_replies",
    "not_kept_replies",
    "rejected.",
    "store_full",
    "over_share",
    "execution_unavailable",
    "retained.",
    "released.",
    "takeovers",
    "unprotected",
];

/// Returns the per-rule counter names without `idempotency.`, in the order of
/// [`Counter::index_by_rule`].
#[must_use]
pub fn names_by_rule(config: &Config) -> Vec<String> {
    if !config.counts_by_rule {
        return Vec::new();
    }

    let mut names = Vec::new();
    for rule in &config.rules {
        for outcome in BY_RULE {
            let outcome = outcome.trim_end_matches('.');
            names.push(format!("by_rule.{outcome}.{}", rule.name));
        }
    }
    names
}

#[derive(Debug, Clone, Copy)]
pub enum MetricKind {
    Counter,
    Gauge,
    Histogram,
}

/// The proxy's ids of all metrics. A metric that the proxy refused has none, because metric errors
/// never fail a request.
#[derive(Debug, Clone)]
pub struct Ids<T> {
    counters: Vec<Option<T>>,
    by_rule: Vec<Option<T>>,
    gauges: Vec<Option<T>>,
    histograms: Vec<Option<T>>,
}

impl<T: Copy> Ids<T> {
    /// Calls `define` with the full name of each metric.
    pub fn define(config: &Config, define: impl Fn(MetricKind, &str) -> Option<T>) -> Self {
        let define = |kind, name: &str| define(kind, &format!("idempotency.{name}"));

        Self {
            counters: Counter::ALL
                .iter()
                .map(|counter| define(MetricKind::Counter, counter.name()))
                .collect(),
            by_rule: names_by_rule(config)
                .iter()
                .map(|name| define(MetricKind::Counter, name))
                .collect(),
            gauges: Gauge::ALL
                .iter()
                .map(|gauge| define(MetricKind::Gauge, gauge.name()))
                .collect(),
            histograms: Histogram::ALL
                .iter()
                .map(|histogram| define(MetricKind::Histogram, histogram.name()))
                .collect(),
        }
    }

    pub fn counter(&self, counter: Counter) -> Option<T> {
        *self.counters.get(counter.index())?
    }

    /// Returns the counter at this index of [`names_by_rule`].
    pub fn by_rule(&self, index: usize) -> Option<T> {
        *self.by_rule.get(index)?
    }

    pub fn gauge(&self, gauge: Gauge) -> Option<T> {
        *self.gauges.get(gauge.index())?
    }

    pub fn histogram(&self, histogram: Histogram) -> Option<T> {
        *self.histograms.get(histogram.index())?
    }
}

impl Counter {
    /// Returns the index in [`names_by_rule`] for `rule`, if this counter is kept per rule.
    #[must_use]
    pub fn index_by_rule(self, rule: usize) -> Option<usize> {
        let family = self.name().split_inclusive('.').next()?;
        let outcome = BY_RULE.iter().position(|name| *name == family)?;
        rule.checked_mul(BY_RULE.len())?.checked_add(outcome)
    }

    /// Returns the counter for a release.
    #[must_use]
    pub const fn released(released: Released) -> Self {
        match released {
            Released::Status => Self::ReleasedStatus,
            Released::Header => Self::ReleasedHeader,
            Released::NotSent => Self::ReleasedNotSent,
            Released::Failure => Self::ReleasedFailure,
        }
    }

    /// Returns the counter for a failure.
    #[must_use]
    pub const fn retained(reason: Reason) -> Self {
        match reason {
            Reason::Status(_) => Self::RetainedStatus,
            Reason::Timeout => Self::RetainedTimeout,
            Reason::Reset => Self::RetainedReset,
            Reason::Truncated => Self::RetainedTruncated,
            Reason::ClientGone => Self::RetainedClientGone,
            Reason::Intermediary => Self::RetainedIntermediary,
            Reason::Replaced => Self::RetainedReplaced,
            Reason::Redirected => Self::RetainedRedirected,
            Reason::Forgotten => Self::RetainedForgotten,
        }
    }

    /// Returns the counter for a bypass, if it has one.
    #[must_use]
    pub const fn bypassed(bypass: Bypass) -> Option<Self> {
        match bypass {
            Bypass::Grpc => Some(Self::BypassedGrpc),
            Bypass::Upgrade => Some(Self::BypassedUpgrade),
            Bypass::NoKey => Some(Self::BypassedNoKey),
            Bypass::RouteOff => Some(Self::BypassedRouteOff),
            Bypass::SafeMethod | Bypass::NotCovered | Bypass::Method | Bypass::RuleOff => None,
        }
    }
}

//! The codes of all findings. docs/validate.md explains each.

use std::fmt;

use serde::{Serialize, Serializer};

macro_rules! codes {
    ($($variant:ident = $name:literal;)+) => {
        /// The kind of a finding. Its name is stable, for `--allow` and for programs.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Code {
            $($variant,)+
        }

        impl Code {
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }
        }
    };
}

codes! {
    AmbiguousNumber = "ambiguous-number";
    BufferLimit = "buffer-limit";
    Bypassed = "bypassed";
    Capabilities = "capabilities";
    ChangedCoverage = "changed-coverage";
    ChangedFingerprint = "changed-fingerprint";
    ChangedFormat = "changed-format";
    ChangedKey = "changed-key";
    ChangedLimit = "changed-limit";
    ChangedNamespace = "changed-namespace";
    ChangedPolicy = "changed-policy";
    ChangedProtect = "changed-protect";
    ChangedRoute = "changed-route";
    ChangedScope = "changed-scope";
    ChangedStore = "changed-store";
    Config = "config";
    DirectCaller = "direct-caller";
    DirectFilters = "direct-filters";
    DirectPrefix = "direct-prefix";
    DirectRoute = "direct-route";
    DirectSkips = "direct-skips";
    DirectTarget = "direct-target";
    DirectUnchecked = "direct-unchecked";
    Duplicate = "duplicate";
    Environment = "environment";
    ExecuteCircuitBreakers = "execute-circuit-breakers";
    ExecuteCluster = "execute-cluster";
    ExecuteHttp2 = "execute-http2";
    ExecuteListener = "execute-listener";
    ExecuteLoop = "execute-loop";
    ExecuteReport = "execute-report";
    ExecuteRetries = "execute-retries";
    ExecuteRoutes = "execute-routes";
    ExecuteSocket = "execute-socket";
    ExecuteTimeout = "execute-timeout";
    FailOpen = "fail-open";
    FailurePolicy = "failure-policy";
    FilterOrder = "filter-order";
    GrpcHttp2 = "grpc-http2";
    GrpcLua = "grpc-lua";
    GrpcRefused = "grpc-refused";
    GrpcTranscoder = "grpc-transcoder";
    GrpcWeb = "grpc-web";
    Hedging = "hedging";
    IdleConnections = "idle-connections";
    InternalListener = "internal-listener";
    LinkDrained = "link-drained";
    MatcherSkips = "matcher-skips";
    Mirroring = "mirroring";
    ModulePath = "module-path";
    Namespace = "namespace";
    NativeAttribute = "native-attribute";
    NativeClaims = "native-claims";
    NoFilter = "no-filter";
    NoTarget = "no-target";
    NotCompared = "not-compared";
    NotInserted = "not-inserted";
    PatchTarget = "patch-target";
    PathNormalization = "path-normalization";
    PolicyConflict = "policy-conflict";
    ReaderBetween = "reader-between";
    ReaderMissing = "reader-missing";
    ReaderOrder = "reader-order";
    ReaderSelection = "reader-selection";
    ReaderUnused = "reader-unused";
    RedisCluster = "redis-cluster";
    RedisFailover = "redis-failover";
    RedisLinkFraming = "redis-link-framing";
    RedisLinkListener = "redis-link-listener";
    RedisLinkOld = "redis-link-old";
    RedisLinkTcp = "redis-link-tcp";
    RedisOpTimeout = "redis-op-timeout";
    RedisPassword = "redis-password";
    RedisSocket = "redis-socket";
    RedisUpstream = "redis-upstream";
    RedisUrl = "redis-url";
    RemoteModule = "remote-module";
    Rollout = "rollout";
    RouteRetries = "route-retries";
    RouteRule = "route-rule";
    RouteStale = "route-stale";
    RuleHosts = "rule-hosts";
    RuleMethod = "rule-method";
    RulePath = "rule-path";
    RuleUnchecked = "rule-unchecked";
    RuleUnreachable = "rule-unreachable";
    RuleUnrouted = "rule-unrouted";
    SamePrefix = "same-prefix";
    ScopeJwt = "scope-jwt";
    StopIteration = "stop-iteration";
    StorePerPod = "store-per-pod";
    StoreServiceHttp2 = "store-service-http2";
    StoreServiceToken = "store-service-token";
    StreamIdleTimeout = "stream-idle-timeout";
    TrustRouteRetries = "trust-route-retries";
    UnknownKind = "unknown-kind";
    UnreadFile = "unread-file";
    UpgradeFilters = "upgrade-filters";
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Serialize for Code {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

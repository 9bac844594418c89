//! The table of the settings of Istio, the Gateway API and Envoy Gateway. `validate` and the Helm
//! chart's checks both go by it: after a change, `make reference` writes the chart's copy.

use crate::kubernetes::KnownFields;

/// Settings that read more than the request itself, or act behind every plugin.
pub(crate) const LOST_SETTINGS: [&str; 5] = [
    "credentialInjection",
    "proxyProtocol",
    "sessionPersistence",
    "useClientProtocol",
    "useSourceIp",
];
/// The values of `type` or `kind` that do so.
pub(crate) const LOST_TYPES: [&str; 3] = ["DynamicResolver", "InferencePool", "SourceIP"];
/// The only lost setting that a sidecar applies to its own service.
pub const LOST_IN_SIDECAR: &str = "useClientProtocol";
/// Istio puts a hash of any kind into the route, and a waypoint's execution listener has its own.
pub const ALSO_LOST_IN_WAYPOINT: &str = "consistentHash";
/// Istio matches a header of this name against the token's claims.
pub const CLAIMS: &str = "@request.auth.claims";

/// The ends of the names of the filters that Istio puts behind all plugins.
pub const LAST_FILTERS: [&str; 8] = [
    ".router",
    ".cors",
    ".fault",
    ".grpc_stats",
    ".grpc_web",
    ".stats",
    ".alpn",
    "waypoint_upstream_peer_metadata",
];

/// The fields of routes and policies that a check reads, or that neither resend a request nor lose
/// their meaning for a detached one. A field without a row of its own counts with all that it has.
#[rustfmt::skip]
pub const KNOWN_FIELDS: &[KnownFields] = &[
    ("VirtualService", "", "hosts gateways exportTo http tcp tls"),
    ("VirtualService", "http",
     "name match route delegate redirect directResponse rewrite headers timeout retries fault \
      corsPolicy mirror mirrors mirrorPercentage mirrorPercent mirror_percent"),
    ("VirtualService", "http.match",
     "name uri ignoreUriCase method scheme authority port headers withoutHeaders queryParams \
      gateways sourceLabels sourceNamespace statPrefix"),
    ("VirtualService", "http.route", "destination weight headers"),
    ("VirtualService", "http.rewrite", "uri uriRegexRewrite authority"),
    ("VirtualService", "http.retries",
     "attempts retryOn perTryTimeout backoff retryIgnorePreviousHosts retryRemoteLocalities"),

    ("DestinationRule", "", "host exportTo workloadSelector trafficPolicy subsets"),
    ("DestinationRule", "trafficPolicy", TRAFFIC_POLICY),
    ("DestinationRule", "trafficPolicy.portLevelSettings", TRAFFIC_POLICY),
    ("DestinationRule", "trafficPolicy.loadBalancer", LOAD_BALANCER),
    ("DestinationRule", "subsets", "name labels trafficPolicy"),
    ("DestinationRule", "subsets.trafficPolicy", TRAFFIC_POLICY),
    ("DestinationRule", "subsets.trafficPolicy.loadBalancer", LOAD_BALANCER),

    ("HTTPRoute", "", "parentRefs hostnames rules"),
    ("HTTPRoute", "rules", "name matches filters backendRefs timeouts retry sessionPersistence"),
    ("HTTPRoute", "rules.matches", "path method headers queryParams"),
    ("HTTPRoute", "rules.filters", ROUTE_FILTER),
    ("HTTPRoute", "rules.backendRefs", BACKEND),
    ("HTTPRoute", "rules.backendRefs.filters", BACKEND_FILTER),
    ("HTTPRoute", "rules.timeouts", "request backendRequest"),
    ("HTTPRoute", "rules.retry", "attempts backoff codes"),
    ("GRPCRoute", "", "parentRefs hostnames rules"),
    ("GRPCRoute", "rules", "name matches filters backendRefs sessionPersistence"),
    ("GRPCRoute", "rules.matches", "method headers"),
    ("GRPCRoute", "rules.filters", ROUTE_FILTER),
    ("GRPCRoute", "rules.backendRefs", BACKEND),
    ("GRPCRoute", "rules.backendRefs.filters", BACKEND_FILTER),

    ("HTTPRouteFilter", "", "matches urlRewrite directResponse credentialInjection"),
    ("Backend", "", "type endpoints appProtocols fallback tls"),
    ("BackendTrafficPolicy", "",
     "targetRef targetRefs targetSelectors mergeType retry timeout loadBalancer rateLimit \
      admissionControl bandwidthLimit circuitBreaker compression compressor connection dns \
      faultInjection healthCheck http2 httpUpgrade proxyProtocol requestBuffer responseOverride \
      routingType tcpKeepalive telemetry useClientProtocol"),
    ("BackendTrafficPolicy", "retry", "numRetries numAttemptsPerPriority perRetry retryOn"),
    ("BackendTrafficPolicy", "loadBalancer",
     "type consistentHash endpointOverride slowStart zoneAware backendUtilization"),
    ("ClientTrafficPolicy", "",
     "targetRef targetRefs targetSelectors clientIPDetection connection enableProxyProtocol \
      proxyProtocol headers healthCheck http1 http2 http3 path scheme tcpKeepalive timeout tls"),
    ("ClientTrafficPolicy", "http1",
     "enableTrailers http10 ignoredUpgradeTypes disableSafeMaxConnectionDuration"),
    ("SecurityPolicy", "",
     "targetRef targetRefs targetSelectors mergeType apiKeyAuth authorization basicAuth cors csrf \
      extAuth jwt oidc"),
];

const TRAFFIC_POLICY: &str = "port connectionPool loadBalancer outlierDetection portLevelSettings \
    proxyProtocol retryBudget tls";
const LOAD_BALANCER: &str =
    "simple consistentHash localityLbSetting zoneAwareLbSetting warmup warmupDurationSecs";
const ROUTE_FILTER: &str = "type requestHeaderModifier responseHeaderModifier requestMirror \
    requestRedirect urlRewrite cors extensionRef";
const BACKEND: &str = "group kind name namespace port weight filters";
const BACKEND_FILTER: &str =
    "type requestHeaderModifier responseHeaderModifier urlRewrite extensionRef";

//! Decides whether the route that a mesh makes of a resource can send a claimed request twice.
//! `validate` reports each [`MeshRisk`].

use envoy_model::envoy::{GuardGap, RATE_LIMITED, RetryFields, SAFE_RETRIES, names_retry_header};
use envoy_yaml::{Node, Span};

use crate::entries::{RouteEntry, Source};
use crate::gateway::{BackendTrafficPolicy, Retry, RouteRule};
use crate::istio::VirtualRoute;

/// The answer for a route or a policy.
#[derive(Default)]
pub struct MeshVerdict {
    /// Retries that may resend an executed request, unless the retry guard stops them.
    pub retries: Option<Located<UnsafeRetries>>,
    /// Why the guard doesn't cover them.
    pub gap: Option<GuardGap>,
    /// What remains with the guard.
    pub risks: Vec<Located<MeshRisk>>,
}

pub struct Located<T> {
    pub what: T,
    pub path: String,
    pub span: Span,
}

#[derive(Debug, Clone)]
pub enum UnsafeRetries {
    /// A `VirtualService` names no conditions.
    IstioDefaults,
    IstioConditions(String),
    /// The `retry` of an `HTTPRoute` or a `GRPCRoute`, which has no conditions.
    GatewayRule,
    /// A `BackendTrafficPolicy` has no `retryOn`.
    WithoutRetryOn,
    /// Its `retryOn` names neither triggers nor status codes.
    DefaultTriggers,
    Triggers,
}

#[derive(Debug, Clone, Copy)]
pub enum MeshRisk {
    /// This setting ends a try that may be executing.
    TryTimeout(&'static str),
    /// A route changes headers behind the filter, so it can ask for retries without a policy.
    SetsRetryHeader,
    /// That may undo the filter's ban on retries.
    RemovesRetryHeader,
    Mirror,
}

/// What a mesh makes Envoy's `retry_policy` of.
#[derive(Default)]
struct Policy {
    unsafe_retries: Option<Located<UnsafeRetries>>,
    retries_rate_limited: bool,
    try_timeout: Option<Located<MeshRisk>>,
}

/// What a resource has for each field of Envoy's route. No mesh has a setting for hedging.
type Settings = RetryFields<Policy, Vec<Located<MeshRisk>>>;

impl<T> Located<T> {
    fn new(what: T, path: &str, span: Span) -> Self {
        Self {
            what,
            path: path.to_owned(),
            span,
        }
    }
}

impl MeshVerdict {
    pub fn for_route(entry: &RouteEntry<'_>) -> Self {
        let path = entry.path();

        match entry.source {
            Source::Virtual { route, .. } => Self::decide(
                virtual_route_settings(entry, route),
                header_risks(route.header_changes(), &path),
            ),
            Source::GatewayApi { rule, .. } => Self::decide(
                rule_settings(rule, &path),
                header_risks(rule.header_changes(), &path),
            ),
        }
    }

    pub fn for_traffic_policy(policy: BackendTrafficPolicy<'_>) -> Self {
        match policy.retry() {
            Some(retry) => Self::decide(traffic_policy_settings(&retry), Vec::new()),
            None => Self::default(),
        }
    }

    fn decide(settings: Settings, header_risks: Vec<Located<MeshRisk>>) -> Self {
        let RetryFields {
            policy,
            hedging,
            mirrors,
        } = settings;

        let gap = if policy.try_timeout.is_some() {
            Some(GuardGap::PerTryTimeout)
        } else {
            policy
                .retries_rate_limited
                .then_some(GuardGap::RateLimitedCondition)
        };

        let mut risks = Vec::from_iter(policy.try_timeout);
        risks.extend(header_risks);
        risks.extend(hedging);
        risks.extend(mirrors);

        Self {
            retries: policy.unsafe_retries,
            gap,
            risks,
        }
    }
}

/// Reads an entry of a `VirtualService`'s `http`.
fn virtual_route_settings(entry: &RouteEntry<'_>, route: VirtualRoute<'_>) -> Settings {
    let path = entry.path();
    let mirror = |span| Located::new(MeshRisk::Mirror, &path, span);

    RetryFields {
        policy: match entry.origin_of_retries() {
            Some((origin, origin_path)) => virtual_route_policy(origin, &origin_path),
            None => Policy::default(),
        },
        hedging: Vec::new(),
        mirrors: route.mirror_spans().map(mirror).collect(),
    }
}

fn virtual_route_policy(route: VirtualRoute<'_>, path: &str) -> Policy {
    let unsafe_retries = match route.retry_on() {
        _ if !route.retries() => None,
        None => Some(UnsafeRetries::IstioDefaults),
        Some(list) if are_safe(list.split(',').map(str::trim)) => None,
        Some(list) => Some(UnsafeRetries::IstioConditions(list)),
    };

    Policy {
        unsafe_retries: unsafe_retries.map(|what| Located::new(what, path, route.retry_on_span())),
        retries_rate_limited: route
            .retry_on()
            .is_some_and(|list| list.contains(RATE_LIMITED)),
        try_timeout: try_timeout("perTryTimeout", path, route.per_try_timeout_span()),
    }
}

/// Reads a rule of an `HTTPRoute` or a `GRPCRoute`.
fn rule_settings(rule: RouteRule<'_>, path: &str) -> Settings {
    let retry = |span| Located::new(UnsafeRetries::GatewayRule, &format!("{path}.retry"), span);
    let mirror = |span| Located::new(MeshRisk::Mirror, path, span);
    let timeout_span = rule.per_try_timeout_span();

    RetryFields {
        policy: Policy {
            unsafe_retries: rule.retry_span().map(retry),
            retries_rate_limited: false,
            try_timeout: try_timeout("with retry, timeouts.backendRequest", path, timeout_span),
        },
        hedging: Vec::new(),
        mirrors: Vec::from_iter(rule.mirror_span().map(mirror)),
    }
}

fn traffic_policy_settings(retry: &Retry<'_>) -> Settings {
    let locate = |what| Located::new(what, &retry.path, retry.span);

    RetryFields {
        policy: Policy {
            unsafe_retries: unsafe_triggers(retry).map(locate),
            retries_rate_limited: false,
            try_timeout: try_timeout("perRetry.timeout", &retry.path, retry.per_try_timeout_span),
        },
        hedging: Vec::new(),
        mirrors: Vec::new(),
    }
}

fn unsafe_triggers(retry: &Retry<'_>) -> Option<UnsafeRetries> {
    let Some(retry_on) = retry.retry_on else {
        return Some(UnsafeRetries::WithoutRetryOn);
    };

    // Status codes count only with the trigger retriable-status-codes, which is among the default
    // ones.
    match retry_on.triggers().map(are_safe) {
        None if !retry_on.has_status_codes() => Some(UnsafeRetries::DefaultTriggers),
        Some(true) => None,
        Some(false) | None => Some(UnsafeRetries::Triggers),
    }
}

fn are_safe<'m>(mut conditions: impl Iterator<Item = &'m str>) -> bool {
    conditions.all(|condition| SAFE_RETRIES.contains(&condition))
}

fn try_timeout(setting: &'static str, path: &str, span: Option<Span>) -> Option<Located<MeshRisk>> {
    Some(Located::new(MeshRisk::TryTimeout(setting), path, span?))
}

/// Lists each change of a header that steers the router's retries.
fn header_risks<'m>(changes: impl Iterator<Item = &'m Node>, path: &str) -> Vec<Located<MeshRisk>> {
    let mut risks = Vec::new();

    for (operation, headers) in changes.flat_map(Node::members) {
        if !names_retry_header(headers) {
            continue;
        }

        let risk = if operation == "remove" {
            MeshRisk::RemovesRetryHeader
        } else {
            MeshRisk::SetsRetryHeader
        };
        risks.push(Located::new(risk, path, headers.span()));
    }

    risks
}

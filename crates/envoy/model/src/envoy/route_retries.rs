//! All that makes Envoy's router send a request of one route again, and whether the retry guard is
//! certain to stop it.

use envoy_yaml::{Manifest, Node, Span};
use idempotency::config::{Config, Rule};

use super::cluster::Cluster;
use super::http_filter::HttpFilter;
use super::retry_fields::RetryFields;
use super::retry_guard::is_guarded;
use super::route::{Levels, RetryPolicy, Route, RouteLevel, SAFE_RETRIES};
use super::{find_all, text_with_span};

/// The conditions under which the router retries a reset that may follow an execution.
const UNSAFE_RESETS: [&str; 4] = [
    "5xx",
    "gateway-error",
    "reset",
    "http3-post-connect-failure",
];
/// The condition under which the router retries each response that the guard has marked.
pub const RATE_LIMITED: &str = "envoy-ratelimited";

/// The retries of a forwarding route.
#[derive(Debug)]
pub struct RouteRetries<'m> {
    /// Those of the route, or else of its virtual host.
    pub(super) settings: RetrySettings<'m>,
    /// The headers that the route, or a filter, adds for the router.
    pub headers: Vec<RetryHeader<'m>>,
    has_header_prefix: bool,
    /// `None` if the files don't show them all.
    clusters: Option<Vec<Cluster<'m>>>,
    /// The same, with its members in place of an aggregate or composite cluster.
    connecting_clusters: Option<Vec<Cluster<'m>>>,
}

/// The policy of a route, and the lines of the settings that copy its requests.
pub(super) type RetrySettings<'m> = RetryFields<Option<RetryPolicy<'m>>, Option<Span>>;

/// A header such as `x-envoy-retry-on`.
#[derive(Debug, Clone, Copy)]
pub struct RetryHeader<'m> {
    pub name: &'m str,
    pub value: &'m str,
    pub span: Span,
    pub kind: RetryHeaderKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryHeaderKind {
    Conditions,
    MaxRetries,
    PerTryTimeout,
    Hedging,
}

/// Why the retry guard can't be relied on for a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GuardGap {
    TrustedRetries,
    Hedging,
    PerTryTimeout,
    Mirrors,
    RateLimitedCondition,
    HeaderPrefix,
    UnseenCluster,
    ClusterFilters,
    SecondFilter,
    ChangedByRoute,
    WronglyMarked,
    /// The route is marked as guarded, and the router has no guard.
    Missing,
}

/// What a route's retries do after an HTTP/2 stream was refused. The guard can't tell such a stream
/// from one that ran.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusedStreams {
    NotRetried,
    /// Refused streams are retried, and no reset that may follow an execution is. So the guard may
    /// let them pass.
    RetriedAlone,
    /// The route retries unsafe resets, and each such condition includes refused streams.
    RetriedWithUnsafeResets,
}

impl<'m> RouteRetries<'m> {
    /// Collects all that affects the retries of a route from its levels, its clusters and
    /// `filters`, which are the filters whose headers reach the router. Returns `None` for a route
    /// that forwards nothing.
    pub fn for_route(
        manifest: &'m Manifest,
        levels: &Levels<'m>,
        filters: &[HttpFilter<'m>],
    ) -> Option<Self> {
        let [route, host, table] = levels.map(RouteLevel::from);
        let action = Route::from(route.node()).action()?;
        let policy_levels = [action.level(), host, table];

        let mut header_levels = vec![route, host, table];
        header_levels.extend(action.weighted_clusters().map(|cluster| cluster.level()));

        let clusters: Option<Vec<Cluster<'m>>> = if action.names_all_clusters() {
            action
                .clusters()
                .map(|name| Cluster::named(manifest, name))
                .collect()
        } else {
            None
        };
        let connecting_clusters = clusters.as_ref().and_then(|clusters| {
            clusters
                .iter()
                .flat_map(|cluster| cluster.connecting_clusters(manifest))
                .collect()
        });

        Some(Self {
            settings: RetrySettings::from_levels(&policy_levels),
            headers: retry_headers(manifest, &header_levels, filters),
            has_header_prefix: manifest.header_prefix.is_some(),
            clusters,
            connecting_clusters,
        })
    }

    /// The policy of the route, or else that of its virtual host.
    pub const fn policy(&self) -> Option<RetryPolicy<'m>> {
        self.settings.policy
    }

    /// Lists the retry conditions from the route's policy and from headers, but not from clusters.
    pub fn conditions(&self) -> Vec<&'m str> {
        if self.is_switched_off() {
            return Vec::new();
        }

        let mut conditions = Vec::new();
        if let Some(policy) = self.active_policy() {
            conditions.extend(policy.conditions());
        }
        conditions.extend(self.headers.iter().flat_map(RetryHeader::conditions));
        conditions
    }

    /// A policy with `num_retries: 0` counts only if a header can raise that number.
    pub(super) fn active_policy(&self) -> Option<RetryPolicy<'m>> {
        let has_count_header = self.header(RetryHeaderKind::MaxRetries).is_some();
        self.policy()
            .filter(|policy| policy.allows_retries() || has_count_header)
    }

    /// Whether the route's policy rules out every retry, even one that a header asks for. It
    /// doesn't if a cluster has a policy, which replaces the route's.
    fn is_switched_off(&self) -> bool {
        self.policy().is_some_and(RetryPolicy::matches_no_request) && !self.has_cluster_policy()
    }

    pub fn has_cluster_policy(&self) -> bool {
        self.cluster_policies().next().is_some()
    }

    fn header(&self, kind: RetryHeaderKind) -> Option<RetryHeader<'m>> {
        self.headers
            .iter()
            .copied()
            .find(|header| header.kind == kind)
    }

    /// Whether the route's own policy, or a header, can end a try that is executing.
    pub fn limits_tries(&self) -> bool {
        !self.try_limits().is_empty()
    }

    /// The names of the settings that limit the time of each try.
    pub fn try_limits(&self) -> Vec<&'static str> {
        let of_policy = self.policy().into_iter().flat_map(RetryPolicy::try_limits);
        let mut names: Vec<&str> = of_policy.map(|(name, _)| name).collect();

        if self.header(RetryHeaderKind::PerTryTimeout).is_some() {
            names.push("x-envoy-upstream-rq-per-try-timeout-ms");
        }
        names
    }

    /// Returns the first reason why the retry guard may not cover these retries, or `None` if it
    /// covers them.
    pub(super) fn guard_gap(&self, config: &Config) -> Option<GuardGap> {
        // Such a rule assumes that no earlier attempt has run, so a failed connection can release
        // its key.
        if config.enforced_rules().any(|rule| rule.trust_route_retries) {
            return Some(GuardGap::TrustedRetries);
        }
        if let Some(gap) = self.copying_gap() {
            return Some(gap);
        }
        if self
            .all_conditions()
            .into_iter()
            .any(|condition| condition == RATE_LIMITED || is_format_string(condition))
        {
            return Some(GuardGap::RateLimitedCondition);
        }

        self.gap_outside_route()
    }

    /// Whether a copy of the route that has only the safe conditions, and nothing that ends or
    /// copies a try, is safe behind the retry guard and blocks no key.
    pub fn has_guardable_safe_part(&self, config: &Config) -> bool {
        let is_trusted = |rule: &Rule| rule.trust_route_retries;
        let has_mixed_trust =
            config.active_rules().any(is_trusted) && !config.active_rules().all(is_trusted);

        !has_mixed_trust
            && self.headers.is_empty()
            && !self.has_cluster_policy()
            && self.gap_outside_route().is_none()
    }

    /// Finds a gap that no change of the route can close.
    fn gap_outside_route(&self) -> Option<GuardGap> {
        if self.has_header_prefix {
            return Some(GuardGap::HeaderPrefix);
        }

        let (Some(clusters), Some(_)) = (&self.clusters, &self.connecting_clusters) else {
            return Some(GuardGap::UnseenCluster);
        };
        clusters.iter().copied().find_map(cluster_gap)
    }

    /// Finds a setting that ends or copies an attempt, whatever the conditions for retries are.
    pub(super) fn copying_gap(&self) -> Option<GuardGap> {
        let RetryFields {
            policy: _,
            hedging,
            mirrors,
        } = self.settings;

        if hedging.is_some() || self.header(RetryHeaderKind::Hedging).is_some() {
            return Some(GuardGap::Hedging);
        }
        if self.limits_tries() || self.cluster_policies().any(RetryPolicy::limits_tries) {
            return Some(GuardGap::PerTryTimeout);
        }

        mirrors.map(|_| GuardGap::Mirrors)
    }

    /// Classifies how the route retries a refused HTTP/2 stream. Clusters that speak only HTTP/1
    /// have no such streams.
    pub fn refused_streams(&self) -> RefusedStreams {
        let has_only_http1 = match &self.connecting_clusters {
            Some(clusters) => clusters.iter().all(|cluster| cluster.speaks_only_http1()),
            None => false,
        };

        if has_only_http1 {
            RefusedStreams::NotRetried
        } else if self.retries_unsafe_resets() {
            RefusedStreams::RetriedWithUnsafeResets
        } else if self.all_conditions().contains(&"refused-stream") {
            RefusedStreams::RetriedAlone
        } else {
            RefusedStreams::NotRetried
        }
    }

    /// Whether the route retries an unsafe reset: one after which the service may have run.
    pub(super) fn retries_unsafe_resets(&self) -> bool {
        self.all_conditions().into_iter().any(is_unsafe_reset)
    }

    /// Whether a header asks to retry a reset that may follow an execution. Changing the policy's
    /// conditions can't prevent that retry.
    pub fn has_header_for_unsafe_resets(&self) -> bool {
        self.headers
            .iter()
            .flat_map(RetryHeader::conditions)
            .any(is_unsafe_reset)
    }

    /// The conditions, with those of the clusters.
    fn all_conditions(&self) -> Vec<&'m str> {
        let mut conditions = self.conditions();
        conditions.extend(self.cluster_policies().flat_map(RetryPolicy::conditions));
        conditions
    }

    pub(super) fn cluster_policies(&self) -> impl Iterator<Item = RetryPolicy<'m>> {
        self.clusters
            .iter()
            .flatten()
            .filter_map(|cluster| cluster.retry_policy())
    }
}

impl<'m> RetrySettings<'m> {
    /// The first of the `levels` that has a setting decides.
    pub(super) fn from_levels(levels: &[RouteLevel<'m>]) -> Self {
        let hedging = match levels.iter().find_map(|level| level.hedge_policy()) {
            Some(policy) if policy.sends_copies() => Some(policy.span()),
            Some(_) | None => None,
        };

        Self {
            policy: levels.iter().find_map(|level| level.retry_policy()),
            hedging,
            mirrors: RouteLevel::mirrors_span(levels),
        }
    }
}

impl<'m> RetryHeader<'m> {
    pub fn conditions(&self) -> Vec<&'m str> {
        if self.kind != RetryHeaderKind::Conditions {
            return Vec::new();
        }

        self.value
            .split(',')
            .map(str::trim)
            .filter(|condition| !condition.is_empty())
            .collect()
    }

    /// Reads a `HeaderValueOption`, as routes and `header_mutation` have it.
    fn read(option: &'m Node, prefix: &str) -> Option<Self> {
        let header = option.get("header")?;
        let (name, span) = text_with_span(header.get("key")?)?;

        let kind = match name.to_ascii_lowercase().strip_prefix(prefix)? {
            "-retry-on" | "-retry-grpc-on" => RetryHeaderKind::Conditions,
            "-max-retries" => RetryHeaderKind::MaxRetries,
            "-upstream-rq-per-try-timeout-ms" => RetryHeaderKind::PerTryTimeout,
            "-hedge-on-per-try-timeout" => RetryHeaderKind::Hedging,
            _ => return None,
        };

        // A `raw_value` is encoded, so it stands for any conditions, as a format string does.
        let value = header.text_field("value").unwrap_or("%unknown%");
        Some(Self {
            name,
            value,
            span,
            kind,
        })
    }
}

impl GuardGap {
    /// Completes "the retry guard doesn't cover it, because".
    pub const fn reason(self) -> &'static str {
        match self {
            Self::TrustedRetries => "a rule has trust_route_retries",
            Self::Missing => "the router lacks it, although the route's metadata says guarded",
            Self::Hedging => "the route hedges",
            Self::PerTryTimeout => "each try has a time limit",
            Self::Mirrors => "the route has mirrors",
            Self::RateLimitedCondition => {
                "envoy-ratelimited, which a format string may become, retries every response that the guard has seen"
            }
            Self::HeaderPrefix => "the bootstrap has a header_prefix",
            Self::UnseenCluster => "the file doesn't show how the route's cluster sends requests",
            Self::ClusterFilters => {
                "the route's cluster has http_filters, which replace those of the router"
            }
            Self::SecondFilter => "the chain has a second idempotency filter",
            Self::ChangedByRoute => "the route has settings for the guard's filters",
            Self::WronglyMarked => "the route's metadata says only_safe_resets",
        }
    }
}

/// Returns the conditions for those retries of `retry_on` that follow no execution.
pub fn safe_part_of(retry_on: &str) -> String {
    const EVERY_RESET: [&str; 3] = ["5xx", "gateway-error", "reset"];

    let written: Vec<&str> = retry_on.split(',').map(str::trim).collect();
    let retries_every_reset = EVERY_RESET.iter().any(|name| written.contains(name));

    let mut safe = SAFE_RETRIES.to_vec();
    safe.retain(|condition| retries_every_reset || written.contains(condition));
    safe.join(",")
}

fn is_unsafe_reset(condition: &str) -> bool {
    UNSAFE_RESETS.contains(&condition) || is_format_string(condition)
}

/// A format string may become any condition.
fn is_format_string(condition: &str) -> bool {
    condition.contains('%')
}

/// Returns why the retry guard can't be relied on for this cluster, if there is a reason.
fn cluster_gap(cluster: Cluster<'_>) -> Option<GuardGap> {
    if !cluster.counts_sent_bytes() {
        return Some(GuardGap::UnseenCluster);
    }

    let filters = cluster.http_filters();
    // A cluster's own filters replace those of the router, and with them the guard.
    (!filters.is_empty() && !is_guarded(&filters)).then_some(GuardGap::ClusterFilters)
}

/// Collects the retry headers that `filters` or the route's levels add, including those in the
/// levels' settings for these filters.
fn retry_headers<'m>(
    manifest: &Manifest,
    levels: &[RouteLevel<'m>],
    filters: &[HttpFilter<'m>],
) -> Vec<RetryHeader<'m>> {
    let prefix = manifest
        .header_prefix
        .as_ref()
        .and_then(|prefix| prefix.node.text())
        .unwrap_or("x-envoy");

    let mut sources: Vec<&Node> = filters.iter().map(|filter| filter.node()).collect();
    for level in levels {
        sources.extend(level.node().get("request_headers_to_add"));
        sources.extend(
            filters
                .iter()
                .filter_map(|filter| level.filter_setting(filter.name()?)),
        );
    }

    find_all(sources, |option| RetryHeader::read(option, prefix))
}

//! A route table and its parts.

use envoy_templates::ROUTE_SECONDS;
use envoy_templates::blocks::{PauseRoute, RetryGuard};
use envoy_yaml::{Node, Span, may_have_variable};
use idempotency::http::retry_guard;

use super::path_rewrite::PathRewrite;
use super::retry_fields::RETRY_FIELDS;
use super::route_condition::RouteCondition;
use super::{Field, VERDICT, enabled_settings, find_all, text_with_span};

/// Retry conditions that resend only requests that never reached the upstream.
pub const SAFE_RETRIES: [&str; 3] = ["connect-failure", "refused-stream", "reset-before-request"];
/// The settings of a retry policy that can end a try while it is executing.
pub const TRY_LIMITS: [&str; 2] = ["per_try_timeout", "per_try_idle_timeout"];
const HOSTS: &str = "virtual_hosts";
const ROUTES: &str = "routes";
const OWN_METADATA: [&str; 2] = ["filter_metadata", "idempotency"];
/// Settings of a route's action, or of a weighted cluster, that change the request or where it
/// goes.
const REWRITES: [&str; 13] = [
    "prefix_rewrite",
    "regex_rewrite",
    "path_rewrite",
    "path_rewrite_policy",
    "host_rewrite",
    "host_rewrite_literal",
    "host_rewrite_header",
    "host_rewrite_path_regex",
    "auto_host_rewrite",
    "append_x_forwarded_host",
    "internal_redirect_policy",
    "metadata_match",
    "hash_policy",
];
const HEADER_CHANGES: [&str; 4] = [
    "request_headers_to_add",
    "request_headers_to_remove",
    "response_headers_to_add",
    "response_headers_to_remove",
];
/// Settings by which a request chooses among clusters.
const CLUSTER_CHOICES: [(&str, Among); 4] = [
    ("cluster_header", Among::AllClusters),
    ("header_name", Among::WeightedClusters),
    ("cluster_specifier_plugin", Among::AllClusters),
    ("inline_cluster_specifier_plugin", Among::AllClusters),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Among {
    AllClusters,
    WeightedClusters,
}

/// A route, its virtual host and its table: the first with a setting decides.
pub type Levels<'m> = [&'m Node; 3];

view! {
    /// A route configuration. In a patch, a single virtual host or route stands in its place.
    RouteTable
}

view! {
    /// The routes of some domains.
    VirtualHost
}

view! {
    /// A condition, and what happens to the requests that meet it.
    Route
}

view! {
    /// The `route` of a route, which forwards requests.
    RouteAction
}

view! {
    /// The settings that a table, a virtual host, a route and its parts have in common.
    RouteLevel
}

view! {
    /// What a route's metadata tells the filter.
    RouteMetadata
}

view! {
    /// When Envoy sends a request again.
    RetryPolicy
}

view! {
    /// When Envoy sends a request again while the first still runs.
    HedgePolicy
}

/// A choice that Envoy makes by chance.
pub struct RandomChoice<'m> {
    pub field: &'static str,
    pub span: Span,
    /// The weighted clusters among which it chooses; `None` for the routes of the virtual host.
    pub clusters: Option<&'m [Node]>,
}

/// A route's action or one of its weighted clusters.
#[derive(Debug, Clone, Copy)]
pub struct Destination<'m> {
    node: &'m Node,
    cluster_field: &'static str,
}

impl<'m> RouteTable<'m> {
    pub const fn node(self) -> &'m Node {
        self.0
    }

    pub fn virtual_hosts(self) -> impl Iterator<Item = VirtualHost<'m>> {
        self.0.list(HOSTS).iter().map(VirtualHost)
    }

    /// Lists each virtual host with its path below the table. The table itself comes last, with an
    /// empty path, because a patch may have a virtual host or a route in its place.
    pub fn hosts_with_paths(self) -> impl Iterator<Item = (String, VirtualHost<'m>)> {
        let listed = self
            .virtual_hosts()
            .enumerate()
            .map(|(index, host)| (format!(".{HOSTS}[{index}]"), host));
        listed.chain([(String::new(), VirtualHost(self.0))])
    }

    /// Whether both tables have equal virtual hosts. Counting first spares most conversions.
    pub fn has_same_hosts(self, other: RouteTable<'_>) -> bool {
        let count = |table: RouteTable<'_>| {
            table
                .hosts_with_paths()
                .flat_map(|(_, host)| host.routes())
                .count()
        };
        let json = |table: RouteTable<'_>| table.0.get(HOSTS).map(Node::to_json);

        count(self) == count(other) && json(self) == json(other)
    }

    /// The line of `internal_only_headers`, which Envoy removes from external requests; `None` if
    /// the list is empty.
    pub fn internal_only_headers_span(self) -> Option<Span> {
        enabled_settings(self.0, &["internal_only_headers"])
            .pop()
            .map(|(_, span)| span)
    }

    pub fn is_internal_only(self, header: &str) -> bool {
        self.0
            .list("internal_only_headers")
            .iter()
            .filter_map(Node::text)
            .any(|name| name.eq_ignore_ascii_case(header))
    }

    /// The header that chooses the virtual host in place of `:authority`.
    pub(crate) fn host_header(self) -> Option<(&'m str, Span)> {
        text_with_span(self.0.get("vhost_header")?)
    }

    /// The headers that name the cluster of a request, or of its mirror.
    pub fn cluster_headers(self) -> Vec<(&'m str, Span)> {
        find_all([self.0], |node| {
            let header = node.get("cluster_header")?;
            if mirrors_nothing(node) {
                return None;
            }

            text_with_span(header)
        })
    }

    /// Whether it is a table, a virtual host or a whole route, not only some settings of one.
    pub fn has_routes(self) -> bool {
        self.0.get(HOSTS).is_some() || self.0.get(ROUTES).is_some() || Route(self.0).has_condition()
    }

    /// Whether it has virtual hosts, and no route comes from VHDS or a matcher.
    pub fn lists_all_routes(self) -> bool {
        self.virtual_hosts().next().is_some()
            && !self.has_discovered_hosts()
            && self
                .virtual_hosts()
                .all(|host| host.matcher_span().is_none())
    }

    /// Whether virtual hosts come from VHDS.
    pub fn has_discovered_hosts(self) -> bool {
        self.0.get("vhds").is_some()
    }

    pub fn has_buffer_limits(self) -> bool {
        self.0
            .any(&|node| RouteLevel(node).buffer_limit().is_some())
    }

    /// Whether any part has metadata for the filter.
    pub fn has_metadata(self) -> bool {
        self.0.any(&|node| node.at(&OWN_METADATA).is_some())
    }

    /// The routes at any depth that have a condition, and metadata for the filter.
    pub fn routes_with_metadata(self) -> Vec<(RouteCondition<'m>, RouteMetadata<'m>)> {
        find_all([self.0], |node| {
            Route(node).written_condition().zip(Route(node).metadata())
        })
    }
}

impl<'m> VirtualHost<'m> {
    pub const fn node(self) -> &'m Node {
        self.0
    }

    pub fn domains(self) -> impl Iterator<Item = &'m str> {
        self.0.list("domains").iter().filter_map(Node::text)
    }

    pub fn routes(self) -> impl Iterator<Item = Route<'m>> {
        self.0.list(ROUTES).iter().map(Route)
    }

    /// Each route with its path below the host, and then the host itself if a patch has a route in
    /// its place.
    pub fn routes_with_paths(self) -> impl Iterator<Item = (String, Route<'m>)> {
        let listed = self
            .routes()
            .enumerate()
            .map(|(index, route)| (format!(".{ROUTES}[{index}]"), route));
        let as_route = Route(self.0);
        listed.chain(
            as_route
                .has_condition()
                .then_some((String::new(), as_route)),
        )
    }

    /// The line that asks only external callers for TLS.
    pub(crate) fn tls_for_external_span(self) -> Option<Span> {
        self.0
            .get("require_tls")
            .filter(|setting| setting.text() == Some("EXTERNAL_ONLY"))
            .map(Node::span)
    }

    /// The line of the matcher that chooses the routes in place of a list.
    pub fn matcher_span(self) -> Option<Span> {
        self.matcher().map(Node::span)
    }

    /// The forwarding routes of the host's matcher.
    pub(crate) fn matcher_routes(self) -> Vec<Route<'m>> {
        let mut found = Vec::new();
        if let Some(matcher) = self.matcher() {
            collect_routes(matcher, &mut found);
        }
        found
    }

    fn matcher(self) -> Option<&'m Node> {
        self.0.get("matcher")
    }
}

fn cluster_choices(node: &Node) -> Vec<(&'static str, Span)> {
    enabled_settings(node, &CLUSTER_CHOICES.map(|(name, _)| name))
}

/// Whether the node has a setting by which a request may choose a cluster that no route names.
pub(super) fn may_choose_any_cluster(node: &Node) -> bool {
    CLUSTER_CHOICES
        .iter()
        .any(|(name, among)| *among == Among::AllClusters && node.get(name).is_some())
}

/// Whether a mirror policy is fixed at 0% of the requests, with no runtime key to raise that.
fn mirrors_nothing(mirror: &Node) -> bool {
    let numerator = mirror.at(&["runtime_fraction", "default_value", "numerator"]);
    let runtime_key = mirror.at(&["runtime_fraction", "runtime_key"]);

    numerator.and_then(Node::integer) == Some(0) && runtime_key.is_none()
}

/// Collects the forwarding routes at any depth below `node`.
fn collect_routes<'m>(node: &'m Node, found: &mut Vec<Route<'m>>) {
    if Route(node).action().is_some() {
        found.push(Route(node));
        return;
    }

    for child in node.children() {
        collect_routes(child, found);
    }
}

impl<'m> Route<'m> {
    pub const fn node(self) -> &'m Node {
        self.0
    }

    pub const fn level(self) -> RouteLevel<'m> {
        RouteLevel(self.0)
    }

    /// The route's `match`, or an empty one.
    pub fn condition(self) -> RouteCondition<'m> {
        self.written_condition().unwrap_or((&Node::NULL).into())
    }

    pub fn has_condition(self) -> bool {
        self.written_condition().is_some()
    }

    fn written_condition(self) -> Option<RouteCondition<'m>> {
        self.0.get("match").map(RouteCondition::from)
    }

    /// `None` for a redirect or a direct response.
    pub fn action(self) -> Option<RouteAction<'m>> {
        self.0.get("route").map(RouteAction)
    }

    pub fn metadata(self) -> Option<RouteMetadata<'m>> {
        self.0.get("metadata")?.at(&OWN_METADATA).map(RouteMetadata)
    }

    /// Whether its metadata lets the retry guard pass the retry of a reset.
    pub fn is_marked_for_safe_resets(self) -> bool {
        let settings = self
            .0
            .at(&["metadata", "filter_metadata", retry_guard::NAMESPACE]);

        settings.is_some_and(|settings| settings.flag(RetryGuard::ONLY_SAFE_RESETS))
    }

    /// Whether its metadata tells the filter to leave its retries to the retry guard.
    pub fn is_marked_as_guarded(self) -> bool {
        let path = [
            "metadata",
            "filter_metadata",
            retry_guard::NAMESPACE,
            retry_guard::GUARDED,
        ];

        self.0.at(&path).and_then(Node::text) == Some("")
    }

    /// Whether its metadata switches the filter off.
    pub fn is_off(self) -> bool {
        self.metadata().is_some_and(RouteMetadata::is_off)
    }

    /// Whether the route matches on the filter's verdict, as `run` does to recognise the requests
    /// that the filter has let pass.
    pub fn reads_verdict(self) -> bool {
        self.0
            .list_at(&["match", "filter_state"])
            .iter()
            .any(|state| state.text_field("key") == Some(VERDICT))
    }

    /// Whether this is a generated [`PauseRoute`], which forwards nothing.
    pub fn is_pause(self) -> bool {
        let key = self
            .0
            .at(&["match", "runtime_fraction", "runtime_key"])
            .and_then(Node::text);

        self.0.get("direct_response").is_some()
            && key.is_some_and(|key| key.starts_with(PauseRoute::KEY_PREFIX))
    }

    /// Lists the choices by chance on this route.
    pub(crate) fn random_choices(self) -> Vec<RandomChoice<'m>> {
        let mut choices = Vec::new();

        if let Some(fraction) = self.0.at(&["match", "runtime_fraction"]) {
            choices.push(RandomChoice {
                field: "runtime_fraction",
                span: fraction.span(),
                clusters: None,
            });
        }
        if let Some(weighted) = self.action().and_then(RouteAction::weighted) {
            choices.push(RandomChoice {
                field: "weighted_clusters",
                span: weighted.span(),
                clusters: Some(weighted.list("clusters")),
            });
        }

        choices
    }

    /// The rule that its metadata names.
    pub fn named_rule(self) -> Option<&'m str> {
        self.metadata()?.rule().value
    }
}

impl<'m> RouteMetadata<'m> {
    /// Whether the metadata has `off: true`. Envoy's YAML reads the key `off` as `false`, so that
    /// key counts too.
    pub fn is_off(self) -> bool {
        self.0.flag("off") || self.0.flag("false")
    }

    pub fn rule(self) -> Field<Option<&'m str>> {
        Field::new(self.0, &["rule"]).read(Node::text)
    }
}

impl<'m> RouteAction<'m> {
    pub const fn level(self) -> RouteLevel<'m> {
        RouteLevel(self.0)
    }

    pub fn path_rewrite(self) -> Option<PathRewrite<'m>> {
        PathRewrite::from_action(self.0)
    }

    /// The route's timeout, or Envoy's default. Zero turns it off.
    pub fn timeout_seconds(self) -> Field<f64> {
        Field::new(self.0, &["timeout"])
            .read(Node::seconds)
            .or(ROUTE_SECONDS)
    }

    /// The route's own limit for a whole stream. Zero turns it off.
    pub fn max_stream_seconds(self) -> Option<f64> {
        self.0
            .at(&["max_stream_duration", "max_stream_duration"])?
            .seconds()
    }

    /// Names the time limits that the route has besides its `timeout` and those of its retries.
    pub fn stream_limits(self) -> Vec<&'static str> {
        let mut names = vec!["idle_timeout", "max_stream_duration"];
        names.retain(|name| self.0.get(name).is_some());
        names
    }

    /// The line that makes Envoy follow redirects itself, in the current or the deprecated form.
    pub fn internal_redirect_span(self) -> Option<Span> {
        if let Some(policy) = self.0.get("internal_redirect_policy") {
            return Some(policy.span());
        }

        let legacy = self.0.get("internal_redirect_action")?;
        (legacy.text() == Some("HANDLE_INTERNAL_REDIRECT")).then(|| legacy.span())
    }

    pub const fn destination(self) -> Destination<'m> {
        Destination {
            node: self.0,
            cluster_field: "cluster",
        }
    }

    pub fn weighted_clusters(self) -> impl Iterator<Item = Destination<'m>> {
        let clusters = self
            .weighted()
            .into_iter()
            .flat_map(|weighted| weighted.list("clusters"));
        clusters.map(|node| Destination {
            node,
            cluster_field: "name",
        })
    }

    /// The settings by which a request chooses among the weighted clusters.
    pub fn weighted_choices(self) -> Vec<(&'static str, Span)> {
        self.weighted().map(cluster_choices).unwrap_or_default()
    }

    /// The header whose value chooses among the weighted clusters.
    pub(crate) fn weight_header(self) -> Option<(&'m str, Span)> {
        text_with_span(self.weighted()?.get("header_name")?)
    }

    /// The names of all clusters that it may forward to.
    pub fn clusters(self) -> impl Iterator<Item = &'m str> {
        std::iter::once(self.destination())
            .chain(self.weighted_clusters())
            .filter_map(|destination| destination.cluster().value)
    }

    /// The headers whose value is the name of a cluster that it forwards to.
    pub(crate) fn cluster_headers(self) -> impl Iterator<Item = &'m str> {
        std::iter::once(self.destination())
            .chain(self.weighted_clusters())
            .filter_map(|destination| destination.node.text_field("cluster_header"))
    }

    /// Whether no header or plugin can choose a cluster that [`Self::clusters`] lacks.
    pub fn names_all_clusters(self) -> bool {
        let mut destinations = std::iter::once(self.destination()).chain(self.weighted_clusters());

        destinations.all(|destination| destination.cluster_choices().is_empty())
    }

    /// Whether it names no cluster, or a template's variable may decide which.
    pub fn has_unreadable_cluster(self) -> bool {
        let mut settings = self.0.get("cluster").into_iter().chain(self.weighted());

        self.clusters().next().is_none() || settings.any(may_have_variable)
    }

    fn weighted(self) -> Option<&'m Node> {
        self.0.get("weighted_clusters")
    }
}

impl<'m> Destination<'m> {
    pub const fn level(self) -> RouteLevel<'m> {
        RouteLevel(self.node)
    }

    pub fn cluster(self) -> Field<Option<&'m str>> {
        Field::new(self.node, &[self.cluster_field]).read(Node::text)
    }

    /// The settings that change the request or the host that gets it.
    pub fn rewrites(self) -> Vec<(&'static str, Span)> {
        enabled_settings(self.node, &REWRITES)
    }

    /// The settings by which a request chooses its cluster.
    pub fn cluster_choices(self) -> Vec<(&'static str, Span)> {
        cluster_choices(self.node)
    }
}

impl<'m> RouteLevel<'m> {
    pub const BUFFER_LIMIT: &'static str = "request_body_buffer_limit";

    pub const fn node(self) -> &'m Node {
        self.0
    }

    /// The limit of the request buffer in bytes, if this level sets one. The value is `None` if it
    /// is not a number.
    pub fn buffer_limit(self) -> Option<Field<Option<u64>>> {
        let limit = Field::new(self.0, &[Self::BUFFER_LIMIT]).present()?;
        Some(limit.map(Node::integer))
    }

    pub fn retry_policy(self) -> Option<RetryPolicy<'m>> {
        self.0.get(RETRY_FIELDS.policy).map(RetryPolicy)
    }

    pub fn hedge_policy(self) -> Option<HedgePolicy<'m>> {
        self.0.get(RETRY_FIELDS.hedging).map(HedgePolicy)
    }

    /// Finds the line of the mirror policies in effect; `None` if nothing is mirrored. The first
    /// level that has any policies overrides the later ones, even if its own mirror 0% of the
    /// requests.
    pub fn mirrors_span(levels: &[Self]) -> Option<Span> {
        let mirrors = levels
            .iter()
            .filter_map(|level| level.0.get(RETRY_FIELDS.mirrors))
            .find(|mirrors| !mirrors.items().is_empty())?;
        if mirrors.items().iter().all(mirrors_nothing) {
            return None;
        }

        Some(mirrors.span())
    }

    pub(super) fn rate_limits(self) -> Option<&'m Node> {
        self.0.get("rate_limits")
    }

    /// The settings that add or remove headers.
    pub fn header_changes(self) -> Vec<(&'static str, Span)> {
        enabled_settings(self.0, &HEADER_CHANGES)
    }

    pub(super) fn filter_setting(self, filter: &str) -> Option<&'m Node> {
        self.0.at(&["typed_per_filter_config", filter])
    }
}

impl<'m> RetryPolicy<'m> {
    /// Whether it is no map, but for example a template's variable.
    pub fn is_unreadable(self) -> bool {
        !self.0.is_map() && !self.0.is_empty_list()
    }

    /// The conditions, separated by commas.
    pub fn retry_on(self) -> Field<&'m str> {
        Field::new(self.0, &["retry_on"]).read(Node::text).or("")
    }

    pub fn conditions(self) -> impl Iterator<Item = &'m str> {
        self.retry_on()
            .value
            .split(',')
            .map(str::trim)
            .filter(|condition| !condition.is_empty())
    }

    /// The conditions that can resend a request that the service has executed.
    pub fn unsafe_conditions(self) -> Vec<&'m str> {
        self.conditions()
            .filter(|condition| !SAFE_RETRIES.contains(condition))
            .collect()
    }

    /// Whether the policy rules out every retry: it has `num_retries: 0`, and applies only to
    /// requests without `:method`, which don't exist. Envoy then also ignores the headers that ask
    /// for retries.
    pub(crate) fn matches_no_request(self) -> bool {
        let [matcher] = self.0.list("retriable_request_headers") else {
            return false;
        };

        !self.allows_retries()
            && matcher.text_field("name") == Some(":method")
            && matcher
                .get("present_match")
                .is_some_and(|is_present| is_present.to_json().as_bool() == Some(false))
            && !matcher.flag("invert_match")
    }

    /// Whether it can end a try that is executing.
    pub fn limits_tries(self) -> bool {
        self.try_limits().next().is_some()
    }

    pub fn allows_retries(self) -> bool {
        self.0.get("num_retries").and_then(Node::integer) != Some(0)
    }

    /// Those of the [`TRY_LIMITS`] that it has, each with its line.
    pub fn try_limits(self) -> impl Iterator<Item = (&'static str, Span)> {
        TRY_LIMITS
            .into_iter()
            .filter_map(move |name| Some((name, self.0.get(name)?.span())))
    }
}

impl HedgePolicy<'_> {
    /// Whether the policy can send a request again while an earlier try still runs.
    pub fn sends_copies(self) -> bool {
        self.0.flag("hedge_on_per_try_timeout") || self.0.get("initial_requests").is_some()
    }
}

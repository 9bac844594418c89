//! Finds what only the retry guard can keep from sending a claimed request twice.
//!
//! Without the guard, a file relies on two things: a pinned route's own policy decides its retries,
//! and `x-envoy-max-retries: 0` reaches the router of the listener for clients. `--into` keeps the
//! guard if it finds anything that may undo either, and `validate` finds the same in an edited
//! file.

use envoy_yaml::{Manifest, Node, Span};
use idempotency::config::Config;

use super::cluster::Cluster;
use super::connection_manager::ConnectionManager;
use super::find_all;
use super::http_filter::HttpFilter;
use super::retry_fields::is_retry_header;
use super::route::RouteAction;
use super::unreadable::unreadable_values;

/// The packages of the filters that set no header but those which their settings name.
const PREDICTABLE: [&str; 5] = [
    "grpc_json_transcoder",
    "header_mutation",
    "local_ratelimit",
    "router",
    "upstream_codec",
];

#[derive(Debug, Clone)]
pub struct GuardNeed {
    /// Completes "the router needs the retry guard, because".
    pub reason: String,
    pub span: Span,
    /// Whether the files merely don't show that the guard is needless.
    pub is_unseen: bool,
}

impl GuardNeed {
    /// Looks at the bootstrap, the rules and all of a manager's routes: a path such as
    /// `/static/../payments` takes a claim to any of them.
    pub fn for_manager(
        manifest: &Manifest,
        manager: ConnectionManager<'_>,
        config: &Config,
    ) -> Option<Self> {
        Self::with_routes(manifest, manager, config, Self::for_routes(manager))
    }

    /// Looks at a manager's routes alone, which is the costly part of [`Self::for_manager`].
    pub fn for_routes(manager: ConnectionManager<'_>) -> Option<Self> {
        Self::for_routes_in(manager, manager.static_routes().map(|table| table.node()))
    }

    /// Like [`Self::for_manager`], with this table. It is `None` if the routes are unknown.
    pub(super) fn for_table(
        manifest: &Manifest,
        manager: ConnectionManager<'_>,
        table: Option<&Node>,
        config: &Config,
    ) -> Option<Self> {
        let of_routes = Self::for_routes_in(manager, table);
        Self::with_routes(manifest, manager, config, of_routes)
    }

    /// Like [`Self::for_manager`], with the result of [`Self::for_routes`].
    pub fn with_routes(
        manifest: &Manifest,
        manager: ConnectionManager<'_>,
        config: &Config,
        of_routes: Option<Self>,
    ) -> Option<Self> {
        if let Some(prefix) = &manifest.header_prefix {
            return Some(Self::seen(
                "the bootstrap has a header_prefix",
                prefix.node.span(),
            ));
        }
        if config.active_rules().any(|rule| rule.trust_route_retries) {
            return Some(Self::seen("a rule has trust_route_retries", manager.span()));
        }

        of_routes.or_else(|| Self::for_unreadable_value(manifest, config))
    }

    fn for_routes_in(manager: ConnectionManager<'_>, table: Option<&Node>) -> Option<Self> {
        match table {
            Some(table) => Self::for_headers(table),
            None => {
                let reason = "routes come from elsewhere, and may have any setting";
                Some(Self::seen(reason, manager.route_source_span()))
            }
        }
    }

    fn for_unreadable_value(manifest: &Manifest, config: &Config) -> Option<Self> {
        let value = unreadable_values(manifest, config).next()?;

        Some(Self {
            reason: format!("{} can't be read, and may ask for retries", value.field),
            span: value.span,
            is_unseen: true,
        })
    }

    /// Looks at all that an execution listener does to a request before its router.
    pub fn for_execution(manager: ConnectionManager<'_>) -> Option<Self> {
        let early_mutations = manager.node().get(ConnectionManager::EARLY_MUTATIONS);

        Self::for_filters(&manager.http_filters()).or_else(|| Self::for_headers(early_mutations?))
    }

    /// Looks at the filters that a detached request passes after its claim.
    pub fn for_filters(filters: &[HttpFilter<'_>]) -> Option<Self> {
        let mut of_user = filters.iter().filter(|filter| !filter.is_generated());

        of_user.find_map(|filter| {
            let package = filter.without_matcher().package().unwrap_or_default();
            if PREDICTABLE.contains(&package) && !filter.is_discovered() {
                return Self::for_headers(filter.node());
            }

            let name = filter.name().unwrap_or(filter.kind());
            Some(Self::seen(
                &format!("{name} may ask for retries"),
                filter.span(),
            ))
        })
    }

    /// Looks at the clusters of a detached route, whose policy would replace that of its pinned
    /// copy.
    pub fn for_clusters(manifest: &Manifest, action: RouteAction<'_>) -> Option<Self> {
        if !action.names_all_clusters() {
            return Some(Self::seen("a route may choose any cluster", action.span()));
        }

        action.clusters().find_map(|name| {
            let Some(cluster) = Cluster::named(manifest, name) else {
                return Some(Self::for_unseen_cluster(name, action.span()));
            };

            if !cluster.counts_sent_bytes() {
                let reason = format!("it is unknown how the cluster {name} sends requests");
                return Some(Self::seen(&reason, cluster.span()));
            }

            let reason = format!("the cluster {name} has a retry_policy");
            Some(Self::seen(&reason, cluster.retry_policy()?.span()))
        })
    }

    pub fn for_unseen_cluster(name: &str, span: Span) -> Self {
        Self {
            reason: format!("the cluster {name} is not in the file, and may have a retry_policy"),
            span,
            is_unseen: true,
        }
    }

    pub fn seen(reason: &str, span: Span) -> Self {
        Self {
            reason: reason.to_owned(),
            span,
            is_unseen: false,
        }
    }

    fn for_headers(settings: &Node) -> Option<Self> {
        let needs = find_all([settings], |node| {
            let header = node.text().filter(|text| is_retry_header(text))?;
            Some(Self::seen(&format!("{header} steers retries"), node.span()))
        });

        needs.into_iter().next()
    }
}

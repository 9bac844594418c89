//! Gives a cluster a pause route in the execution listeners, if the route catches all its payments.
//!
//! Without the route, `restart-service` falls back to maintenance mode. With a route that misses
//! some payments, it would restart the service under them. So any doubt means no route. The same
//! holds for the route's promise that a circuit breaker counts the cluster's running payments.

use std::collections::{BTreeSet, HashSet};

use envoy_model::envoy::{Cluster, RouteAction};
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_model::paths::route_table;
use envoy_templates::blocks::{PauseRoute, PausedRequests};
use envoy_yaml::Manifest;
use envoy_yaml::edit::{EditError, Part};

use crate::detachment::{Detachment, Inputs, may_take_any_route};
use crate::pinning::{HOSTS, ROUTES, cluster_names};

/// An unknown extension in these fields of a cluster may take time to choose a host.
const HOST_CHOOSERS: [&str; 2] = ["cluster_type", "load_balancing_policy"];

/// The clusters that get no pause route, collected over all protected connection managers.
#[derive(Default)]
pub struct PausePlan {
    excluded_clusters: HashSet<String>,
    /// Whether the file doesn't show where some payments go.
    excludes_all: bool,
    /// The clusters with payments that their circuit breaker for priority HIGH may miss.
    uncounted_clusters: HashSet<String>,
}

impl PausePlan {
    /// Excludes each cluster that this manager's payments may reach without a pinned route. The
    /// `separable` clusters get a circuit breaker for their payments alone.
    pub fn add_manager(
        &mut self,
        inputs: Inputs<'_>,
        detachment: &Detachment<'_>,
        separable: &HashSet<&str>,
    ) {
        let config = inputs.config;
        let Some(table) = detachment.hop.execution.static_routes() else {
            self.excludes_all = true;
            return;
        };
        self.excludes_all |= !PauseRoute::is_possible_with(config);

        let escapes_pause = PauseRoute::misses_claims_of;
        let has_escaping_rule = config.active_rules().any(escapes_pause);
        let escaping_rules = RuleSet::filtered(config, escapes_pause);
        let enforced_rules = RuleSet::enforced(config);
        let takes_any_route = may_take_any_route(&detachment.hop);
        let may_wait_uncounted = may_wait_before_breaker(detachment);

        route_table::walk(table, config, |visited| {
            let Some(action) = visited.route().action() else {
                return;
            };
            let is_covered_by = |rules| takes_any_route || visited.overlap(rules) != Overlap::No;

            let is_pinned = visited
                .position
                .is_some_and(|position| detachment.is_pinned(position));
            if !is_pinned && !is_covered_by(&enforced_rules) {
                return;
            }

            self.exclude_indirect_clusters(inputs.manifest, action);
            if !is_pinned || (has_escaping_rule && is_covered_by(&escaping_rules)) {
                self.excluded_clusters
                    .extend(action.clusters().map(str::to_owned));
            }

            for cluster in action.clusters() {
                if may_wait_uncounted || !separable.contains(cluster) {
                    self.uncounted_clusters.insert(cluster.to_owned());
                }
            }
        });
    }

    /// Puts the pause routes first in each virtual host of a pinned table.
    pub fn insert_routes(&self, table: &mut Part) -> Result<(), EditError> {
        if self.excludes_all {
            return Ok(());
        }

        // Envoy would refuse the whole file if the user's limit is below our text.
        let has_body = table.get("max_direct_response_body_size_bytes").is_none();

        for host in table.list_mut(HOSTS) {
            let clusters: BTreeSet<String> = host
                .list_mut(ROUTES)
                .into_iter()
                .filter_map(|route| route.get_mut("route"))
                .flat_map(cluster_names)
                .filter(|cluster| !self.excluded_clusters.contains(cluster))
                .collect();

            for (index, cluster) in clusters.iter().enumerate() {
                let route = PauseRoute {
                    cluster,
                    requests: PausedRequests::ByClusterHeader,
                    has_body,
                    is_counted: !self.uncounted_clusters.contains(cluster),
                };
                host.insert(ROUTES, index, Part::parse(&route.to_string())?);
            }
        }

        Ok(())
    }

    /// Excludes the clusters that a covered route may reach without naming them, such as the
    /// members of an aggregate cluster.
    fn exclude_indirect_clusters(&mut self, manifest: &Manifest, action: RouteAction<'_>) {
        self.excludes_all |= !action.names_all_clusters()
            || action.has_unreadable_cluster()
            || action.internal_redirect_span().is_some();

        for name in action.clusters() {
            let Some(cluster) = Cluster::named(manifest, name) else {
                continue;
            };

            for member in cluster.connecting_clusters(manifest).into_iter().flatten() {
                if member.name() != name {
                    self.excluded_clusters.insert(member.name().to_owned());
                }
            }
        }
    }
}

/// Whether a payment may wait after it has passed the pause route, and before a circuit breaker
/// counts it. Any filter between the idempotency filter and the router may hold it.
fn may_wait_before_breaker(detachment: &Detachment<'_>) -> bool {
    let filters = &detachment.hop.filters_behind;
    let vouches = &detachment.used_vouches;

    filters.iter().any(|filter| !filter.is_router())
        || vouches
            .iter()
            .any(|name| HOST_CHOOSERS.contains(&name.as_str()))
}

//! Finds the ways by which a request reaches a protected cluster unprotected: another listener or
//! filter chain, or a route that rewrites another path into a covered one.

use std::collections::BTreeSet;

use envoy_model::envoy::{Cluster, ConnectionManager, Listener, RouteTable};
use envoy_model::meaning::{Change, Effects};
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_model::paths::route_table;
use envoy_yaml::{Filter, Manifest};
use idempotency::config::Config;

use super::rewrites;
use crate::codes::Code;
use crate::report::Report;

const ADVICE: &str = "add the filter to this listener too, with the same rules, store and vm_id, \
    as `--into` does for each --listener (for `protect`, list the listener in envoy.listeners). Or \
    keep covered requests out of it";

/// The clusters to which a listener may send covered requests.
#[derive(Default)]
struct Backends {
    clusters: BTreeSet<String>,
    /// Whether there may be others, which the files don't name.
    is_incomplete: bool,
}

/// Warns of each way around one of the `loaded` filters.
pub fn check(manifest: &Manifest, loaded: &[(&Filter, Config)], report: &mut Report) {
    let mut unprotected = unprotected_managers(manifest, loaded);
    let mut listeners: Vec<Listener<'_>> = Listener::all(manifest).collect();

    for (filter, config) in loaded {
        let Some(manager) = ConnectionManager::containing(manifest, filter) else {
            continue;
        };

        let protected = Backends::from_manager(manifest, manager, config);
        rewrites::check(manifest, manager, config, &protected.clusters, report);

        // Remove each reported manager, so that a second filter doesn't report it again.
        unprotected.retain(|other| !report_manager(manifest, *other, config, &protected, report));
        listeners.retain(|listener| !report_tcp_proxy(*listener, &protected, report));
    }
}

/// The client-facing connection managers without an idempotency filter.
fn unprotected_managers<'m>(
    manifest: &'m Manifest,
    loaded: &[(&Filter, Config)],
) -> Vec<ConnectionManager<'m>> {
    let protected_chains: BTreeSet<usize> = manifest
        .filters
        .iter()
        .filter_map(|filter| filter.chain)
        .map(|(chain, _)| chain)
        .collect();

    (0..manifest.chains.len())
        .filter(|chain| !protected_chains.contains(chain))
        .filter_map(|chain| ConnectionManager::from_index(manifest, chain))
        .filter(|manager| {
            let mut configs = loaded.iter().map(|(_, config)| config);
            !configs.any(|config| is_execution_listener(manifest, *manager, config))
        })
        .collect()
}

fn is_execution_listener(
    manifest: &Manifest,
    manager: ConnectionManager<'_>,
    config: &Config,
) -> bool {
    let has_report = manager
        .http_filters()
        .iter()
        .any(|filter| filter.name() == Some("execution_report"));

    let alternatives = config
        .execute_else
        .iter()
        .map(|other| &other.execute_cluster);
    let mut clusters = alternatives
        .chain(&config.execute_cluster)
        .filter_map(|name| Cluster::named(manifest, name));

    has_report
        || manager
            .listener()
            .is_some_and(|listener| clusters.any(|cluster| leads_to(cluster, listener)))
}

fn leads_to(cluster: Cluster<'_>, listener: Listener<'_>) -> bool {
    let has_address = listener.address().is_some_and(|address| {
        cluster
            .endpoints()
            .any(|endpoint| endpoint.has_same_path_or_port(address))
    });

    has_address || cluster.any_internal_target() == Some(listener.name())
}

/// Warns if a manager without the filter may send covered requests to a protected cluster, and
/// returns whether it did.
fn report_manager(
    manifest: &Manifest,
    manager: ConnectionManager<'_>,
    config: &Config,
    protected: &Backends,
    report: &mut Report,
) -> bool {
    let Some(listener) = manager.listener() else {
        return false;
    };

    let mut backends = Backends::from_manager(manifest, manager, config);
    backends.add_rewriting_routes(manifest, manager, config);
    let shared = backends
        .clusters
        .iter()
        .find(|cluster| protected.has_service_of(manifest, cluster));
    let action = match shared {
        Some(cluster) => format!("leads covered requests to the cluster {cluster}"),
        None if backends.is_incomplete
            || (protected.is_incomplete && !backends.clusters.is_empty()) =>
        {
            "may lead covered requests to the same service".to_owned()
        }
        None => return false,
    };

    let message = format!(
        "{} has a filter chain without the idempotency filter, which {action}. Every retry that \
         arrives there runs again",
        listener.title()
    );
    let at = (manager.path(), manager.span());
    let subject = format!(
        "chain {} {}",
        listener.title(),
        shared.map_or("", String::as_str)
    );
    report.warn_or_stop(
        true,
        (Code::Bypassed, subject),
        at,
        message,
        ADVICE.to_owned(),
    );
    true
}

/// Warns if a listener passes connections on to a protected cluster, and returns whether it did.
fn report_tcp_proxy(listener: Listener<'_>, protected: &Backends, report: &mut Report) -> bool {
    let Some((cluster, span)) = listener
        .tcp_clusters()
        .find(|(cluster, _)| protected.clusters.contains(*cluster))
    else {
        return false;
    };

    let message = format!(
        "{} passes connections on to the cluster {cluster} without the idempotency filter. Every \
         retry that arrives there runs again",
        listener.title()
    );
    let advice = "give this listener an HTTP connection manager with the filter, or keep covered \
        requests out of it";
    let at = (listener.path(), span);
    let subject = format!("tcp {} {cluster}", listener.title());
    report.warn_or_stop(
        true,
        (Code::Bypassed, subject),
        at,
        message,
        advice.to_owned(),
    );
    true
}

impl Backends {
    fn from_manager(manifest: &Manifest, manager: ConnectionManager<'_>, config: &Config) -> Self {
        let rules = RuleSet::new(config);
        let takes_any_route = Effects::for_filters(manifest, manager, &manager.http_filters())
            .iter()
            .any(|effects| effects.on_target() != Change::No);

        let tables = manager.possible_tables(manifest);
        let mut backends = Self {
            is_incomplete: tables.is_empty(),
            ..Self::default()
        };

        for table in &tables {
            backends.is_incomplete |= RouteTable::from(&table.node).has_discovered_hosts();

            route_table::walk(&table.node, config, |visited| {
                if let Some(action) = visited.route().action()
                    && (takes_any_route || visited.overlap(&rules) != Overlap::No)
                {
                    backends
                        .clusters
                        .extend(action.clusters().map(str::to_owned));
                    backends.is_incomplete |= !action.names_all_clusters();
                }
            });
        }

        backends
    }

    /// Adds the clusters of the routes that may turn another path into a covered one.
    fn add_rewriting_routes(
        &mut self,
        manifest: &Manifest,
        manager: ConnectionManager<'_>,
        config: &Config,
    ) {
        for table in manager.possible_tables(manifest) {
            route_table::walk(&table.node, config, |visited| {
                if let Some(action) = visited.route().action()
                    && action.path_rewrite().is_some()
                {
                    self.clusters.extend(action.clusters().map(str::to_owned));
                }
            });
        }
    }

    /// Whether one of the clusters is this one, or shares an endpoint with it.
    fn has_service_of(&self, manifest: &Manifest, name: &str) -> bool {
        self.clusters
            .iter()
            .any(|own| Cluster::are_one_service(manifest, own, name))
    }
}

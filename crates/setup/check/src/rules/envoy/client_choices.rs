//! Finds the headers by which a client steers Envoy past the filter.

use std::collections::HashSet;

use envoy_model::envoy::{ConnectionManager, RouteTable};
use envoy_yaml::{Filter, Manifest};
use idempotency::config::Config;

use crate::codes::Code;
use crate::report::Report;

/// Ends each advice to remove `header_prefix`.
pub const WITHOUT_PREFIX: &str = "Without header_prefix, clients can send headers such as \
    PREFIX-internal, so remove those that your service trusts in early_header_mutation_extensions";

/// The clusters for which all listeners have been searched, each with whether it leads to Redis.
/// The filters of many listeners share one.
#[derive(Default)]
pub struct CheckedClusters(HashSet<(String, bool)>);

/// Reports the headers by which a client can choose one of the filter's clusters, or ask for
/// retries.
pub fn check(
    manifest: &Manifest,
    filter: &Filter,
    config: &Config,
    checked: &mut CheckedClusters,
    report: &mut Report,
) {
    let Some(manager) = ConnectionManager::containing(manifest, filter) else {
        return;
    };

    check_clusters(manifest, filter, config, checked, report);

    if let Some(prefix) = &manifest.header_prefix
        && manager.has_internal_callers()
    {
        report.warn(
            Code::RouteRetries,
            (&prefix.path, prefix.node.span()),
            "the bootstrap has a header_prefix, so the filter doesn't remove the headers with \
             which an internal caller can ask Envoy for retries",
            format!(
                "remove header_prefix, or the listener's internal_address_config. {WITHOUT_PREFIX}"
            ),
        );
    }
}

/// Reports each `cluster_header` by which a client can send a request to the filter's Redis cluster
/// or execution cluster. It looks at all listeners, since one without the filter reaches them too.
fn check_clusters(
    manifest: &Manifest,
    filter: &Filter,
    config: &Config,
    checked: &mut CheckedClusters,
    report: &mut Report,
) {
    let redis_cluster = config
        .redis()
        .filter(|redis| redis.service.is_none() && !filter.is_native)
        .map(|redis| &redis.cluster);
    let Some(cluster) = redis_cluster.or(config.execute_cluster.as_ref()) else {
        return;
    };

    if !checked.0.insert((cluster.clone(), redis_cluster.is_some())) {
        return;
    }

    let managers = ConnectionManager::all(manifest);
    for manager in managers {
        // An internal listener gets executions, and no requests of clients.
        if manager
            .listener()
            .is_some_and(|listener| listener.is_internal())
        {
            continue;
        }

        for table in manager.possible_tables(manifest) {
            let routes = RouteTable::from(&table.node);
            for (header, span) in routes.cluster_headers() {
                let is_listed = routes.is_internal_only(header);
                let is_removed = is_listed && !manager.has_internal_callers();
                if is_removed || manager.may_set_header(header) {
                    continue;
                }

                let message = format!(
                    "with the header {header}, a client can send its request to the filter's cluster {cluster}"
                );
                let advice =
                    "name the cluster in the route, or list the header in internal_only_headers";
                if is_listed {
                    report.warn_in_doubt(
                        "internal_only_headers doesn't remove it from requests that come through a \
                         load balancer whose address is in internal_address_config",
                        Code::ClusterHeader,
                        (&table.path, span),
                        message,
                        "name the cluster in the route, or remove the header in early_header_mutation_extensions",
                    );
                } else if redis_cluster.is_some() {
                    report.error(
                        Code::ClusterHeader,
                        (&table.path, span),
                        message + ", and change the records",
                        advice,
                    );
                } else {
                    report.warn(Code::ClusterHeader, (&table.path, span), message, advice);
                }
            }
        }
    }
}

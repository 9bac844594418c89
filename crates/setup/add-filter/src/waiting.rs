//! Finds the clusters in which `wait_for_service` could do harm, and marks those that must get no
//! probe.
//!
//! A probe passes no route. If the routes keep every `OPTIONS` from a service, that service may
//! well run its handler for any method.

use std::collections::BTreeSet;

use envoy_model::envoy::{Cluster, ConnectionManager, Route};
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_model::paths::route_table;
use envoy_yaml::edit::Part;
use envoy_yaml::{File, Manifest};
use idempotency::config::Config;
use idempotency::http::probe_mark::{NAMESPACE, SKIP};

use crate::detachment::Inputs;
use crate::diagnostic::{Diagnostic, Error, require_editable};
use crate::listeners::{self, is_in_bootstrap};
use crate::notices::Notices;
use crate::warnings::Harm;
use crate::{metadata, source};

/// Describes each cluster that requests would wait for, and whose outlier detection may eject all
/// hosts while no health check brings them back. `listeners` are those to protect.
pub fn find_total_ejections(
    file: &File,
    listeners: &[String],
    config: &Config,
) -> Result<Vec<Diagnostic>, Error> {
    let manifest = source::check_and_trim(file)?.manifest()?;
    let managers = listeners::select(&manifest, listeners)?;

    let mut ejections = Vec::new();
    for name in awaited_clusters(&manifest, &managers, config) {
        if let Some(cluster) = Cluster::named(&manifest, &name)
            && let Some(span) = cluster.ejects_all_hosts_span()
            && !cluster.has_health_checks()
        {
            ejections.push(Diagnostic {
                line: is_in_bootstrap(cluster.path()).then_some(span.line),
                message: format!(
                    "outlier detection may eject all hosts of the cluster {name}, which has no health check"
                ),
            ..Diagnostic::default()
});
        }
    }

    Ok(ejections)
}

/// Marks each cluster that requests may wait for, and that no client's `OPTIONS` can reach. Warns
/// of those that are not in the bootstrap. A mark that the user has written stays as it is.
pub fn mark_clusters(
    inputs: Inputs<'_>,
    managers: &[ConnectionManager<'_>],
    root: &mut Part,
    notices: &mut Notices,
) -> Result<(), Error> {
    let manifest = inputs.manifest;
    let mut names = awaited_clusters(manifest, managers, inputs.config);
    if !names.is_empty() {
        remove_clusters_with_options(manifest, &mut names);
    }

    let mark = format!("{{ {SKIP}: true }}");
    for name in names {
        let cluster = Cluster::named(manifest, &name);
        if cluster.and_then(Cluster::probe_mark).is_some() {
            continue;
        }

        if let Some(cluster) = cluster.filter(|cluster| is_in_bootstrap(cluster.path())) {
            let part = require_editable(root.find_mut(cluster.path()), cluster.span())?;
            metadata::set(part, NAMESPACE, &mark)?;

            let message = format!(
                "{name} gets metadata that keeps the filter from probing it with OPTIONS, because no route sends it \
                 that method. While it is down, one waiting request at a time finds out whether it is back"
            );
            let change = Diagnostic::at(cluster.span().line, message)
                .about("no-probe")
                .of_cluster(&name);
            notices.changes.push(change);
        } else {
            let warning = Diagnostic::general(format!(
                "no route sends OPTIONS to {name}, but the filter's probe does after an outage, so a handler that \
                 takes any method would run\n  -> this cluster is not in the bootstrap, so add this to it yourself: \
                 metadata: {{ filter_metadata: {{ {NAMESPACE}: {mark} }} }}"
            ));
            notices.warnings.add(Harm::Failures, [warning]);
        }
    }

    Ok(())
}

/// Names the clusters of the routes on which a rule with `wait_for_service` may apply.
fn awaited_clusters(
    manifest: &Manifest,
    managers: &[ConnectionManager<'_>],
    config: &Config,
) -> BTreeSet<String> {
    let rules = RuleSet::filtered(config, |rule| !rule.wait_for_service.is_zero());
    let tables = managers
        .iter()
        .flat_map(|manager| manager.possible_tables(manifest));

    let mut names = BTreeSet::new();
    for table in tables {
        route_table::walk(&table.node, config, |visited| {
            if let Some(action) = visited.route().action()
                && visited.overlap(&rules) != Overlap::No
            {
                names.extend(action.clusters().map(str::to_owned));
            }
        });
    }

    names
}

/// Removes the clusters to which a route of any listener may send an `OPTIONS`.
fn remove_clusters_with_options(manifest: &Manifest, names: &mut BTreeSet<String>) {
    for table in &manifest.routes {
        let routes = route_table::routes_for_method(&table.node, "OPTIONS");

        for action in routes.into_iter().filter_map(Route::action) {
            if !action.names_all_clusters() {
                names.clear();
            }
            for name in action.clusters() {
                names.remove(name);
            }
        }
    }
}

//! Gives detached requests a circuit breaker of their own in the service's cluster.
//!
//! They outlive their clients, so one caller could fill the breaker that all requests share. Envoy
//! keeps a connection pool, limits and a count of retries for each priority of routes. A breaker
//! that the user has set must go on counting every request, so `validate` only warns of a low one.

use std::collections::{BTreeSet, HashSet};

use envoy_model::envoy::{RouteAction, find_all};
use envoy_templates::blocks::Pinning;
use envoy_yaml::edit::{Document, EditError, Part};
use envoy_yaml::{Manifest, NodeAtPath};

use super::{MANAGER, runtime};
use crate::diagnostic::{Diagnostic, require_editable};
use crate::listeners::is_in_bootstrap;
use crate::metadata::field_or_empty;
use crate::notices::Notices;
use crate::pinning::cluster_names;
use crate::routes::TABLE;
use crate::warnings::Harm;

const BREAKERS: &str = "circuit_breakers";
/// The filter's `limits.detached_bytes` is the real limit. `restart-service` reads the gauges of
/// `track_remaining`.
const THRESHOLD: &str = "{ priority: HIGH, max_connections: 100000, max_pending_requests: 100000, \
                         max_requests: 100000, track_remaining: true }";

/// Gives the pinned routes `priority: HIGH` where their cluster leaves that to us, and raises its
/// threshold. Warns where detached requests stay under Envoy's default breakers.
pub fn separate(
    manifest: &Manifest,
    root: &mut Part,
    listeners: &mut [Document],
    notices: &mut Notices,
) -> Result<(), EditError> {
    let mut pinned = Vec::new();
    for listener in listeners {
        let Some(table) = listener.root.find_mut(&format!("{MANAGER}.{TABLE}")) else {
            continue;
        };

        if table.get("name").and_then(Part::text).as_deref() == Some(Pinning::TABLE_NAME) {
            pinned.extend(actions(table));
        } else {
            warn_of_whole_table(manifest, table, notices);
        }
    }

    let separable = separable_clusters(manifest);
    for cluster in clusters_of(manifest, &mut pinned) {
        if separable.contains(cluster.name()) {
            raise(cluster, root, notices)?;
        } else if !has_users_limits(manifest, cluster) {
            warn_of_default_breakers(cluster, notices);
        }
    }

    let high = Part::parse("HIGH")?;
    for action in pinned {
        // A pinned route has at most one cluster, also if that is a weighted one.
        if matches!(&cluster_names(action)[..], [name] if separable.contains(name.as_str())) {
            action.set("priority", high.clone());
        }
    }
    Ok(())
}

/// Returns the clusters whose pinned routes get `priority: HIGH` from [`separate`].
pub fn separable_clusters(manifest: &Manifest) -> HashSet<&str> {
    let taken = clusters_at_high_priority(manifest);

    manifest
        .clusters
        .iter()
        .filter(|cluster| is_in_bootstrap(&cluster.path) && !has_users_limits(manifest, cluster))
        .map(NodeAtPath::name)
        .filter(|name| !taken.contains(name))
        .collect()
}

fn raise(cluster: &NodeAtPath, root: &mut Part, notices: &mut Notices) -> Result<(), EditError> {
    let part = require_editable(root.find_mut(&cluster.path), cluster.node.span())?;
    field_or_empty(part, BREAKERS)?.push("thresholds", Part::parse(THRESHOLD)?);

    let message = format!(
        "{} gets a circuit breaker for priority HIGH, which detached requests use. They keep running if their client \
         disconnects, and could otherwise use up the connections that other requests need",
        cluster.name()
    );
    notices.changes.push(
        Diagnostic::at(cluster.node.line, message)
            .about("breaker")
            .of_cluster(cluster.name()),
    );
    Ok(())
}

/// A listener that chooses the route again also has the routes that no rule covers. So the harm is
/// certain only if none of their clusters has breakers.
fn warn_of_whole_table(manifest: &Manifest, table: &mut Part, notices: &mut Notices) {
    let clusters = clusters_of(manifest, &mut actions(table));

    if !clusters.iter().copied().any(has_breakers) {
        for cluster in clusters {
            warn_of_default_breakers(cluster, notices);
        }
    }
}

fn warn_of_default_breakers(cluster: &NodeAtPath, notices: &mut Notices) {
    let warning = Diagnostic {
        line: is_in_bootstrap(&cluster.path).then_some(cluster.node.line),
        message: format!(
            "{} has Envoy's default circuit breakers. Detached requests keep running if their client disconnects, so \
             one caller can reach these limits, and all other requests then wait or fail\n  -> if this cluster gets \
             detached requests, raise max_connections and max_requests in its {BREAKERS}",
            cluster.name()
        ),
        ..Diagnostic::default()
    };

    let warning = warning.about("default-breakers").of_cluster(cluster.name());
    notices.warnings.add(Harm::Failures, [warning]);
}

fn has_users_limits(manifest: &Manifest, cluster: &NodeAtPath) -> bool {
    has_breakers(cluster) || runtime::sets_breakers(manifest, cluster.name())
}

/// A cluster that is made of others has their breakers.
fn has_breakers(cluster: &NodeAtPath) -> bool {
    let members = cluster.node.get("cluster_type");

    cluster.node.get(BREAKERS).is_some()
        || members.is_some_and(|kind| kind.any(&|node| node.get("clusters").is_some()))
}

/// The clusters to which one of the user's routes leads with `priority: HIGH`.
fn clusters_at_high_priority(manifest: &Manifest) -> HashSet<&str> {
    let tables = manifest.routes.iter().map(|table| &table.node);
    let mut actions = find_all(tables, |node| node.get("route").map(RouteAction::from));
    actions.retain(|action| action.has_high_priority());

    if actions.iter().all(|action| action.names_all_clusters()) {
        actions
            .into_iter()
            .flat_map(RouteAction::clusters)
            .collect()
    } else {
        manifest.clusters.iter().map(NodeAtPath::name).collect()
    }
}

fn actions(table: &mut Part) -> Vec<&mut Part> {
    table
        .list_mut("virtual_hosts")
        .into_iter()
        .flat_map(|host| host.list_mut("routes"))
        .filter_map(|route| route.get_mut("route"))
        .collect()
}

fn clusters_of<'m>(manifest: &'m Manifest, actions: &mut [&mut Part]) -> Vec<&'m NodeAtPath> {
    let names: BTreeSet<String> = actions
        .iter_mut()
        .flat_map(|action| cluster_names(action))
        .collect();

    names
        .iter()
        .filter_map(|name| manifest.cluster(name))
        .collect()
}

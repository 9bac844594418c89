//! Marks the detached routes with their IDs, and builds the execution listener's table of copies.

use std::collections::HashSet;

use envoy_model::envoy::RouteCondition;
use envoy_model::meaning::Hop;
use envoy_templates::blocks::Pinning;
use envoy_yaml::edit::{EditError, Part};
use serde_json::json;

use crate::detachment::PinnedRoute;
use crate::diagnostic::Error;
use crate::notices::Notices;
use crate::routes::Routes;
use crate::{metadata, safe_retries};

pub const HOSTS: &str = "virtual_hosts";
pub const ROUTES: &str = "routes";
const WEIGHTED: &str = "weighted_clusters";

/// Marks the routes as detached, and lets the table remove the context from the requests that it
/// forwards.
pub fn mark_routes(table: &mut Part, pinned: &[PinnedRoute]) -> Result<(), EditError> {
    for PinnedRoute { position, id } in pinned {
        let path = format!("{HOSTS}[{}].{ROUTES}[{}]", position.host, position.route);
        metadata::set(child(table, &path)?, Pinning::NAMESPACE, &Pinning::mark(id))?;
    }

    for header in Pinning::private_headers() {
        table.push("request_headers_to_remove", Part::parse(header)?.copy());
    }
    Ok(())
}

/// The filter in front of the idempotency filter that writes a request's context into its headers.
pub fn context_filter(hop: &Hop<'_>) -> String {
    let router = hop.filters_behind.last();
    let suppresses_envoy_headers = router.is_some_and(|router| router.suppresses_envoy_headers());

    Pinning::context_filter(suppresses_envoy_headers).to_string()
}

/// The table of an execution listener that no request takes.
pub fn empty_table() -> Result<Part, EditError> {
    let table = format!("{{ name: {} }}", Pinning::TABLE_NAME);
    Ok(Part::parse(&table)?.copy())
}

/// Builds the execution listener's table from the marked one. Each copy stays in a copy of its
/// virtual host, whose settings it needs.
pub fn pinned_table(
    marked: &Part,
    pinned: &[PinnedRoute],
    routes: &Routes,
    notices: &mut Notices,
) -> Result<Part, Error> {
    let mut source = marked.copy();
    let mut table = marked.copy();
    table.remove(HOSTS);
    safe_retries::remove_policies(&mut table);
    // The listener for clients has enforced this and `require_tls`.
    table.remove("internal_only_headers");
    table.set("name", Part::parse(Pinning::TABLE_NAME)?);

    let hosts: Vec<_> = pinned
        .chunk_by(|left, right| left.position.host == right.position.host)
        .collect();
    let mut copied_ids = HashSet::new();
    for of_host in &hosts {
        let Some(first) = of_host.first() else {
            continue;
        };

        let source_host = child(&mut source, &format!("{HOSTS}[{}]", first.position.host))?;
        let mut host = source_host.copy();
        host.remove(ROUTES);
        host.remove("require_tls");
        safe_retries::remove_policies(&mut host);
        // A filter may have changed the request's host since its route was chosen.
        if hosts.len() == 1 {
            host.set("domains", Part::parse("['*']")?.copy());
        }

        for PinnedRoute { position, id } in *of_host {
            let mut route = routes.for_execution(*position, source_host, notices)?;
            safe_retries::narrow(&mut route, source_host)?;
            // Routes share an ID only if their copies are the same.
            if !copied_ids.insert(id) {
                continue;
            }

            for copy in pinned_copies(route, id)? {
                host.push(ROUTES, copy);
            }
        }
        table.push(HOSTS, host);
    }

    Ok(table)
}

/// Returns a copy of a pinned table without these IDs, which two managers never have in common.
pub fn without_ids(table: &Part, pinned: &[PinnedRoute]) -> Part {
    let ids: HashSet<&String> = pinned.iter().map(|route| &route.id).collect();

    let mut table = table.copy();
    table.walk_mut(&mut |part| {
        if part.text().is_some_and(|text| ids.contains(&text)) {
            part.replace(Part::from_text(""));
        }
    });
    table
}

/// Adds the routes of `other` to a pinned table that differs from it only in their IDs.
pub fn merge_tables(table: &mut Part, mut other: Part) {
    for (host, other_host) in table.list_mut(HOSTS).into_iter().zip(other.list_mut(HOSTS)) {
        for route in other_host.list_mut(ROUTES) {
            host.push(ROUTES, route.copy());
        }
    }
}

/// Lists the clusters that a route's action names.
pub fn cluster_names(action: &mut Part) -> Vec<String> {
    let Some(weighted) = action.get_mut(WEIGHTED) else {
        return Vec::from_iter(action.get("cluster").and_then(Part::text));
    };

    weighted
        .list_mut("clusters")
        .iter()
        .filter_map(|cluster| cluster.get("name")?.text())
        .collect()
}

/// Lets the route match by its ID. A route with weighted clusters becomes one route for each of
/// them.
fn pinned_copies(mut route: Part, id: &str) -> Result<Vec<Part>, EditError> {
    match_by_id(&mut route, id)?;

    let Some(weighted) = route.at_mut(&["route", WEIGHTED]) else {
        return Ok(vec![route]);
    };
    let clusters: Vec<Part> = weighted
        .list_mut("clusters")
        .into_iter()
        .map(|cluster| cluster.copy())
        .collect();

    let mut copies = Vec::new();
    for mut cluster in clusters {
        let mut copy = route.copy();
        let name = cluster.get("name").and_then(Part::text).unwrap_or_default();
        child(&mut copy, "match")?.push("headers", exact_header(Pinning::CLUSTER_HEADER, &name)?);

        // It stays a weighted cluster, since such an entry has settings of its own.
        cluster.set("weight", Part::parse("1")?);
        let mut only_cluster = Part::parse("{}")?.copy();
        only_cluster.push("clusters", cluster);
        child(&mut copy, "route")?.set(WEIGHTED, only_cluster);

        copies.push(copy);
    }

    Ok(copies)
}

/// Replaces the route's conditions by its ID. That on the path stays only if a rewrite depends on
/// it.
fn match_by_id(route: &mut Part, id: &str) -> Result<(), EditError> {
    let has_rewrite = Pinning::PATH_REWRITES
        .iter()
        .any(|path| route.at_mut(path).is_some());
    let original = child(route, "match")?;

    let mut condition = Part::parse("{}")?.copy();
    if has_rewrite {
        for field in RouteCondition::PATH_FIELDS {
            if let Some(value) = original.get(field) {
                condition.set(field, value.copy());
            }
        }
    } else {
        condition.set("prefix", Part::parse("/")?);
    }
    condition.push("headers", exact_header(Pinning::ROUTE_ID_HEADER, id)?);

    route.set("match", condition);
    Ok(())
}

fn exact_header(name: &str, value: &str) -> Result<Part, EditError> {
    let matcher = format!(
        "{{ name: {name}, string_match: {{ exact: {} }} }}",
        json!(value)
    );
    Ok(Part::parse(&matcher)?.copy())
}

fn child<'p>(parent: &'p mut Part, path: &str) -> Result<&'p mut Part, EditError> {
    let unexpected_shape = EditError::UnexpectedShape(parent.line().unwrap_or(1));
    parent.find_mut(path).ok_or(unexpected_shape)
}

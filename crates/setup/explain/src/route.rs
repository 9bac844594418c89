//! Whether the route that a request takes in a file of `--into` detaches it.

use envoy_model::envoy::{ConnectionManager, Route, RouteTable, VirtualHost};
use envoy_model::paths::route_index::takes;
use envoy_model::paths::trie::Hosts;
use envoy_yaml::Set;
use idempotency::config;

use crate::request::Request;

/// Returns whether the request's route has the mark that `execute_if` asks for. `None` if the file
/// has no route for it, or if the routes that it may take differ.
pub fn is_detached(set: &Set, filter_name: Option<&str>, request: &Request) -> Option<bool> {
    let manifest = &set.groups.first()?.manifest;
    let head = request.head();
    let authority = str::from_utf8(request.headers.first(":authority")?).ok()?;
    let path = str::from_utf8(head.path_and_query())
        .ok()?
        .split('?')
        .next()?;

    let mut marks = Vec::new();
    for filter in &manifest.filters {
        if filter_name.is_some_and(|name| name != filter.name) {
            continue;
        }

        let execute_if = config::load(&filter.plugin.json).ok()?.execute_if;
        let manager = ConnectionManager::containing(manifest, filter)?;
        for host in possible_hosts(manager.inline_routes()?, authority) {
            for route in possible_routes(host, path) {
                marks.push(!route.lacks_detached_mark(&execute_if));
            }
        }
    }

    let first = *marks.first()?;
    marks.iter().all(|mark| *mark == first).then_some(first)
}

/// The virtual host that names the authority, or else those that may take it.
fn possible_hosts<'m>(table: RouteTable<'m>, authority: &str) -> Vec<VirtualHost<'m>> {
    let names_it = |host: &VirtualHost<'_>| {
        host.domains()
            .any(|domain| domain.eq_ignore_ascii_case(authority))
    };
    if let Some(host) = table.virtual_hosts().find(names_it) {
        return vec![host];
    }

    let wanted = Hosts::new([authority]);
    table
        .virtual_hosts()
        .filter(|host| Hosts::new(host.domains()).include(&wanted))
        .collect()
}

/// The routes that may take the path, up to the first that asks for nothing else.
fn possible_routes<'m>(host: VirtualHost<'m>, path: &str) -> Vec<Route<'m>> {
    let mut routes = Vec::new();

    for route in host.routes() {
        let condition = route.condition();
        let fields = condition.to_json();
        let is_taken = takes(route, path);

        // `takes` reads neither of these.
        let ignores_case = fields
            .get("case_sensitive")
            .or(fields.get("caseSensitive"))
            .is_some();
        if is_taken || ignores_case || condition.path_template().is_some() {
            routes.push(route);
        }
        if is_taken && fields.as_object().is_some_and(|fields| fields.len() == 1) {
            break;
        }
    }

    routes
}

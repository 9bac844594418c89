//! Keeps the earlier routes of an execution listener beside its new ones.
//!
//! A payment gets the ID of its route when it arrives, and may wait long before it uses it: for the
//! store, for an earlier attempt, or for a paused service. Without that route, it gets 503.

use envoy_yaml::split::IS_EARLIER;
use serde_json::Value;

use super::json;
use super::part::{Part, PartKind};
use super::pieces::{is_pinned, note};
use crate::obstacle::Obstacle;

const HOSTS: &str = "virtual_hosts";
const ROUTES: &str = "routes";
const DOMAINS: &str = "domains";

/// Returns the `new` table with the routes of the `running` one that it lacks. `parts` are all the
/// new ones.
pub fn keep(running: &Value, new: &Value, parts: &[Part]) -> Result<Value, Obstacle> {
    if !is_pinned(running) || !is_pinned(new) {
        return Ok(new.clone());
    }

    let new_hosts = json::items(new, HOSTS);
    let pauses = pause_routes(parts);
    let mut hosts: Vec<Value> = new_hosts.iter().copied().cloned().collect();

    for earlier in json::items(running, HOSTS) {
        // A pause route is a promise to catch all payments of its cluster, which only the new output
        // can make.
        let mut routes = json::items(earlier, ROUTES);
        routes.retain(|route| !is_pause(route));
        if routes.is_empty() {
            continue;
        }

        let domains = json::items(earlier, DOMAINS);
        let is_successor =
            |host: &&mut Value| json::items(host, DOMAINS) == domains && is_heir(host, earlier);
        if let Some(host) = hosts.iter_mut().find(is_successor) {
            add_routes(host, &routes, &pauses);
            continue;
        }

        let mut has_heir = false;
        for host in hosts.iter_mut().filter(|host| is_heir(host, earlier)) {
            add_routes(host, &routes, &pauses);
            has_heir = true;
        }

        let mut unserved = domains.clone();
        unserved.retain(|domain| !hosts.iter().any(|host| may_serve(host, domain)));
        if !has_heir && unserved != domains {
            return Err(Obstacle::VirtualHostGone(
                json::text(earlier, "name").to_owned(),
            ));
        }

        if !unserved.is_empty() {
            let mut host = earlier.clone();
            json::set(
                &mut host,
                &[DOMAINS],
                unserved.into_iter().cloned().collect(),
            );
            json::take(&mut host, ROUTES);
            add_routes(&mut host, &routes, &pauses);
            hosts.push(host);
        }
    }

    let mut table = new.clone();
    if !hosts.is_empty() {
        json::set(&mut table, &[HOSTS], hosts.into());
    }
    Ok(table)
}

/// Adds those of the `earlier` routes whose IDs the host lacks, and in front the `pauses` that may
/// have to hold their payments.
fn add_routes(host: &mut Value, earlier: &[&Value], pauses: &[&Value]) {
    let own: Vec<Value> = json::items(host, ROUTES).into_iter().cloned().collect();
    let missing = |routes: &[&Value]| {
        let mut missing: Vec<Value> = Vec::new();
        for route in routes {
            let mut known = own.iter().chain(&missing);
            if !known.any(|other| other.get("match") == route.get("match")) {
                let mut route = (*route).clone();
                note(&mut route, IS_EARLIER, true.into());
                missing.push(route);
            }
        }
        missing
    };

    let behind = missing(earlier);
    if !behind.is_empty() {
        let in_front = missing(pauses);
        json::set(host, &[ROUTES], [in_front, own, behind].concat().into());
    }
}

fn pause_routes(parts: &[Part]) -> Vec<&Value> {
    parts
        .iter()
        .filter(|part| part.kind == PartKind::ExecutionRoutes)
        .flat_map(|part| json::items(&part.value, HOSTS))
        .flat_map(|host| json::items(host, ROUTES))
        .filter(|route| is_pause(route))
        .collect()
}

fn is_pause(route: &Value) -> bool {
    json::text(route, "name") == "idempotency_pause"
}

/// Whether the host is a later version of the `earlier` one, or treats requests as that did.
fn is_heir(host: &Value, earlier: &Value) -> bool {
    let settings = |host: &Value| {
        let mut settings = host.clone();
        for name in ["name", DOMAINS, ROUTES] {
            json::take(&mut settings, name);
        }
        settings
    };

    host.get("name") == earlier.get("name") || settings(host) == settings(earlier)
}

/// Whether a virtual host of its own for this domain could take requests from `host`. Envoy prefers
/// a name to a wildcard, and any other wildcard to `*`.
fn may_serve(host: &Value, domain: &Value) -> bool {
    let domain = domain.as_str().unwrap_or_default();
    let own_domains = json::items(host, DOMAINS);

    own_domains
        .into_iter()
        .filter_map(Value::as_str)
        .any(|own| own.eq_ignore_ascii_case(domain) || (own.contains('*') && domain != "*"))
}

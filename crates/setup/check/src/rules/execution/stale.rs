//! Warns where a generated file was edited on one side, and a detached request still gets the old
//! setting. [`super::copies`] has the differences that decide what a request reaches.

use std::collections::HashMap;

use envoy_model::envoy::{
    ConnectionManager, FilterPosition, HttpFilter, Levels, Route, RouteTable, SAFE_RETRIES,
    TRY_LIMITS, VirtualHost, safe_part_of,
};
use envoy_model::paths::route_table::VisitedRoute;
use envoy_templates::blocks::Pinning;
use envoy_yaml::{Node, NodeAtPath};
use idempotency::http::retry_guard;
use serde_json::{Value, json};

use super::routes_and_filters::has_same_config;
use crate::codes::Code;
use crate::report::Report;
use crate::rules::listener_pair::{GENERATE, ListenerPair, RouteCopy};

/// The routes in one table of the listener for clients.
pub struct Originals<'m> {
    main: Option<ConnectionManager<'m>>,
    table_path: &'m str,
    upstream_filters: Vec<HttpFilter<'m>>,
    /// The last route with each ID, by the index of its virtual host.
    last_routes: HashMap<(usize, Option<&'m str>), Route<'m>>,
}

impl<'m> Originals<'m> {
    pub fn new(pair: &ListenerPair<'m>, table: &'m NodeAtPath) -> Self {
        let mut last_routes = HashMap::new();
        let hosts = RouteTable::from(&table.node).hosts_with_paths();
        for (host_index, (_, host)) in hosts.enumerate() {
            for route in host.routes() {
                last_routes.insert((host_index, route.pinned_id()), route);
            }
        }

        Self {
            main: pair.main.map(|main| main.manager),
            table_path: &table.path,
            upstream_filters: pair
                .later_filters()
                .into_iter()
                .flat_map(HttpFilter::upstream_filters_of_user)
                .collect(),
            last_routes,
        }
    }

    /// Compares a detached route with its ID and with its pinned copies.
    pub fn check_route(
        &self,
        visited: &VisitedRoute<'_, 'm>,
        copies: &[RouteCopy<'_>],
        report: &mut Report,
    ) {
        let Some(main) = self.main else { return };
        let host = visited.host();
        let route = self.unsplit(visited);
        let at = (self.table_path, route.span());
        let levels = [route.node(), host.node(), visited.table().node()];

        let mut has_stale_copy = false;
        for copy in copies {
            if let Some(name) = stale_route_setting(&self.upstream_filters, &levels, &copy.levels) {
                let message = format!(
                    "the execution listener's copy of this route differs in {name}, and a detached request gets that of the copy"
                );
                report.warn(Code::ExecuteRoutes, at, message, GENERATE);
                has_stale_copy = true;
            }
        }

        if !has_stale_copy && main.has_outdated_id(&levels) {
            let message = "this route or its listener has changed, but not its ID, so an update of the listeners can send the \
                           requests of open connections to the new route, past its filters";
            report.warn(Code::ExecuteRoutes, at, message, GENERATE);
        }
    }

    /// The route as its user wrote it. Where `--into` has split it, the parts in front have its ID.
    fn unsplit(&self, visited: &VisitedRoute<'_, 'm>) -> Route<'m> {
        let route = visited.route();
        let key = (visited.host_index(), route.pinned_id());

        self.last_routes.get(&key).copied().unwrap_or(route)
    }
}

/// Names the first setting that the execution listener reads, and that differs in the copy.
fn stale_route_setting(
    upstream_filters: &[HttpFilter<'_>],
    original: &Levels<'_>,
    copy: &Levels<'_>,
) -> Option<&'static str> {
    let [route, host, _] = *original;
    let [copied_route, copied_host, _] = *copy;

    for name in ["name", "stat_prefix"] {
        if field(route, name) != field(copied_route, name) {
            return Some(name);
        }
    }
    if field(host, "name") != field(copied_host, "name") {
        return Some("the name of its virtual host");
    }

    let copied_domains = || VirtualHost::from(copied_host).domains();
    if !copied_domains().eq(["*"]) && !copied_domains().eq(VirtualHost::from(host).domains()) {
        return Some("domains");
    }
    if original.map(users_metadata) != copy.map(users_metadata) {
        return Some("metadata");
    }
    if has_stale_retries(original, copy) {
        return Some("retry_policy");
    }

    let setting = |filter: HttpFilter<'_>, levels| filter.route_setting(levels).map(Node::to_json);
    upstream_filters
        .iter()
        .any(|&filter| setting(filter, original) != setting(filter, copy))
        .then_some("typed_per_filter_config")
}

fn users_metadata(level: &Node) -> Value {
    let namespaces = level.at(&["metadata", "filter_metadata"]);
    let mut namespaces = namespaces.cloned().unwrap_or(Node::NULL);
    namespaces.remove(retry_guard::NAMESPACE);
    namespaces.remove(Pinning::NAMESPACE);

    let typed = level.at(&["metadata", "typed_filter_metadata"]);
    let members: Vec<_> = namespaces
        .members()
        .iter()
        .map(|(name, value)| (name, value.to_json()))
        .collect();
    json!([members, typed.map(Node::to_json)])
}

/// Compares the retry policies. `--into` may switch that of a copy off, or narrow its `retry_on`
/// and remove its limits for a try.
fn has_stale_retries(original: &Levels<'_>, copy: &Levels<'_>) -> bool {
    let mut original = retry_policy(original);
    let mut copy = retry_policy(copy);
    if copy.get("num_retries").and_then(Node::integer) == Some(0) {
        return false;
    }

    for name in TRY_LIMITS {
        original.remove(name);
        copy.remove(name);
    }

    let safe_part = safe_part_of(original.text_field("retry_on").unwrap_or_default());
    let retry_on = copy.text_field("retry_on").unwrap_or_default();
    let is_narrowed = retry_on == safe_part || retry_on == SAFE_RETRIES.join(",");
    if is_narrowed {
        original.remove("retry_on");
        copy.remove("retry_on");
    }

    let has_settings = !original.members().is_empty() || !copy.members().is_empty();
    has_settings && original.to_json() != copy.to_json()
}

fn retry_policy(levels: &Levels<'_>) -> Node {
    let [route, host, _] = levels;

    route
        .at(&["route", "retry_policy"])
        .or(host.get("retry_policy"))
        .cloned()
        .unwrap_or(Node::NULL)
}

/// Compares the settings and the filters that a pinned execution listener has from its manager for
/// clients.
pub fn check_manager(pair: &ListenerPair<'_>, report: &mut Report) {
    let Some(FilterPosition { manager: main, .. }) = pair.main else {
        return;
    };
    let has_copies = pair
        .execution
        .pinned_routes()
        .is_some_and(|table| table.has_routes());
    if !has_copies {
        return;
    }

    if let Some(name) = stale_manager_setting(pair, main) {
        let message = format!(
            "the execution listener differs from this one in {name}, and a detached request gets that of the execution listener"
        );
        let at = (main.path(), main.span());
        report.warn(Code::ExecuteRoutes, at, message, GENERATE);
    }
}

fn stale_manager_setting(
    pair: &ListenerPair<'_>,
    main: ConnectionManager<'_>,
) -> Option<&'static str> {
    const SCHEME: &str = "scheme_header_transformation";
    const SERVER: &str = "server_header_transformation";
    const NAME: &str = "server_name";
    let execution = pair.execution;

    if field(main.node(), SCHEME) != field(execution.node(), SCHEME) {
        return Some(SCHEME);
    }
    let server = main.node().text_field(SERVER).unwrap_or("PASS_THROUGH");
    if execution.node().text_field(SERVER) != Some(server) {
        return Some(SERVER);
    }
    if server == "APPEND_IF_ABSENT" && field(main.node(), NAME) != field(execution.node(), NAME) {
        return Some(NAME);
    }
    if users_local_replies(main) != users_local_replies(execution) {
        return Some("local_reply_config");
    }
    if loggers(main) != loggers(execution) {
        return Some("access_log");
    }

    let later_filters = pair.later_filters();
    let copied_filters = execution.http_filters();
    if router_settings(&later_filters) != router_settings(&copied_filters) {
        return Some("the router's settings");
    }

    // The first one reports how the execution ended.
    let is_left_over = |copy: &HttpFilter<'_>| {
        let is_original = |later: &HttpFilter<'_>| has_same_config(*later, *copy);
        !copy.is_generated() && !later_filters.iter().any(is_original)
    };
    let vouched = execution.vouched_names();
    copied_filters
        .iter()
        .skip(1)
        .filter(|copy| !vouched.iter().any(|name| copy.name() == Some(name)))
        .any(is_left_over)
        .then_some("http_filters")
}

/// `local_reply_config` without the first mapper that `--into` gives each of the two listeners.
fn users_local_replies(manager: ConnectionManager<'_>) -> Value {
    let replies = manager
        .node()
        .get("local_reply_config")
        .unwrap_or(&Node::NULL);

    let mut mappers = replies.list("mappers");
    if let Some((first, rest)) = mappers.split_first()
        && is_generated_mapper(first)
    {
        mappers = rest;
    }

    let mappers: Vec<Value> = mappers.iter().map(Node::to_json).collect();
    json!([mappers, field(replies, "body_format")])
}

fn is_generated_mapper(mapper: &Node) -> bool {
    let exempts_own_replies = mapper.any(&|node| {
        node.text()
            .is_some_and(|text| text.contains("startsWith('idempotency_')"))
    });
    let refuses_unknown_ids = mapper.members().len() == 2
        && mapper.get("status_code").and_then(Node::integer) == Some(503)
        && mapper.any(&|node| node.text() == Some("NR"));

    exempts_own_replies || refuses_unknown_ids
}

/// The access logs without their filters, to which `--into` adds in the listener for clients.
fn loggers(manager: ConnectionManager<'_>) -> Vec<Option<Value>> {
    manager
        .access_logs()
        .iter()
        .map(|log| field(log, "typed_config"))
        .collect()
}

fn router_settings(filters: &[HttpFilter<'_>]) -> Vec<(String, Value)> {
    let router = filters.last().and_then(|router| router.config());
    let mut settings = router.cloned().unwrap_or(Node::NULL);
    settings.remove("upstream_http_filters");
    settings.remove("@type");

    settings
        .members()
        .iter()
        .map(|(name, value)| (name.clone(), value.to_json()))
        .collect()
}

fn field(node: &Node, name: &str) -> Option<Value> {
    node.get(name).map(Node::to_json)
}

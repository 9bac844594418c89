//! Finds filters that change the route, so that a request takes another than the one that it was judged by.

use idempotency::config::Config;
use idempotency_manifest::{Chain, Filter, Manifest, Node, Span};

use crate::codes::Code;
use crate::paths::route_table::{self, is_enabled, is_off};
use crate::report::Report;
use crate::rules::grpc;

pub const REMEDY: &str =
    "put an envoy.filters.http.header_mutation without mutations right before the idempotency filter";

/// The configuration types of filters that can change the route without a setting that says so.
const REROUTING: [&str; 9] = [
    ".Lua",
    ".Wasm",
    ".ExternalProcessor",
    ".DynamicModuleFilter",
    ".GrpcJsonTranscoder",
    ".golang.v3alpha.Config",
    ".IPTagging",
    ".JsonToMetadata",
    ".grpc_http1_reverse_bridge.v3.FilterConfig",
];

/// Reports that the metadata of a route could apply to a request that takes another.
pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let Some((chain, place)) = filter.chain else { return };
    let Some(chain) = manifest.chains.get(chain) else { return };
    check_exits(manifest, filter, config, report);
    let has_metadata = |table: &Node| table.any(&|it| it.at(&["filter_metadata", "idempotency"]).is_some());
    let is_used = match manifest.routes_of(chain) {
        Some(table) => has_metadata(&table.node),
        None => manifest.routes.iter().any(|table| has_metadata(&table.node)),
    };
    if !is_used || !config.route_metadata {
        return;
    }
    for (kind, span) in unnoticed(manifest, filter, chain, place) {
        report.error(
            Code::RouteStale,
            (&chain.path, span),
            format!(
                "{kind} can change the route, and the Wasm module would still see the metadata of the first one: a \
                 request can run unprotected, or under another rule"
            ),
            REMEDY,
        );
    }
}

/// Reports routes without protection that a client selects by a header or a parameter, and that another filter can make its request leave.
fn check_exits(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) -> Option<()> {
    let (index, place) = filter.chain?;
    let chain = manifest.chains.get(index)?;
    let (table, entries) = (manifest.routes_of(chain)?, chain.manager.list("http_filters"));
    let (own, kinds) = (entries.get(place)?, chain.kinds());
    let is_ours =
        |at: usize, entry| at == place || manifest.has_reader_at(index, at) || grpc::is_own_lua(entry);
    let sees_first_route = !filter.is_native && filter.matcher.is_none();
    route_table::walk(&table.node, config, |route| {
        let (levels, [node, ..]) = (&route.levels, route.levels);
        let is_chosen =
            ["headers", "query_parameters"].iter().any(|by| !node.list_at(&["match", by]).is_empty());
        let is_mutation = |at: &usize| kinds.get(*at).is_some_and(|(kind, _)| kind == "HeaderMutation");
        let runs = |at: &usize| entries.get(*at).is_some_and(|entry| is_enabled(entry, levels));
        let mutations = || (0..place).rev().filter(is_mutation);
        // Envoy picks the filters by the first route. A chain without any mutation is reported by `unnoticed`.
        let first = match (is_enabled(own, levels), config.route_metadata && is_off(node)) {
            (false, _) => 0,
            (true, true) if sees_first_route && mutations().next().is_some_and(|last| !runs(&last)) => {
                mutations().find(runs).unwrap_or(0)
            }
            (true, true) => place,
            (true, false) => return,
        };
        let mut others = entries.iter().zip(&kinds).enumerate().skip(first);
        let found =
            others.find(|(at, (entry, _))| runs(at) && !is_ours(*at, entry) && entry.any(&may_reroute));
        if let Some((_, (_, (kind, _)))) = found.filter(|_| is_chosen) {
            report.warn(
                Code::RouteStale,
                (&table.path, node.span()),
                format!(
                    "a client can select this route, which has no protection, and {kind} can then move its request to another: \
                     it runs there unprotected"
                ),
                "select the route by its path, or make sure that no filter changes the header or parameter that selects it",
            );
        }
    });
    Some(())
}

/// The kind and the line of each earlier filter that can change the route without the module noticing.
///
/// Envoy chooses the route anew only when a filter asks for it, and only the native module can ask. A matcher and
/// `HeaderMutation` do too, to find their settings for the route.
pub fn unnoticed(manifest: &Manifest, filter: &Filter, chain: &Chain, place: usize) -> Vec<(String, Span)> {
    if filter.is_native || filter.matcher.is_some() {
        return Vec::new();
    }
    let is_reader =
        |place: usize| filter.chain.is_some_and(|(chain, _)| manifest.has_reader_at(chain, place));
    let earlier =
        chain.kinds().into_iter().zip(chain.manager.list("http_filters")).enumerate().take(place).rev();
    earlier
        .filter_map(|(place, entry)| (!is_reader(place)).then_some(entry))
        .take_while(|((kind, _), node)| kind != "HeaderMutation" || node.flag("disabled"))
        .filter(|(_, node)| node.any(&may_reroute))
        .map(|(found, _)| found)
        .collect()
}

/// A filter that is discovered later may be of any kind.
fn may_reroute(node: &Node) -> bool {
    node.flag("clear_route_cache")
        || node.get("config_discovery").is_some()
        || REROUTING.iter().any(|kind| node.has_type(kind))
}

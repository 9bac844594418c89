//! Finds earlier filters that change the route, after which the Wasm module still sees the first one.

use idempotency::config::Config;

use super::Report;
use crate::manifest::{Chain, Filter, Manifest, Node};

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
    let Some((chain, place)) = filter.chain.filter(|_| config.route_metadata) else { return };
    let Some(chain) = manifest.chains.get(chain) else { return };
    let has_metadata = |table: &Node| table.any(&|it| it.at(&["filter_metadata", "idempotency"]).is_some());
    let is_used = match manifest.routes_of(chain) {
        Some(table) => has_metadata(&table.node),
        None => manifest.routes.iter().any(|table| has_metadata(&table.node)),
    };
    if !is_used {
        return;
    }
    for (kind, line) in unnoticed(manifest, filter, chain, place) {
        report.error(
            "route-stale",
            (&chain.path, line),
            format!(
                "{kind} can change the route, and the Wasm module would still see the metadata of the first one: a \
                 request can run unprotected, or under another rule"
            ),
            REMEDY,
        );
    }
}

/// The kind and the line of each earlier filter that can change the route without the module noticing.
///
/// Envoy chooses the route anew only when a filter asks for it, and only the native module can ask. A matcher and
/// `HeaderMutation` do too, to find their settings for the route.
pub fn unnoticed(manifest: &Manifest, filter: &Filter, chain: &Chain, place: usize) -> Vec<(String, usize)> {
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

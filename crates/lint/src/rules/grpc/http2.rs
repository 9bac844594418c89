//! Checks that the clusters which get covered gRPC calls speak HTTP/2.

use idempotency::config::Config;
use idempotency_manifest::{Chain, Manifest, Node, Placed};

use crate::codes::Code;
use crate::model::lookup::{http_options, protocol_span};
use crate::paths::overlap::{Overlap, RuleSet};
use crate::paths::route_table;
use crate::report::Report;
use crate::rules::envoy::routes::target_clusters;

const CODE: Code = Code::GrpcHttp2;
const ADVICE: &str = "set explicit_http_config: { http2_protocol_options: {} }";
/// Filters that turn a call into a request of HTTP/1.1.
const BRIDGES: [&str; 2] = ["grpc_http1_reverse_bridge", "grpc_json_reverse_transcoder"];

pub fn check_routes(
    manifest: &Manifest,
    (chain, own): (&Chain, usize),
    config: &Config,
    report: &mut Report,
) {
    let entries = chain.manager.list("http_filters");
    let is_bridge = |node: &Node| node.text().is_some_and(|text| BRIDGES.iter().any(|it| text.contains(it)));
    if entries.iter().skip(own + 1).any(|entry| entry.any(&is_bridge)) {
        return;
    }
    let Some(table) = manifest.routes_of(chain) else { return };
    let rules = RuleSet::of(config, |rule| rule.grpc_calls.is_some());
    let (mut has_way, mut of_any_request) = (false, Vec::new());
    route_table::walk_calls(&table.node, config, |route| {
        let overlap = route.overlap(&rules);
        let Some(action) = route.node().get("route").filter(|_| overlap != Overlap::No) else { return };
        for name in target_clusters(action) {
            if let Some(cluster) = manifest.cluster(name).filter(|cluster| follows_client(&cluster.node)) {
                // A direct execution has no client's connection, and counts as HTTP/1.1.
                warn_or_fail(cluster, &route.find(&rules, |rule| rule.is_direct).0, report);
            }
            match manifest.cluster(name).filter(|cluster| speaks_only_http1(&cluster.node)) {
                None => has_way = true,
                Some(cluster) if route.node().at(&["match", "grpc"]).is_some() => {
                    warn_or_fail(cluster, &overlap, report)
                }
                Some(cluster) => of_any_request.push(cluster),
            }
        }
    });
    // A rule may cover the routes of plain HTTP as well.
    let overlap = Overlap::Maybe(
        "its route may be meant for other requests, but no route of the rule has HTTP/2".to_owned(),
    );
    for cluster in of_any_request.into_iter().filter(|_| !has_way) {
        warn_or_fail(cluster, &overlap, report);
    }
}

pub fn check_execution(manifest: &Manifest, config: &Config, report: &mut Report) {
    let cluster = config.execute_cluster.as_deref().and_then(|name| manifest.cluster(name));
    if let Some(cluster) = cluster.filter(|cluster| speaks_only_http1(&cluster.node))
        && config.rules_through_listener().any(|rule| rule.grpc_calls.is_some())
    {
        warn_or_fail(cluster, &Overlap::Yes, report);
    }
}

fn warn_or_fail(cluster: &Placed, overlap: &Overlap, report: &mut Report) {
    let message = format!("{} speaks HTTP/1.1, so the gRPC calls that go there fail", cluster.name());
    overlap.report(report, CODE, (&cluster.path, protocol_span(&cluster.node)), message, ADVICE);
}

fn follows_client(cluster: &Node) -> bool {
    http_options(cluster).is_some_and(|options| options.get("use_downstream_protocol_config").is_some())
}

fn speaks_only_http1(cluster: &Node) -> bool {
    match http_options(cluster) {
        Some(options) => options.at(&["explicit_http_config", "http_protocol_options"]).is_some(),
        None => {
            cluster.get("http2_protocol_options").is_none()
                && cluster.text_of("protocol_selection") != Some("USE_DOWNSTREAM_PROTOCOL")
        }
    }
}

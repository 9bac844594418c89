//! Checks that the clusters which get covered gRPC calls speak HTTP/2.

use envoy_model::envoy::{Cluster, FilterPosition};
use envoy_model::execution::ExecutionTarget;
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_model::paths::route_table;
use envoy_yaml::Manifest;
use idempotency::config::Config;

use crate::codes::Code;
use crate::report::Report;

const CODE: Code = Code::GrpcHttp2;
const ADVICE: &str = "set explicit_http_config: { http2_protocol_options: {} } in the cluster's \
    HttpProtocolOptions. If the cluster also leads to a service that speaks only HTTP/1.1, first give \
    the gRPC calls their own route and cluster";
/// Filters that turn a call into a request of HTTP/1.1.
const BRIDGES: [&str; 2] = ["grpc_http1_reverse_bridge", "grpc_json_reverse_transcoder"];

/// Reports the clusters that get protected gRPC calls and speak only HTTP/1.1, or that follow the
/// client's protocol under a `detached_direct` rule.
pub fn check_routes(position: FilterPosition<'_>, report: &mut Report) {
    let FilterPosition {
        manifest,
        manager,
        config,
        ..
    } = position;

    let mut behind = position.behind().into_iter();
    if behind.any(|entry| BRIDGES.iter().any(|bridge| entry.mentions(bridge))) {
        return;
    }
    let Some(table) = manager.routes(manifest) else {
        return;
    };

    let rules = RuleSet::filtered(config, |rule| rule.grpc_calls.is_some());
    // A route that also serves plain HTTP may rightly lead to HTTP/1.1. Its cluster is reported
    // only if every cluster of these rules is known to speak nothing else.
    let mut may_have_http2 = false;
    let mut http1_of_mixed_routes = Vec::new();
    route_table::walk_calls(&table.node, config, |visited| {
        let overlap = visited.overlap(&rules);
        if overlap == Overlap::No {
            return;
        }
        let Some(action) = visited.route().action() else {
            return;
        };

        let clusters = action
            .clusters()
            .flat_map(|name| match Cluster::named(manifest, name) {
                Some(cluster) => cluster.connecting_clusters(manifest),
                None => vec![None],
            });
        for cluster in clusters {
            let Some(cluster) = cluster else {
                may_have_http2 = true;
                continue;
            };

            if cluster.follows_client_protocol() {
                // A direct execution has no client's connection, and counts as HTTP/1.1.
                let (direct_overlap, _) = visited.find(&rules, |rule| rule.is_direct);
                report_http1(cluster, &direct_overlap, report);
            }

            if !cluster.speaks_only_http1() {
                may_have_http2 = true;
            } else if visited.route().condition().takes_only_grpc() {
                report_http1(cluster, &overlap, report);
            } else {
                http1_of_mixed_routes.push(cluster);
            }
        }
    });
    if may_have_http2 {
        return;
    }

    // A rule may cover the routes of plain HTTP as well.
    let overlap = Overlap::Maybe(
        "its route may be meant for other requests, but no route of the rule has HTTP/2".to_owned(),
    );
    for cluster in http1_of_mixed_routes {
        report_http1(cluster, &overlap, report);
    }
}

/// Reports an execution cluster that drops the trailers of detached gRPC calls.
pub fn check_execution(manifest: &Manifest, config: &Config, report: &mut Report) {
    let detaches_calls = config
        .rules_through_listener()
        .any(|rule| rule.grpc_calls.is_some());
    if !detaches_calls {
        return;
    }

    let clusters = ExecutionTarget::all(config)
        .into_iter()
        .filter_map(|target| Cluster::named(manifest, target.cluster));
    for cluster in clusters.filter(|cluster| !cluster.keeps_trailers()) {
        report.error(
            CODE,
            (cluster.path(), cluster.protocol_span()),
            format!(
                "{} speaks HTTP/1.1 without trailers, so the gRPC calls that go there fail",
                cluster.name()
            ),
            "set enable_trailers: true in its http_protocol_options, and in those of the execution listener",
        );
    }
}

fn report_http1(cluster: Cluster<'_>, overlap: &Overlap, report: &mut Report) {
    let message = format!(
        "{} speaks HTTP/1.1, so the gRPC calls that go there fail",
        cluster.name()
    );
    report.add_if_covered(
        overlap,
        CODE,
        (cluster.path(), cluster.protocol_span()),
        message,
        ADVICE,
    );
}

//! Envoy's words for a call that it never sent free a key only if a proxy says them, and not a handler.
//!
//! The words are "no healthy upstream". A handler may pass them on from a call of its own, after it
//! has done its work.

use serde_json::json;

use crate::execution::detached::{Kind, detached_plugin, with_direct_rule};
use testkit::envoy::config::cluster;
use testkit::grpc::{call, new_call, refusal};
use testkit::*;

// gRPC's status codes.
const FAILED_PRECONDITION: u32 = 9;
const UNAVAILABLE: u32 = 14;

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_that_passes_on_no_healthy_upstream_runs_once() {
    let origin = Origin::start().await;
    // The service says those words on every path. On `/named`, it also names its server.
    let relayed = Reply::trailers_only(UNAVAILABLE, "no healthy upstream");
    origin
        .respond("/", relayed.clone())
        .respond("/named", relayed.header("server", "Kestrel"));

    let route = |prefix: &str, cluster: &str| json!({"match": {"prefix": prefix}, "route": {"cluster": cluster}});
    // A second Envoy, without the filter, stands in front of the service. Its cluster `down` has no
    // host.
    let sidecar = Envoy::builder()
        .without_filter()
        .origin_addr(origin.addr())
        .origin_http2(true)
        .routes(vec![route("/sidecar/down", "down"), route("/", "origin")])
        .extra_cluster(json!({"name": "down", "load_assignment": {"cluster_name": "down"}}))
        .start()
        .await;

    // The request's host selects one of three rules: detached, detached and direct, or inline.
    let mut plugin = with_direct_rule(detached_plugin(json!({"grpc": "protect"})));
    let mut inline = plugin_with(
        json!({"name": "inline", "grpc": "protect", "match": {"hosts": ["inline.example.com"]}}),
    );
    plugin["rules"]
        .as_array_mut()
        .unwrap()
        .insert(0, inline["rules"][0].take());
    let routes = [route("/sidecar", "sidecar"), route("/", "origin")];
    let builder = Envoy::builder()
        .grpc()
        .plugin(plugin)
        .origin_addr(origin.addr())
        .routes(routes.to_vec());
    let envoy = with_execution(
        builder.extra_cluster(cluster("sidecar", sidecar.addr(), true)),
        &routes,
    )
    .start()
    .await;

    // `None` is the inline rule.
    for kind in [Some(Kind::Listener), Some(Kind::Direct), None] {
        // Each row has a path, what the retry gets, and how often the service runs.
        for (path, retried, runs) in [
            ("/pay", refusal(FAILED_PRECONDITION, "failed"), 1),
            ("/named", refusal(FAILED_PRECONDITION, "failed"), 1),
            ("/sidecar/pay", refusal(FAILED_PRECONDITION, "failed"), 1),
            // Only here the sidecar itself says the words. The key is free, so the retry gets them
            // again.
            ("/sidecar/down", (Some(UNAVAILABLE), None), 0),
        ] {
            let (key, request) = new_call(path);
            let request = kind.map_or_else(
                || request.clone().authority("inline.example.com"),
                |it| it.of(request.clone()),
            );

            let (first, retry) = (call(&envoy, &request).await, call(&envoy, &request).await);
            assert_eq!(
                first.trailer("grpc-message"),
                Some("no healthy upstream"),
                "{kind:?} {path}"
            );
            assert_eq!(
                (origin.executions_of(&key), retry.grpc_kind()),
                (runs, retried),
                "{kind:?} {path}"
            );
        }
    }
}

//! Envoy answers "no healthy upstream" when it has not sent a call on. If that answer comes from a
//! proxy, the filter frees the key. If the service's handler passes it on from a call of its own,
//! the handler may have done its work, so the key must stay used.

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
    let service = FakeService::start().await;
    // The handler gives that answer on every path. On `/named`, it adds a `server` header.
    let relayed = Reply::trailers_only(UNAVAILABLE, "no healthy upstream");
    service
        .respond("/", relayed.clone())
        .respond("/named", relayed.header("server", "Kestrel"));

    let route = |prefix: &str, cluster: &str| json!({"match": {"prefix": prefix}, "route": {"cluster": cluster}});
    // A second Envoy, without the filter, stands in front of the service. Its cluster `down` has no
    // host.
    let sidecar = Envoy::builder()
        .without_filter()
        .service_addr(service.addr())
        .service_http2(true)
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
        .service_addr(service.addr())
        .routes(routes.to_vec());
    let envoy = with_execution(
        builder.extra_cluster(cluster("sidecar", sidecar.addr(), true)),
        &routes,
    )
    .start()
    .await;

    for kind in [Some(Kind::Listener), Some(Kind::Direct), INLINE] {
        for case in cases() {
            check(&envoy, &service, kind, case).await;
        }
    }
}

/// Stands for the inline rule, where a `Kind` selects one of the two detached rules.
const INLINE: Option<Kind> = None;

/// A call whose first answer is "no healthy upstream".
struct Case {
    path: &'static str,
    /// The retry's gRPC status, and the kind of refusal if the filter has refused it.
    retry: (Option<u32>, Option<String>),
    runs: usize,
}

fn cases() -> [Case; 4] {
    let from_the_handler = |path| Case {
        path,
        retry: refusal(FAILED_PRECONDITION, "failed"),
        runs: 1,
    };
    [
        from_the_handler("/pay"),
        from_the_handler("/named"),
        from_the_handler("/sidecar/pay"),
        // The sidecar itself answers. The key is freed, so the retry gets the same answer.
        Case {
            path: "/sidecar/down",
            retry: (Some(UNAVAILABLE), None),
            runs: 0,
        },
    ]
}

/// Sends the case's call and its retry under the rule that `kind` selects.
async fn check(envoy: &Envoy, service: &FakeService, kind: Option<Kind>, case: Case) {
    let path = case.path;
    let (key, request) = new_call(path);
    let request = match kind {
        Some(detached) => detached.apply_to(request),
        None => request.authority("inline.example.com"),
    };

    let first = call(envoy, &request).await;
    let retry = call(envoy, &request).await;
    assert_eq!(
        first.trailer("grpc-message"),
        Some("no healthy upstream"),
        "{kind:?} {path}"
    );
    assert_eq!(
        (service.executions_of(&key), retry.grpc_kind()),
        (case.runs, case.retry),
        "{kind:?} {path}"
    );
}

//! What only direct execution has: Envoy's choice of the cluster, and what the service learns about the caller.
//!
//! With `execution: detached_direct`, the filter calls the route's cluster itself, without an
//! execution listener. There are two services here, `origin` and `other`.

use serde_json::{Value, json};

use super::detached::detached_plugin;
use testkit::envoy::config::{cluster, lua};
use testkit::*;

fn direct_plugin() -> Value {
    let mut plugin =
        detached_plugin(json!({"execution": "detached_direct", "trust_route_retries": true}));
    plugin.as_object_mut().unwrap().remove("execute_cluster");
    plugin
}

fn route(prefix: &str, action: Value) -> Value {
    json!({"match": {"prefix": prefix}, "route": action})
}

/// The service sees an outside caller's address, and doesn't take the request for an internal
/// one.
async fn assert_caller_is_not_internal(envoy: &Envoy, origin: &Origin) {
    let (key, request) = new_payment("/caller");
    ask(
        envoy,
        Protocol::Http1,
        &request.header("x-forwarded-for", "192.0.2.1"),
    )
    .await;
    let seen = origin
        .requests()
        .into_iter()
        .find(|seen| seen.key() == Some(key.as_bytes()))
        .unwrap();
    let value = |name: &str| {
        let line = seen
            .headers
            .iter()
            .find(|(found, _)| found == name.as_bytes());
        line.map(|(_, value)| String::from_utf8_lossy(value).into_owned())
    };
    assert_eq!(value("x-envoy-internal"), None);
    let forwarded = value("x-forwarded-for").unwrap();
    let hops: Vec<_> = forwarded.split(',').collect();
    // Envoy adds its own address to what a native module sends.
    assert_eq!(
        (hops[0], hops.len()),
        ("192.0.2.1", 1 + usize::from(native::is_asked_for(0)))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_direct_execution_goes_once_to_the_cluster_that_envoy_chose_and_misleads_nobody() {
    let (origin, other, refused) = (Origin::start().await, Origin::start().await, Port::new());
    origin.respond("/busy", Reply::status(503).chunk("busy"));
    origin.respond("/broken", Reply::status(500).chunk("no healthy upstream"));
    let weights = json!([{"name": "origin", "weight": 0}, {"name": "other", "weight": 1}]);
    let routes = vec![
        json!({"match": {"prefix": "/tier", "headers": [{"name": "x-tier"}]}, "route": {"cluster": "other"}}),
        json!({"match": {"prefix": "/tea"}, "direct_response": {"status": 418}}),
        json!({"match": {"prefix": "/moved"}, "redirect": {"path_redirect": "/pay", "response_code": "PERMANENT_REDIRECT"}}),
        route(
            "/weighted",
            json!({"weighted_clusters": {"clusters": weights}}),
        ),
        route("/refused", json!({"cluster": "refused"})),
        route("/original", json!({"cluster": "original"})),
        json!({"match": {"safe_regex": {"regex": "/[^n].*"}}, "route": {"cluster": "origin"}}),
    ];
    // Lua removes `x-tier`, and this filter then makes Envoy choose the route anew.
    let mutation = json!({"name": "route", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation"}});
    let builder = Envoy::builder()
        .workers(1)
        .plugin(direct_plugin())
        .origin_addr(origin.addr())
        .routes(routes)
        // Envoy leaves the `x-envoy-*` headers of an internal client as they are.
        .hcm_patch(json!({"internal_address_config": {"cidr_ranges": [{"address_prefix": "10.0.0.0", "prefix_len": 8}]}}))
        .filters_before(vec![lua("function envoy_on_request(it) it:headers():remove('x-tier') end"), mutation])
        .extra_cluster(cluster("other", other.addr(), false))
        .extra_cluster(cluster("refused", refused.addr(), false))
        .extra_cluster(json!({"name": "original", "type": "ORIGINAL_DST", "lb_policy": "CLUSTER_PROVIDED",
            "original_dst_lb_config": {"use_http_header": true}}));
    let envoy = with_direct_execution(builder).start().await;

    // The statuses of the first answer and of a retry, and how often `origin` and `other` ran.
    for (path, expected) in [
        ("/pay", ([200, 200], [1, 0])),
        ("/weighted", ([200, 200], [0, 1])),
        // The header that chose `other` was removed before the filter.
        ("/tier", ([200, 200], [1, 0])),
        // A 503 releases the key. A 500 doesn't, although its body looks like Envoy's.
        ("/busy", ([503, 503], [2, 0])),
        ("/broken", ([500, 424], [1, 0])),
        // The cluster can't be reached, or only through the client's header.
        ("/refused", ([503, 503], [0, 0])),
        ("/original", ([503, 503], [0, 0])),
        // These have no cluster.
        ("/tea", ([418, 418], [0, 0])),
        ("/moved", ([308, 308], [0, 0])),
        ("/nowhere", ([404, 404], [0, 0])),
    ] {
        let (key, request) = new_payment(path);
        // The client claims to be internal, and asks for retries and for a host of its choice. None
        // of that may be obeyed.
        let request = request
            .header("x-forwarded-for", "10.0.0.1")
            .header("x-tier", "admin")
            .header("x-envoy-retry-on", "5xx")
            .header("x-envoy-max-retries", "3")
            .header("x-envoy-original-dst-host", other.addr().to_string());
        let first = ask(&envoy, Protocol::Http1, &request).await;
        let retry = ask_until_decided(&envoy, Protocol::Http1, &request).await.0;
        let runs = [origin.executions_of(&key), other.executions_of(&key)];
        assert_eq!(
            ([first.status, retry.status], runs),
            expected,
            "{path}: {first:?} {retry:?}"
        );
    }
    // `/refused` and `/original`, each with its retry.
    assert_eq!(envoy.metric("execution_unavailable").await, 4);
    envoy
        .wait_log("the cluster of a route can't be reached", PATIENCE)
        .await;

    assert_caller_is_not_internal(&envoy, &origin).await;
    envoy.settled().await;
}

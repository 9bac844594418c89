//! What only direct execution has: Envoy's choice of the cluster, and what the service learns about
//! the caller.
//!
//! With `execution: detached_direct`, the filter calls the route's cluster itself, without an
//! execution listener.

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
async fn assert_caller_is_not_internal(envoy: &Envoy, service: &FakeService) {
    let (key, request) = new_payment("/caller");
    ask(
        envoy,
        Protocol::Http1,
        &request.header("x-forwarded-for", "192.0.2.1"),
    )
    .await;
    let seen = service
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
    let expected_hops = if native::is_asked_for(0) { 2 } else { 1 };
    assert_eq!((hops[0], hops.len()), ("192.0.2.1", expected_hops));
}

/// Starts Envoy with a route for each of `CASES`. Nothing listens on the port `refused`.
async fn start_envoy(service: &FakeService, other: &FakeService, refused: &Port) -> Envoy {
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
        // All other paths lead to `service`, except those that start with `/n`, which have no
        // route.
        json!({"match": {"safe_regex": {"regex": "/[^n].*"}}, "route": {"cluster": "origin"}}),
    ];
    // Lua removes `x-tier`, and this filter then makes Envoy choose the route anew.
    let mutation = json!({"name": "route", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation"}});

    let builder = Envoy::builder()
        .workers(1)
        .plugin(direct_plugin())
        .service_addr(service.addr())
        .routes(routes)
        // Envoy leaves the `x-envoy-*` headers of an internal client as they are.
        .hcm_patch(json!({"internal_address_config": {"cidr_ranges": [{"address_prefix": "10.0.0.0", "prefix_len": 8}]}}))
        .filters_before(vec![lua("function envoy_on_request(it) it:headers():remove('x-tier') end"), mutation])
        .extra_cluster(cluster("other", other.addr(), false))
        .extra_cluster(cluster("refused", refused.addr(), false))
        .extra_cluster(json!({"name": "original", "type": "ORIGINAL_DST", "lb_policy": "CLUSTER_PROVIDED",
            "original_dst_lb_config": {"use_http_header": true}}));
    with_direct_execution(builder).start().await
}

struct Case {
    path: &'static str,
    first_status: u16,
    retry_status: u16,
    service_runs: usize,
    other_runs: usize,
}

#[rustfmt::skip]
const CASES: [Case; 10] = [
    Case { path: "/pay", first_status: 200, retry_status: 200, service_runs: 1, other_runs: 0 },
    Case { path: "/weighted", first_status: 200, retry_status: 200, service_runs: 0, other_runs: 1 },
    // `x-tier` would choose `other`, but Lua removes it before the filter runs.
    Case { path: "/tier", first_status: 200, retry_status: 200, service_runs: 1, other_runs: 0 },
    // A 503 releases the key. A 500 doesn't, although its body looks like an error of Envoy.
    Case { path: "/busy", first_status: 503, retry_status: 503, service_runs: 2, other_runs: 0 },
    Case { path: "/broken", first_status: 500, retry_status: 424, service_runs: 1, other_runs: 0 },
    // Nothing listens at this cluster's address.
    Case { path: "/refused", first_status: 503, retry_status: 503, service_runs: 0, other_runs: 0 },
    // This cluster's only address is in the client's `x-envoy-original-dst-host`.
    Case { path: "/original", first_status: 503, retry_status: 503, service_runs: 0, other_runs: 0 },
    // Envoy answers these itself: a direct response, a redirect, and no route.
    Case { path: "/tea", first_status: 418, retry_status: 418, service_runs: 0, other_runs: 0 },
    Case { path: "/moved", first_status: 308, retry_status: 308, service_runs: 0, other_runs: 0 },
    Case { path: "/nowhere", first_status: 404, retry_status: 404, service_runs: 0, other_runs: 0 },
];

/// Sends a payment and its retry. The client claims to be internal, and asks Envoy for retries and
/// for a host of its choice. None of that may be obeyed.
async fn assert_case(envoy: &Envoy, service: &FakeService, other: &FakeService, case: Case) {
    let (key, request) = new_payment(case.path);
    let request = request
        .header("x-forwarded-for", "10.0.0.1")
        .header("x-tier", "admin")
        .header("x-envoy-retry-on", "5xx")
        .header("x-envoy-max-retries", "3")
        .header("x-envoy-original-dst-host", other.addr().to_string());

    let first = ask(envoy, Protocol::Http1, &request).await;
    let (retry, _) = ask_until_decided(envoy, Protocol::Http1, &request).await;

    let runs = [service.executions_of(&key), other.executions_of(&key)];
    assert_eq!(
        ([first.status, retry.status], runs),
        (
            [case.first_status, case.retry_status],
            [case.service_runs, case.other_runs]
        ),
        "{}: {first:?} {retry:?}",
        case.path
    );
}

/// The metric counts four requests: those to `/refused` and `/original`, and their retries.
async fn assert_unreachable_clusters_are_reported(envoy: &Envoy) {
    assert_eq!(envoy.metric("execution_unavailable").await, 4);
    envoy
        .wait_log("the cluster of a route can't be reached", PATIENCE)
        .await;
}

/// Neither the client's headers nor the service's body mislead the filter, and the filter doesn't
/// mislead the service about the caller. The checks share one Envoy.
#[tokio::test(flavor = "multi_thread")]
async fn a_direct_execution_goes_once_to_the_cluster_that_envoy_chose_and_misleads_nobody() {
    let (service, other, refused) = (
        FakeService::start().await,
        FakeService::start().await,
        Port::new(),
    );
    service.respond("/busy", Reply::status(503).chunk("busy"));
    service.respond("/broken", Reply::status(500).chunk("no healthy upstream"));
    let envoy = start_envoy(&service, &other, &refused).await;

    for case in CASES {
        assert_case(&envoy, &service, &other, case).await;
    }
    assert_unreachable_clusters_are_reported(&envoy).await;
    assert_caller_is_not_internal(&envoy, &service).await;
    envoy.settled().await;
}

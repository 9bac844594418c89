//! The limits that the filter shares with the rest of a user's Envoy.
//!
//! Those are the overload manager, the limit of connections, and a cluster's circuit breakers. A
//! detached payment passes a second listener, and must not be harmed by them there. In the output
//! of `--into`, listener 1 is the execution listener.

use serde_json::{Value, json};
use testkit::merge::{deep_merge, parse_yaml};
use testkit::scratch::Scratch;
use testkit::{
    Envoy, FakeService, HeldRequest, Protocol, Request, assert_replayed, assert_runs_once,
    eventually,
};

use super::protected::{Protected, retry, send, wait_until_idle};

const PLAIN_SHOP: &str = include_str!("shops/retrying.yaml");
const RULE: &str = "rules:
- name: payments
  match: { path: { prefix: /payments } }
  scope: shared
  execution: detached
  execute_timeout: 2m
";
const ROUTES: &str = "filter_chains/0/filters/0/typed_config/route_config/virtual_hosts/0/routes";

/// The values of `is_native`.
const NATIVE: bool = true;
const WASM: bool = false;

/// An overload manager that refuses connections and requests, and shortens timeouts, once the
/// number in the file `$PRESSURE` reaches 0.9.
const OVERLOAD: &str = "overload_manager:
  refresh_interval: 0.01s
  resource_monitors:
  - name: injected
    typed_config:
      '@type': type.googleapis.com/envoy.extensions.resource_monitors.injected_resource.v3.InjectedResourceConfig
      filename: $PRESSURE
  actions:
  - name: envoy.overload_actions.stop_accepting_requests
    triggers: &high [{ name: injected, threshold: { value: 0.9 } }]
  - { name: envoy.overload_actions.stop_accepting_connections, triggers: *high }
  - { name: envoy.overload_actions.reject_incoming_connections, triggers: *high }
  - name: envoy.overload_actions.reduce_timeouts
    triggers: *high
    typed_config:
      '@type': type.googleapis.com/envoy.config.overload.v3.ScaleTimersOverloadActionConfig
      timer_scale_factors: [{ timer: HTTP_DOWNSTREAM_STREAM_IDLE, min_timeout: 0.001s }]
  loadshed_points:
  - { name: envoy.load_shed_points.tcp_listener_accept, triggers: *high }
  - { name: envoy.load_shed_points.hcm_ondata_creating_codec, triggers: *high }
  - { name: envoy.load_shed_points.http1_server_abort_dispatch, triggers: *high }
  - { name: envoy.load_shed_points.http_connection_manager_decode_headers, triggers: *high }
  - { name: envoy.load_shed_points.http_downstream_filter_check, triggers: *high }
";
const FEW_CONNECTIONS: &str = "admin: { ignore_global_conn_limit: true }
layered_runtime:
  layers: [{ name: own, static_layer: { overload: { global_downstream_max_connections: 8 } } }]
";

#[tokio::test(flavor = "multi_thread")]
async fn the_overload_manager_blocks_no_key_of_an_admitted_payment() {
    assert_overload_blocks_no_key(WASM).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_overload_manager_blocks_no_key_with_the_native_module() {
    assert_overload_blocks_no_key(NATIVE).await;
}

/// Here a payment is abandoned when its client has left, and the service still runs it.
#[tokio::test(flavor = "multi_thread")]
async fn abandoned_payments_take_no_connection_from_other_callers() {
    let service = FakeService::start().await;
    let mut protected = Protected::new(RULE, &format!("{FEW_CONNECTIONS}{PLAIN_SHOP}"), &[]);

    // The cluster's circuit breaker allows 10 requests, so that the test need not reach Envoy's
    // default of 1,024.
    let runtime = &mut protected.bootstrap["layered_runtime"]["layers"][0]["static_layer"];
    runtime["circuit_breakers.shop.default.max_requests"] = json!(10);
    let envoy = protected.start(&service).await;

    // Ten running payments are more than the eight connections, and as many as the breaker allows.
    let mut abandoned = Vec::new();
    for _ in 0..10 {
        let running = HeldRequest::start(&envoy, &service, Protocol::Http1, "/payments").await;
        let barrier = running.barrier.clone();
        let (key, request) = running.leave();
        abandoned.push((barrier, key, request));
        wait_until_idle(&envoy, "ingress").await;
    }

    assert_eq!(send(&envoy, &Request::get("/")).await.status, 200);
    for (barrier, key, request) in abandoned {
        barrier.open();
        assert!(retry(&envoy, &request).await.is_replay());
        assert_eq!(service.executions_of(&key), 1);
    }

    // The payments have run at the high priority, which has a breaker of its own.
    let clusters = envoy.admin_get("/clusters").await;
    assert!(clusters.contains("shop::default_priority::max_connections::1024"));
    assert!(clusters.contains("shop::high_priority::max_connections::100000"));
}

#[test]
fn only_a_cluster_without_limits_or_priorities_of_the_user_gets_a_breaker() {
    // All but `plain` have something of the user's: a breaker, one in the runtime, or a route with
    // a priority.
    let names = ["plain", "limited", "by-runtime", "urgent"];
    let mut shop = shop_with(
        "layered_runtime:
           layers:
           - name: own
             static_layer: { circuit_breakers: { by-runtime.default.max_requests: 9 } }",
    );
    let mut clusters = json!(names.map(|name| json!({"name": name, "connect_timeout": "1s"})));
    clusters[1]["circuit_breakers"] = json!({"thresholds": [{"max_connections": 50}]});
    shop["static_resources"]["clusters"] = clusters.clone();
    let weighted = names.map(|name| json!({"name": name, "weight": 1}));
    *routes(&mut shop, 0) = json!([
        {"match": {"prefix": "/search"}, "route": {"cluster": "urgent", "priority": "HIGH"}},
        {"match": {"prefix": "/"}, "route": {"weighted_clusters": {"clusters": weighted}}},
    ]);

    let mut protected = Protected::new(RULE, &format!("{shop:#}"), &[]);

    protected.assert_says("plain gets a circuit breaker");
    protected.assert_says("max_connections of limited is 50");
    protected.assert_says("urgent has Envoy's default circuit breakers");

    // Behind their pause routes, the execution listener has one route for each of the weighted
    // clusters, in their order.
    for (index, name) in names.into_iter().enumerate() {
        let cluster = &protected.bootstrap["static_resources"]["clusters"][index];
        let is_changed = cluster["circuit_breakers"] != clusters[index]["circuit_breakers"];
        let copy = &routes(&mut protected.bootstrap, 1)[names.len() + index];
        let is_high = copy["route"]["priority"] == "HIGH";

        assert_eq!(is_changed, name == "plain", "{name}");
        assert_eq!(is_high, name == "plain", "{name}");
    }
}

async fn assert_overload_blocks_no_key(is_native: bool) {
    let service = FakeService::start().await;
    let scratch = Scratch::new();
    let pressure = scratch.put("pressure", "0");
    let mut shop = shop_with(&OVERLOAD.replace("$PRESSURE", &pressure));

    // The user's listener ignores the overload manager, so only the execution listener could refuse
    // a payment. The same holds for a payment that was admitted just before the pressure rose.
    let ingress = &mut shop["static_resources"]["listeners"][0];
    ingress["bypass_overload_manager"] = json!(true);
    ingress["filter_chains"][0]["filters"][0]["typed_config"]["stream_idle_timeout"] = json!("0s");

    let protected = if is_native {
        Protected::native(&scratch, RULE, &shop.to_string())
    } else {
        Protected::new(RULE, &shop.to_string(), &[])
    };
    protected.assert_no_fallback();
    let envoy = protected.start(&service).await;
    let running = HeldRequest::start(&envoy, &service, Protocol::Http1, "/payments").await;

    // Raise the pressure. With a rename, Envoy never reads half a file.
    std::fs::rename(scratch.put("next", "1"), pressure).unwrap();
    wait_until_shedding(&envoy).await;

    // New payments work, and so does the one that was running.
    for _ in 0..5 {
        assert_runs_once(&envoy, &service, "/payments").await;
    }
    let (_, request, first) = running.finish().await;
    assert_replayed(&envoy, &service, Protocol::Http1, &request, &first).await;
}

async fn wait_until_shedding(envoy: &Envoy) {
    let gauge = "overload.envoy.overload_actions.stop_accepting_requests.active";

    eventually("Envoy sheds load", async || envoy.stat(gauge).await == 1).await;
}

fn shop_with(settings: &str) -> Value {
    let mut shop = parse_yaml(PLAIN_SHOP);
    deep_merge(&mut shop, &parse_yaml(settings));
    shop
}

fn routes(bootstrap: &mut Value, listener: usize) -> &mut Value {
    let path = format!("/static_resources/listeners/{listener}/{ROUTES}");

    bootstrap.pointer_mut(&path).unwrap()
}

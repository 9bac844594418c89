//! A route that ends detached execution raises an alert.

use serde_json::json;
use testkit::alerts::Timeline;
use testkit::*;

use super::AlertCase;

pub const ALERT: AlertCase = AlertCase {
    name: "IdempotencyRunsInline",
    exit_code: 0,
    output: "idempotency_detached_inline{} 11",
};

/// Only the route named `usual` is detached, like a Service without routes behind a waypoint.
async fn start_envoy() -> (Envoy, FakeService) {
    let mut plugin = plugin_with(json!({"execution": "detached", "execute_timeout": "60s"}));
    plugin["execute_cluster"] = json!("idempotency-execute");
    plugin["execute_if"] = json!([{"property": ["xds", "route_name"], "equals": "usual"}]);

    let route = |name: &str| json!({"name": name, "match": {"prefix": format!("/{name}")}, "route": {"cluster": "origin"}});
    let routes = vec![route("usual"), route("canary")];
    let builder = Envoy::builder().workers(1).plugin(plugin);

    with_execution(builder.routes(routes.clone()), &routes)
        .with_service()
        .await
}

async fn pay(envoy: &Envoy, service: &FakeService, path: &str, count: usize) {
    for _ in 0..count {
        assert_runs_once(envoy, service, path).await;
    }
    envoy.settled().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn it_fires_while_over_a_tenth_of_the_payments_runs_inline() {
    let (envoy, service) = start_envoy().await;
    let mut timeline = Timeline::starting_with(&envoy.scrape().await);

    pay(&envoy, &service, "/usual", 19).await;
    pay(&envoy, &service, "/canary", 1).await;
    envoy.wait_metric("detached_inline", 1, PATIENCE).await;
    timeline.advance(40, &envoy.scrape().await);
    timeline.assert_fired(40, &[]);

    pay(&envoy, &service, "/canary", 10).await;
    envoy.wait_metric("detached_inline", 11, PATIENCE).await;
    timeline.advance(20, &envoy.scrape().await);
    timeline.assert_fired(1, &[ALERT.name]);
    ALERT.check_runbook(&envoy, &Redis::start().await);

    pay(&envoy, &service, "/usual", 10).await;
    envoy.wait_metric("detached", 29, PATIENCE).await;
    timeline.advance(7, &envoy.scrape().await);
    timeline.assert_fired(1, &[]);
}

//! A route falls back to inline execution if detaching it might change its behaviour. The route is
//! still protected, and `--vouch-for` overrules the fallback.
//!
//! In `mixed.yaml`, all routes retry twice on 5xx. Those below `/payments/inline` use `%PROTOCOL%`,
//! which needs the client's connection, and `…/hurried` times out after 1 s.

use serde_json::Value;
use testkit::manifests::edit;
use testkit::scratch::Scratch;
use testkit::{Envoy, FakeService, Reply, Request, assert_runs_once, new_payment, unique_key};

use super::protected::{
    DETACHED_RULE, Protected, RUNS_INLINE, detached_requests, retry, send, send_and_leave, shop,
};

/// Asserts that a payment's result is replayed after its client has left.
async fn assert_outlives_client(envoy: &Envoy, service: &FakeService, path: &str) {
    let (key, payment) = new_payment(path);
    send_and_leave(envoy, service, &payment).await;

    let replay = retry(envoy, &payment).await;
    assert!(replay.is_replay() && replay.status == 201, "{replay:?}");
    assert_eq!(service.executions_of(&key), 1);
}

/// Asserts that a payment runs inline: if its client leaves, the outcome is unknown, and the retry
/// gets 424.
async fn assert_ends_with_client(envoy: &Envoy, service: &FakeService, path: &str) {
    let (key, payment) = new_payment(path);
    send_and_leave(envoy, service, &payment).await;

    assert_eq!(retry(envoy, &payment).await.status, 424);
    assert_eq!(service.executions_of(&key), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_inline_route_keeps_its_timeout_and_the_retry_guard() {
    let service = FakeService::start().await;
    service.respond("/payments/inline/failing", Reply::status(500));
    service.respond("/payments/inline/reset", Reply::hang_up());
    service.hold("/payments/inline/hurried");

    let protected = Protected::new(DETACHED_RULE, &shop("mixed.yaml"), &[]);
    let envoy = protected.start(&service).await;

    // The 504 comes from the route's timeout of 1 s. If the rule's `execute_timeout` of 2 minutes
    // applied instead, the test's client would give up first.
    for (path, status) in [
        ("/payments/inline/failing", 500),
        ("/payments/inline/reset", 502),
        ("/payments/inline/hurried", 504),
    ] {
        let (key, payment) = new_payment(path);

        assert_eq!(send(&envoy, &payment).await.status, status, "{path}");
        assert_eq!(retry(&envoy, &payment).await.status, 424, "{path}");
        assert_eq!(service.executions_of(&key), 1, "{path}");
    }
    assert_eq!(detached_requests(&envoy).await, 0);

    // No rule covers a GET, so it keeps its two retries.
    let key = unique_key();
    send(&envoy, &Request::get("/payments/inline/failing").key(&key)).await;
    assert_eq!(service.executions_of(&key), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sibling_of_an_inline_route_stays_detached() {
    let protected = Protected::new(DETACHED_RULE, &shop("mixed.yaml"), &[]);
    protected.assert_says("this route runs inline because of `%PROTOCOL%`");
    protected.assert_says("as do the routes at line 23.");

    // The inline routes share one warning.
    assert_eq!(protected.messages.matches(RUNS_INLINE).count(), 1);

    let service = FakeService::start().await;
    let envoy = protected.start(&service).await;

    assert_ends_with_client(&envoy, &service, "/payments/inline").await;
    assert_outlives_client(&envoy, &service, "/payments/cards").await;
    assert_eq!(
        detached_requests(&envoy).await,
        1,
        "only /payments/cards is detached"
    );
}

/// Protects a shop that loads its routes at run time (RDS). The file with `routes` is written only
/// after `--into` has run, so `--into` can't check them.
fn protect_discovering(scratch: &Scratch, routes: &str, flags: &[&str]) -> Protected {
    let routes_file = scratch.path().join("routes.yaml");
    let source = shop("discovering.yaml");
    let source = edit(&source, "ROUTES_FILE", routes_file.to_str().unwrap());

    let protected = Protected::new(DETACHED_RULE, &source, flags);
    scratch.put("routes.yaml", routes);
    protected
}

/// Pays with a client's own `x-user`, and returns the one that the service gets. The route from RDS
/// overwrites it with `alice`, from the metadata of an earlier filter.
async fn user_of_payment(envoy: &Envoy, service: &FakeService) -> String {
    let (key, payment) = new_payment("/payments");
    let payment = payment.header("x-user", "mallory");

    let first = send(envoy, &payment).await;
    assert!(send(envoy, &payment).await.replays(&first), "{first:?}");

    let runs = service.runs_of(&key);
    assert_eq!(runs.len(), 1);
    String::from_utf8(runs[0].header_lines("x-user").concat()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_from_rds_runs_inline() {
    let scratch = Scratch::new();
    let protected = protect_discovering(&scratch, &shop("discovered-routes.yaml"), &[]);
    protected.assert_says("every route of this listener runs inline");
    protected.assert_says("--vouch-for 'shop'");

    let service = FakeService::start().await;
    let envoy = protected.start(&service).await;

    assert_eq!(user_of_payment(&envoy, &service).await, "alice");
    assert_ends_with_client(&envoy, &service, "/payments/left").await;
    assert_eq!(detached_requests(&envoy).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_from_rds_is_detached_if_the_user_vouches_for_it() {
    let scratch = Scratch::new();
    let routes = shop("discovered-routes.yaml");

    // A fixed value needs nothing from an earlier filter, so the user is right to vouch.
    let routes = edit(&routes, "%DYNAMIC_METADATA(login:user)%", "guest");
    let protected = protect_discovering(&scratch, &routes, &["--vouch-for", "shop"]);
    protected.assert_no_fallback();

    let service = FakeService::start().await;
    let envoy = protected.start(&service).await;

    assert_eq!(user_of_payment(&envoy, &service).await, "guest");
    assert_outlives_client(&envoy, &service, "/payments/left").await;
    assert_eq!(
        detached_requests(&envoy).await,
        2,
        "both payments are detached"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_native_module_stays_detached_and_envoys_own_answers_stay() {
    let scratch = Scratch::new();
    let protected = Protected::native(&scratch, DETACHED_RULE, &shop("answering.yaml"));
    protected.assert_no_fallback();

    let service = FakeService::start().await;
    let envoy = protected.start(&service).await;

    assert_outlives_client(&envoy, &service, "/payments/cards").await;

    // `answering.yaml` answers the first path itself, and has no route for the second.
    for (path, status, body) in [
        ("/payments/retired", 410, "retired"),
        ("/payments/unrouted", 404, ""),
    ] {
        let (key, payment) = new_payment(path);

        for attempt in ["first", "retry"] {
            let response = send(&envoy, &payment).await;
            assert_eq!(response.status, status, "{attempt} {path}: {response:?}");
            assert_eq!(response.text(), body, "{attempt} {path}");
        }
        assert_eq!(service.executions_of(&key), 0, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_native_module_runs_a_whole_rule_inline_for_an_unknown_setting() {
    let source = edit(
        &shop("answering.yaml"),
        "route: { cluster: shop }",
        "route: { cluster: shop, cluster_not_found_response_code: NOT_FOUND }",
    );
    let scratch = Scratch::new();
    let protected = Protected::native(&scratch, DETACHED_RULE, &source);
    protected.assert_says("rule payments runs inline because of `cluster_not_found_response_code`");

    let plugin = native_plugin(&protected.bootstrap).expect("the native filter");
    assert_eq!(plugin["rules"][0]["execution"], "inline");
    assert_eq!(plugin["rules"][0]["on_abandoned"], "retain");

    let service = FakeService::start().await;
    let envoy = protected.start(&service).await;

    assert_runs_once(&envoy, &service, "/payments/cards").await;
    assert_ends_with_client(&envoy, &service, "/payments/cards/left").await;
}

/// Finds the plugin configuration of the native filter in a part of a bootstrap.
fn native_plugin(part: &Value) -> Option<Value> {
    if let Some(text) = part["filter_config"]["value"].as_str() {
        return serde_json::from_str(text).ok();
    }

    match part {
        Value::Array(items) => items.iter().find_map(native_plugin),
        Value::Object(fields) => fields.values().find_map(native_plugin),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => None,
    }
}

//! The retry guard on a real Envoy: after `--into`, no retry of the router runs a payment twice.
//!
//! In `PLAIN_SHOP`, a failing request that nothing protects runs three times. The guard answers 502
//! when it stops the retry of a reset.

use serde_json::{Value, json};
use testkit::manifests::edit;
use testkit::merge::parse_yaml;
use testkit::retrying_shop::{Guards, RetryingShop};
use testkit::scratch::Scratch;
use testkit::shipped::manager;
use testkit::{
    Envoy, FakeService, Port, Protocol, Reply, Request, ask, move_cluster, new_payment, unique_key,
};

use super::insert;
use super::protected::Protected;

/// A shop without authentication, whose routes retry twice on 5xx.
const PLAIN_SHOP: &str = include_str!("shops/retrying.yaml");
const INLINE_RULE: &str =
    "rules: [{ name: all, match: { path: { prefix: /payments } }, scope: shared }]";

/// The values of `is_native`.
const NATIVE: bool = true;
const WASM: bool = false;

/// Runs `--into` on a `RetryingShop`, checks which listeners got the guard, and runs all the shop's
/// assertions on a real Envoy.
async fn assert_shop_is_protected(guards: Guards, is_native: bool) {
    let shop = RetryingShop::start(guards).await;
    let scratch = Scratch::new();
    let protected = if is_native {
        Protected::native(&scratch, &shop.rules(), &shop.bootstrap())
    } else {
        Protected::new(&shop.rules(), &shop.bootstrap(), &[])
    };
    protected.assert_no_fallback();
    shop.assert_guards(&protected.bootstrap);

    // With one worker, a host that Envoy ejects as unhealthy is avoided from the next attempt on.
    let envoy = Envoy::shipped(protected.bootstrap)
        .native(false)
        .workers(1)
        .start()
        .await;
    shop.assert_all(&envoy).await;
}

/// Runs `--into`, and starts Envoy on the result, in front of this service.
async fn start(rules: &str, bootstrap: &str, flags: &[&str], service: &FakeService) -> Envoy {
    let mut protected: Value = parse_yaml(&insert(rules, bootstrap, flags).expect(0, "").out);
    move_cluster(&mut protected, "shop", service.addr());

    Envoy::shipped(protected).native(false).start().await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_retry_runs_a_payment_twice_and_harmless_ones_stay() {
    assert_shop_is_protected(Guards::Both, WASM).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_retry_runs_a_payment_twice_without_the_guard() {
    assert_shop_is_protected(Guards::MainListener, WASM).await;
    assert_shop_is_protected(Guards::Neither, WASM).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_retry_runs_a_payment_twice_under_rules_that_trust_the_routes() {
    assert_shop_is_protected(Guards::BothWithTrust, WASM).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_retry_runs_a_payment_twice_with_the_native_module() {
    assert_shop_is_protected(Guards::Both, NATIVE).await;
    assert_shop_is_protected(Guards::Neither, NATIVE).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_runs_without_its_store_is_not_retried() {
    let service = FakeService::start().await;
    let closed_redis = Port::new();
    let rules = format!("on_store_error: allow\n{INLINE_RULE}");
    let envoy = start(
        &rules,
        PLAIN_SHOP,
        &["--redis", &closed_redis.addr().to_string()],
        &service,
    )
    .await;

    service.respond("/payments", Reply::status(500));
    let (key, request) = new_payment("/payments");
    let response = ask(&envoy, Protocol::Http1, &request).await;

    assert_eq!(response.header("idempotency-protection"), Some("none"));
    assert_eq!((response.status, service.executions_of(&key)), (500, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shadow_rule_changes_no_route_and_stops_no_retry() {
    let service = FakeService::start().await;
    let rules = edit(INLINE_RULE, "scope:", "mode: shadow, scope:");

    // With a time limit for each try, an enforced rule would have its route split in two.
    let shop = edit(
        PLAIN_SHOP,
        "retry_on: 5xx",
        "per_try_timeout: 10s, retry_on: 5xx",
    );

    let inserted =
        insert(&rules, &shop, &[]).expect(0, "generate the file again when you change the mode");
    assert!(!inserted.err.contains("split"), "{}", inserted.err);

    let envoy = start(&rules, &shop, &[], &service).await;
    service.respond("/payments", Reply::status(500));
    let (key, request) = new_payment("/payments");
    let response = ask(&envoy, Protocol::Http1, &request).await;

    assert_eq!((response.status, service.executions_of(&key)), (500, 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_target_of_an_internal_redirect_is_not_retried() {
    let service = FakeService::start().await;
    let mut shop = parse_yaml(PLAIN_SHOP);
    let manager = manager(&mut shop, 0);
    for route in manager["route_config"]["virtual_hosts"][0]["routes"]
        .as_array_mut()
        .unwrap()
    {
        route["route"]["internal_redirect_policy"] = json!({"redirect_response_codes": [307]});
    }
    let envoy = start(INLINE_RULE, &shop.to_string(), &[], &service).await;

    service.respond(
        "/payments/old",
        Reply::status(307).header("location", "http://shop.test/payments/new"),
    );
    service.respond("/payments/new", Reply::status(500));
    let request = Request::post("/payments/old")
        .key(unique_key())
        .body("amount=1");
    let response = ask(&envoy, Protocol::Http1, &request).await;

    assert_eq!(
        (
            response.status,
            service.executions(|seen| seen.path == "/payments/new")
        ),
        (500, 1)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_gains_nothing_by_the_headers_of_the_guard() {
    let service = FakeService::start().await;
    let envoy = start(INLINE_RULE, PLAIN_SHOP, &[], &service).await;

    service.respond("/payments", Reply::hang_up());
    let (key, request) = new_payment("/payments");

    // This header tells the guard how many bytes were sent. The client claims that none were.
    let request = request
        .header("x-idempotency-sent", "0")
        .header("x-idempotency-sent", "0");
    let first = ask(&envoy, Protocol::Http1, &request).await;
    let retry = ask(&envoy, Protocol::Http1, &request).await;

    assert_eq!(
        (first.status, retry.status, service.executions_of(&key)),
        (502, 424, 1)
    );
}

/// The guard lets the router retry a refused HTTP/2 stream, which has not run. A filter that asks
/// for retries of any reset must not get those through too.
#[tokio::test(flavor = "multi_thread")]
async fn a_later_filter_cannot_use_the_exception_for_refused_streams() {
    let service = FakeService::start().await;
    let mut shop = parse_yaml(&PLAIN_SHOP.replace("retry_on: 5xx", "retry_on: refused-stream"));
    shop["static_resources"]["clusters"][0]["http2_protocol_options"] = json!({});
    move_cluster(&mut shop, "shop", service.addr());
    let inserted = insert(INLINE_RULE, &shop.to_string(), &[])
        .expect(0, "the router can still retry an HTTP/2 stream");

    let script = "function envoy_on_request(handle) handle:headers():replace('x-envoy-retry-on', 'reset') end";
    let asking = json!({"name": "asking", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua",
        "default_source_code": {"inline_string": script},
    }});

    // The script is added after `--into`, as the second HTTP filter.
    let mut protected = parse_yaml(&inserted.out);
    let manager = manager(&mut protected, 0);
    manager["http_filters"]
        .as_array_mut()
        .unwrap()
        .insert(1, asking);
    let envoy = Envoy::shipped(protected).native(false).start().await;

    service.respond("/payments", Reply::hang_up());
    let (key, request) = new_payment("/payments");
    let response = ask(&envoy, Protocol::Http1, &request).await;

    assert_eq!((response.status, service.executions_of(&key)), (502, 1));
}

//! A request's key reaches a second, inner filter, whose refusal comes back to the outer filter.
//!
//! In one set-up, a checkout service between the two Envoys debits a wallet before it sends its own
//! request. In the other, the two Envoys are a gateway and a sidecar, and nothing has run.

use std::net::SocketAddr;

use serde_json::{Value, json};

use testkit::*;

const EXECUTIONS: [&str; 2] = ["inline", "detached"];

/// Starts a filter in front of `service`.
async fn outer_envoy(execution: &str, service: SocketAddr, routes: Vec<Value>) -> Envoy {
    let mut plugin = plugin_with(json!({"execution": execution}));
    if execution == "detached" {
        plugin["execute_cluster"] = json!("idempotency-execute");
        plugin["rules"][0]["execute_timeout"] = json!("30s");
    }

    let builder = Envoy::builder()
        .plugin(plugin)
        .service_addr(service)
        .routes(routes.clone());
    with_execution(builder, &routes).start().await
}

/// Starts a filter whose Redis refuses connections, so that it answers 503.
async fn inner_envoy_without_store(redis: &Port) -> (Envoy, FakeService) {
    let builder = Envoy::builder().plugin(on_redis(default_plugin(), Pace::BRISK));
    linked(builder, redis.addr(), Pace::BRISK)
        .with_service()
        .await
}

/// What the checkout service takes over from its own request.
#[derive(Debug, Clone, Copy)]
enum Forwarded {
    Key,
    AllHeaders,
    AllHeadersAndBody,
}

impl Forwarded {
    const EACH: [Self; 3] = [Self::Key, Self::AllHeaders, Self::AllHeadersAndBody];

    fn charge_for(self, order: &Seen) -> Request {
        let mut charge = Request::post("/charges").body("charge=1");
        if matches!(self, Self::Key) {
            return charge.key(order.key().unwrap());
        }

        charge.authority = order.authority.clone();
        charge.headers = order.headers.clone();
        if matches!(self, Self::AllHeadersAndBody) {
            charge.body = order.body.clone();
        }
        charge.without("content-length")
    }
}

/// Each execution is a debit. The service then sends a charge to `inner`, and answers with that
/// response's headers, and with its status unless `own_status` is given.
fn checkout(inner: SocketAddr, forwarded: Forwarded, own_status: Option<u16>) -> Behaviour {
    Behaviour::func(move |order, _| async move {
        let charge = forwarded.charge_for(&order);
        let response = send_once(inner, Protocol::Http1, &charge).await.unwrap();
        assert!(response.header("x-idempotency-refusal").is_some());

        let mut reply = Reply::status(own_status.unwrap_or(response.status));
        reply.headers = response.headers;
        reply.with_content_length = false;
        reply.chunk(response.body)
    })
}

/// Sends a new order three times, and asserts that only the first reaches the checkout service.
async fn assert_one_debit(outer: &Envoy, service: &FakeService, first_status: u16, case: &str) {
    let (key, order) = new_payment("/orders");

    let mut statuses = Vec::new();
    for _ in 0..3 {
        statuses.push(ask(outer, Protocol::Http1, &order).await.status);
    }

    assert_eq!(service.executions_of(&key), 1, "{case}");
    assert_eq!(statuses, [first_status, 424, 424], "{case}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_passes_on_an_unavailable_store_debits_once() {
    let redis = Port::new();
    let (inner, _charges) = inner_envoy_without_store(&redis).await;
    let service = FakeService::start().await;

    for execution in EXECUTIONS {
        let outer = outer_envoy(execution, service.addr(), default_routes()).await;
        for forwarded in Forwarded::EACH {
            for own_status in [None, Some(500)] {
                service.on("/orders", checkout(inner.addr(), forwarded, own_status));

                let case = format!("{execution} {forwarded:?} {own_status:?}");
                assert_one_debit(&outer, &service, own_status.unwrap_or(503), &case).await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_passes_on_a_timeout_debits_once() {
    let mut plugin = plugin_with(json!({
        "execution": "detached",
        "execute_timeout": "30s",
        "respond_timeout": "1s",
    }));
    plugin["execute_cluster"] = json!("idempotency-execute");
    let builder = with_execution(Envoy::builder().plugin(plugin), &default_routes());
    let (inner, charges) = builder.with_service().await;
    let slow_charges = charges.hold("/charges");
    let service = FakeService::start().await;
    service.on("/orders", checkout(inner.addr(), Forwarded::Key, None));

    for execution in EXECUTIONS {
        let outer = outer_envoy(execution, service.addr(), default_routes()).await;
        assert_one_debit(&outer, &service, 504, execution).await;
    }

    slow_charges.open();
}

/// The gateway's routes: `/path` and `/both` are rewritten to `/v2`, and `/host` and `/both` get
/// another host.
fn rewriting_routes() -> Vec<Value> {
    let route = |prefix: &str, mut action: Value| {
        action["cluster"] = json!("origin");
        json!({"match": {"prefix": prefix}, "route": action})
    };

    vec![
        route("/path", json!({"prefix_rewrite": "/v2"})),
        route("/host", json!({"host_rewrite_literal": "payments"})),
        route(
            "/both",
            json!({"prefix_rewrite": "/v2", "host_rewrite_literal": "payments"}),
        ),
        route("/", json!({})),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_behind_a_rewriting_route_that_forwards_all_headers_debits_once() {
    let redis = Port::new();
    let (inner, _charges) = inner_envoy_without_store(&redis).await;
    let service = FakeService::start().await;
    let rewrite = json!({"cluster": "origin", "prefix_rewrite": "/v2/"});
    let routes = vec![json!({"match": {"prefix": "/"}, "route": rewrite})];

    // An inline execution can't see the rewritten path, so it needs another body to tell them
    // apart.
    for (execution, forwarded) in [
        ("inline", Forwarded::AllHeaders),
        ("detached", Forwarded::AllHeadersAndBody),
    ] {
        service.on("/", checkout(inner.addr(), forwarded, None));
        let outer = outer_envoy(execution, service.addr(), routes.clone()).await;
        assert_one_debit(&outer, &service, 503, execution).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payment_that_a_sidecar_has_refused_runs_once_on_a_retry_through_the_gateway() {
    // A detached execution needs no `x-envoy-original-` headers, which an edge proxy removes.
    for (execution, is_edge) in [("inline", false), ("detached", false), ("detached", true)] {
        let mut redis = Redis::start().await;
        let builder = Envoy::builder()
            .plugin(on_redis(default_plugin(), Pace::PATIENT))
            .hcm_patch(json!({"use_remote_address": is_edge}));
        let (sidecar, service) = linked(builder, redis.addr(), Pace::PATIENT)
            .with_service()
            .await;
        let gateway = outer_envoy(execution, sidecar.addr(), rewriting_routes()).await;
        let payments = ["/same?a=1", "/path?a=1", "/host", "/both"].map(new_payment);

        redis.kill();
        let attempts = payments
            .iter()
            .map(|(_, payment)| ask(&gateway, Protocol::Http1, payment));
        for refused in all_at_once(attempts).await {
            assert_eq!(refused.kind(), refusal(503, "store-unavailable"));
        }

        redis.restart().await;
        for (key, payment) in &payments {
            let response = poll_until(PATIENCE, "the sidecar's store", async || {
                let response = ask(&gateway, Protocol::Http1, payment).await;
                (response.status != 503).then_some(response)
            })
            .await;

            let case = format!("{execution} {}: {response:?}", payment.path);
            assert!(response.ran(), "{case}");
            assert_eq!(service.executions_of(key), 1, "{case}");
        }
    }
}

/// The manual advises these retries for an Envoy without the filter that stands behind it.
#[tokio::test(flavor = "multi_thread")]
async fn payments_run_after_an_outage_behind_a_second_envoy_with_the_advised_retries() {
    let page = files::read("docs/reference/proxies.md");
    let (_, advice) = page.split_once("Allow only `retry_on: ").unwrap();
    let (conditions, _) = advice.split_once('`').unwrap();

    let service_port = Port::new();
    let action = json!({"cluster": "origin", "retry_policy": {"retry_on": conditions}});
    let second_envoy = Envoy::builder()
        .without_filter()
        .service_addr(service_port.addr())
        .routes(vec![json!({"match": {"prefix": "/"}, "route": action})])
        .start()
        .await;

    let mut refused = Vec::new();
    for execution in EXECUTIONS {
        let outer = outer_envoy(execution, second_envoy.addr(), default_routes()).await;
        let (key, payment) = new_payment("/pay");
        assert_eq!(ask(&outer, Protocol::Http1, &payment).await.status, 503);
        refused.push((outer, key, payment));
    }

    let service = FakeService::serve(service_port.listen());
    for (outer, key, payment) in &refused {
        let response = ask(outer, Protocol::Http1, payment).await;
        assert!(response.ran(), "{response:?}");
        assert_eq!(service.executions_of(key), 1);
    }
}

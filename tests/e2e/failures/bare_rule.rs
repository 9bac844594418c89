//! A rule with only a name, a path and a scope, before a route that retries each 5xx.

use std::time::Duration;

use serde_json::{Value, json};

use testkit::envoy::Builder;
use testkit::envoy::config::{cluster, endpoints};
use testkit::*;

fn bare_plugin() -> Value {
    let rule = json!({"name": "payments", "match": {"path": {"prefix": "/pay"}}, "scope": [{"header": "x-account-id"}]});
    json!({"store": {"shared_data": {}}, "rules": [rule]})
}

fn before_a_retrying_route(plugin: Value, cluster: &str) -> Builder {
    let action = json!({"cluster": cluster, "retry_policy": {"retry_on": "5xx", "num_retries": 2}});

    Envoy::builder()
        .plugin(plugin)
        .routes(vec![json!({"match": {"prefix": "/"}, "route": action})])
}

/// Asserts that the retry of a payment is refused with 424, and that the service has run it once.
async fn assert_blocked(envoy: &Envoy, service: &FakeService, payment: &Request, problem: &str) {
    let (retry, _) = ask_until_decided(envoy, Protocol::Http1, payment).await;
    let key = payment.value("idempotency-key").unwrap();

    assert_eq!(service.executions_of(key), 1, "{}", payment.path);
    assert_eq!(retry.kind(), refusal(424, problem), "{}", payment.path);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payment_runs_once_through_a_500_a_timeout_handlers_503_and_a_kill_of_envoy() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    service.respond("/pay/fails", Reply::status(500));
    service.respond(
        "/pay/slow",
        Reply::status(503).after(Duration::from_secs(5)),
    );
    let plugin = on_redis(bare_plugin(), Pace::STEADY);
    let builder = before_a_retrying_route(plugin, "origin").service_addr(service.addr());
    let mut envoy = linked(builder, redis.addr(), Pace::STEADY).start().await;

    let interrupted = HeldRequest::start(&envoy, &service, Protocol::Http1, "/pay/held").await;
    envoy.kill9();
    envoy.restart().await;
    let early = ask(&envoy, Protocol::Http1, &interrupted.request).await;
    assert_eq!(early.kind(), refusal(409, "in-flight"));

    // The default lease lasts a minute, so the test ends it in the store.
    let record = redis.ask(&["KEYS", "idem:[0-9a-f]*"]).await;
    redis.blocking().end_lease(&record);
    assert_blocked(&envoy, &service, &interrupted.request, "abandoned").await;

    for (path, status) in [("/pay/fails", 500), ("/pay/slow", 503)] {
        let (_, payment) = new_payment(path);
        assert_eq!(ask(&envoy, Protocol::Http1, &payment).await.status, status);
        assert_blocked(&envoy, &service, &payment, "failed").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_claimed_request_loses_the_routes_retries() {
    let builder = before_a_retrying_route(bare_plugin(), "origin");
    let (envoy, service) = builder.with_service().await;
    service.respond("/", Reply::status(500));

    for (path, runs) in [("/pay", 1), ("/other", 3)] {
        let (key, request) = new_payment(path);
        let request = request.header("x-envoy-max-retries", "2");

        assert_eq!(ask(&envoy, Protocol::Http1, &request).await.status, 500);
        assert_eq!(service.executions_of(&key), runs, "{path}");
    }

    let has_header = |seen: &Seen| seen.header("x-envoy-max-retries").is_some();
    assert_eq!(service.executions(has_header), 0);
}

/// The only attempt may meet the host that is down. That blocks no key, so the client's retry pays.
#[tokio::test(flavor = "multi_thread")]
async fn with_one_of_two_hosts_down_the_clients_retry_pays_once() {
    let (dead, service) = (Port::new(), FakeService::start().await);
    let mut half_down = cluster("half-down", service.addr(), false);
    half_down["load_assignment"]["endpoints"] = json!(endpoints(&[dead.addr(), service.addr()]));
    let builder = before_a_retrying_route(bare_plugin(), "half-down").workers(1);
    let envoy = builder.extra_cluster(half_down).start().await;

    let mut refusals = 0;
    for _ in 0..4 {
        let (key, payment) = new_payment("/pay");
        let is_final = |answer: &Response| answer.status != 503;
        let (answer, refused) =
            retry_until(envoy.addr(), Protocol::Http1, &payment, is_final).await;

        assert!(answer.ran(), "{answer:?}");
        assert_eq!(service.executions_of(&key), 1);
        refusals += refused;
    }

    assert!(refusals > 0, "no attempt met the host that is down");
}

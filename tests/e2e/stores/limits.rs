//! The limits admit what they say on a real Envoy: `max_records` in Redis and in the embedded
//! store, and the room for many detached payments at once.
//!
//! In `pay(…, 0..15)`, fifteen callers pay once each, so no caller's share limits them.

use std::ops::Range;

use serde_json::{Value, json};

use crate::execution::detached::detached_plugin;
use testkit::*;

/// The default of `max_response_body_bytes`.
const MAX_RESPONSE: usize = 256 << 10;

/// Sends a payment with a new key for each of these accounts, and returns how many ran.
async fn pay(envoy: &Envoy, service: &FakeService, path: &str, accounts: Range<usize>) -> usize {
    let mut ran = 0;
    for account in accounts {
        let key = unique_key();
        ask(
            envoy,
            Protocol::Http1,
            &payment(path, &key, &account.to_string()),
        )
        .await;
        ran += service.executions_of(&key);
    }
    ran
}

fn payment(path: &str, key: &str, account: &str) -> Request {
    Request::post(path)
        .key(key)
        .without("x-account-id")
        .header("x-account-id", account)
        .body("amount=1")
}

/// A configuration with this store, and these settings in its one rule.
fn limited(store: Value, rule: Value) -> Value {
    let mut plugin = plugin_with(rule);
    plugin["store"] = store;
    plugin
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_callers_get_ten_records_in_redis_and_ten_more_when_it_is_empty() {
    let (service, redis) = (FakeService::start().await, Redis::start().await);
    let mut plugin = on_redis(default_plugin(), Pace::PATIENT);
    plugin["store"]["redis"]["max_records"] = json!(10);
    let builder = Envoy::builder()
        .workers(2)
        .plugin(plugin)
        .service_addr(service.addr());
    let envoy = linked(builder, redis.addr(), Pace::PATIENT).start().await;

    assert_eq!(pay(&envoy, &service, "/pay", 0..15).await, 10);

    envoy.settled().await;
    redis.command("FLUSHALL").await;
    // The filter takes a moment to notice the loss. Until then, new callers are refused.
    // Callers from number 100 on try one at a time, each until it has run.
    let mut ran = 0;
    eventually("ten more payments have run", async || {
        ran += pay(&envoy, &service, "/pay", 100 + ran..101 + ran).await;
        ran == 10
    })
    .await;

    // The limit is reached again, so five new callers are all refused.
    assert_eq!(pay(&envoy, &service, "/pay", 200..205).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn shadow_traffic_leaves_the_whole_table_to_a_shared_scope() {
    let mut plugin = limited(json!({"shared_data": {"max_records": 20}}), json!({}));
    plugin["rules"] = json!([
        {"name": "trial", "match": {"path": {"exact": "/trial"}}, "mode": "shadow", "scope": "shared"},
        {"name": "payments", "scope": "shared"},
    ]);
    let (envoy, service) = Envoy::builder()
        .workers(2)
        .plugin(plugin)
        .with_service()
        .await;

    // The shadow rule lets all 30 pass, and takes none of the 20 records from the other rule.
    assert_eq!(pay(&envoy, &service, "/trial", 0..30).await, 30);
    assert_eq!(pay(&envoy, &service, "/pay", 0..25).await, 20);
}

/// A client follows a 307 with the same key, and then retries the first path at once.
#[tokio::test(flavor = "multi_thread")]
async fn a_redirect_is_replayed_right_after_it_was_followed() {
    let (service, redis) = (FakeService::start().await, Redis::start().await);
    service.respond("/from", Reply::status(307).header("location", "/to"));
    let builder = || Envoy::builder().workers(2).service_addr(service.addr());
    let on_redis = builder().plugin(on_redis(default_plugin(), Pace::PATIENT));
    for builder in [
        builder().plugin(default_plugin()),
        linked(on_redis, redis.addr(), Pace::PATIENT),
    ] {
        let envoy = builder.start().await;
        for _ in 0..10 {
            let (key, mut answers) = (unique_key(), Vec::new());
            for path in ["/from", "/to", "/from"] {
                let answer = ask(&envoy, Protocol::Http1, &payment(path, &key, "alice")).await;
                answers.push((answer.status, answer.is_replay()));
            }
            // The key runs once for each path, and the second request for `/from` is a replay.
            assert_eq!(
                (answers, service.executions_of(&key)),
                (vec![(307, false), (200, false), (307, true)], 2)
            );
        }
    }
}

/// Starts `count` payments of one caller, which wait at the service. Returns their requests, and a
/// task that yields the status and the body's length of each response.
async fn run_at_once(
    envoy: &Envoy,
    barrier: &Barrier,
    count: usize,
) -> (Vec<Request>, tokio::task::JoinHandle<Vec<(u16, usize)>>) {
    let requests: Vec<_> = (0..count)
        .map(|_| payment("/detached/held", &unique_key(), "alice"))
        .collect();
    let mut streams = Vec::new();
    for part in requests.chunks(50) {
        let client = H2::connect(envoy.addr()).await.unwrap();
        for request in part {
            let mut stream = client.open(request, false).await.unwrap();
            stream.send_rest(request).await.unwrap();
            streams.push(stream);
        }
        // The service accepts only so many connections at once, so each 50 must arrive first.
        barrier.wait_arrived(streams.len(), PATIENCE).await;
    }
    let answers = streams.into_iter().map(async |mut stream| {
        stream
            .response()
            .await
            .map(|answer| (answer.status, answer.body.len()))
            .unwrap()
    });
    (requests, tokio::spawn(all_at_once(answers)))
}

/// Runs `count` payments of one caller at once, with responses of `bytes` bytes. Another caller is
/// served meanwhile. Afterwards, each client and each retry has the whole response.
async fn assert_all_are_served(envoy: &Envoy, service: &FakeService, count: usize, bytes: usize) {
    let barrier = Barrier::new();
    service.respond(
        "/detached/held",
        Reply::status(201).wait(&barrier).chunk(vec![b'x'; bytes]),
    );
    let (requests, answers) = run_at_once(envoy, &barrier, count).await;
    assert_eq!(pay(envoy, service, "/detached/pay", 0..1).await, 1);
    barrier.open();
    assert_eq!(answers.await.unwrap(), vec![(201, bytes); count]);
    let client = H2::connect(envoy.addr()).await.unwrap();
    for request in &requests {
        let retry = client.send(request).await.unwrap();
        assert_eq!(
            (retry.status, retry.is_replay(), retry.body.len()),
            (201, true, bytes)
        );
    }
    assert_eq!(service.executions(|_| true), count + 1);
}

/// `make test-repeats` also runs these tests with the native module.
mod also_native {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn detached_payments_that_all_return_the_largest_response_keep_it_in_redis() {
        let count = std::env::var("IDEMPOTENCY_DETACHED_PAYMENTS")
            .map_or(300, |count| count.parse().unwrap());
        let (service, redis) = (FakeService::start().await, Redis::start().await);
        let plugin = on_redis(detached_plugin(json!({})), Pace::PATIENT);
        let builder = Envoy::builder()
            .workers(1)
            .plugin(plugin)
            .service_addr(service.addr());
        let envoy = linked(
            with_execution(builder, &default_routes()),
            redis.addr(),
            Pace::PATIENT,
        )
        .start()
        .await;
        assert_all_are_served(&envoy, &service, count, MAX_RESPONSE).await;
    }

    /// Envoy's circuit breakers allow 1,024 requests by default, so the configuration must raise
    /// them.
    #[tokio::test(flavor = "multi_thread")]
    async fn the_shipped_configuration_runs_over_a_thousand_detached_payments_of_one_caller() {
        let service = FakeService::start().await;
        let envoy = Envoy::shipped(shipped(
            "envoy/detached.yaml",
            &[("payments", &[service.addr()])],
        ))
        .start()
        .await;
        let (payments, response_bytes) = (1_050, 200);
        assert_all_are_served(&envoy, &service, payments, response_bytes).await;
    }
}

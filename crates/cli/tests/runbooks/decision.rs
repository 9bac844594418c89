//! One record that needs a decision is enough for an alert. Such a record has failed or is
//! abandoned, so its retries get 424 until an operator resolves it.

use serde_json::json;
use testkit::cli::{Running, url};
use testkit::prometheus::{History, Prometheus};
use testkit::*;

use super::{AlertCase, pay, run_first_command, start_prometheus, wait_until_fired};

pub const ALERT: AlertCase = AlertCase {
    name: "IdempotencyRecordNeedsDecision",
    exit_code: 0,
    output: "failed",
};

#[tokio::test(flavor = "multi_thread")]
async fn one_failure_before_the_first_scrape_fires() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    service.respond("/fails", Reply::status(500));
    let builder = |plugin| {
        Envoy::builder()
            .workers(1)
            .plugin(plugin)
            .service_addr(service.addr())
    };
    let shared = builder(on_redis(default_plugin(), Pace::STEADY));
    let (embedded, shared) = tokio::join!(
        builder(default_plugin()).start(),
        linked(shared, redis.addr(), Pace::STEADY).start()
    );

    for envoy in [&embedded, &shared] {
        let key = unique_key();
        let answer = ask(envoy, Protocol::Http1, &pay("/fails", &key)).await;
        assert_eq!((answer.status, service.executions_of(&key)), (500, 1));

        // This Prometheus starts after the failure, so it never sees the counter rise.
        let prometheus = Prometheus::start(&History::default(), &[envoy.admin_addr()]).await;
        wait_until_fired(&prometheus, &[ALERT]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_record_fires_with_its_first_424() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let barrier = Barrier::new();
    service.on("/held", Behaviour::BarrierEcho(barrier.clone()));
    let plugin = on_redis(plugin_with(json!({"on_abandoned": "retain"})), Pace::STEADY);
    let builder = Envoy::builder()
        .workers(1)
        .plugin(plugin)
        .service_addr(service.addr());
    let envoy = linked(builder, redis.addr(), Pace::STEADY).start().await;
    let prometheus = start_prometheus(&[&envoy]).await;

    // A payment is held at the service. The test ends its lease, so that its record looks
    // abandoned.
    let key = unique_key();
    let request = pay("/held", &key);
    let running = tokio::spawn(burst(envoy.addr(), Protocol::Http1, vec![request.clone()]));
    barrier.wait_arrived(1, PATIENCE).await;
    let records = redis.ask(&["KEYS", "idem:*"]).await;
    let record = records
        .lines()
        .find(|line| line.starts_with("idem:"))
        .unwrap();
    assert!(!prometheus.firing().await.contains(ALERT.name));

    // This repeats for two reasons: a newly started Envoy answers 409 instead of 424 at first, and
    // the running payment renews the lease that the test ends.
    poll_until(PATIENCE, "a 424", async || {
        redis.blocking().end_lease(record);
        (ask(&envoy, Protocol::Http1, &request).await.status == 424).then_some(())
    })
    .await;
    run_first_command(ALERT.name, &envoy, &redis, 0, "abandoned");
    wait_until_fired(&prometheus, &[ALERT]).await;

    barrier.open();
    running.await.unwrap();
    assert_eq!(service.executions_of(&key), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_failure_fires_under_run_on_sqlite() {
    let (service, folder) = (FakeService::start().await, tempfile::tempdir().unwrap());
    service.respond("/fails", Reply::status(500));
    let store = folder.path().join("records.db").display().to_string();
    let running = Running::start(
        &url(&service),
        &[
            "--store",
            &store,
            "--scope",
            "shared",
            "--json",
            "--admin-listen",
            "127.0.0.1:0",
        ],
    )
    .await;

    let key = unique_key();
    let answer = running.ask(&pay("/fails", &key)).await;
    assert_eq!((answer.status, service.executions_of(&key)), (500, 1));

    // The test's Prometheus scrapes only Envoy's path, not `/metrics`, so a mock serves it a copy
    // of the page.
    let metrics = running.probe("/metrics").await.text();
    assert!(metrics.contains("\nenvoy_server_uptime{"));
    let text = [("content-type", idempotency_settle::PROMETHEUS.as_bytes())];
    let copy = RawService::start(RawReply::whole(200, &text, metrics.as_bytes())).await;
    let prometheus = Prometheus::start(&History::default(), &[copy.addr()]).await;
    wait_until_fired(&prometheus, &[ALERT]).await;
}

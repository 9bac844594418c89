//! Failures are noted in the ring, on one Redis and on a cluster, and a broken ring harms no
//! request.
//!
//! The ring is one Redis hash that lists the records which need a decision, so that the record
//! commands need no scan. To note a record is to add its name there, in the fields 0, 1 and so on.
//! `gateways.rs` checks the same over HTTP gateways.

use serde_json::json;

use testkit::*;

const RING: &str = "idem:open";

/// Lets a new key fail, and checks that its retry is refused. Returns the refusal's record ID.
async fn fail_once(envoy: &Envoy, service: &FakeService) -> String {
    service.respond("/fails", Reply::status(500));
    let (key, request) = new_payment("/fails");
    assert_eq!(ask(envoy, Protocol::Http1, &request).await.status, 500);

    let (retry, _) = ask_until_decided(envoy, Protocol::Http1, &request).await;
    assert_eq!((retry.status, service.executions_of(&key)), (424, 1));
    retry.json()["record"].as_str().unwrap().to_owned()
}

/// Waits until the first entry of the ring is a new failure.
pub async fn assert_first_failure_is_noted(envoy: &Envoy, service: &FakeService, redis: &Redis) {
    let record_id = fail_once(envoy, service).await;
    redis
        .wait_reply(&format!("HGET {RING} 0"), &record_id)
        .await;
}

fn builder(service: &FakeService) -> envoy::Builder {
    Envoy::builder()
        .workers(1)
        .plugin(on_redis(plugin_with(json!({})), Pace::PATIENT))
        .service_addr(service.addr())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_is_noted_and_a_ring_of_another_type_harms_no_request() {
    let (redis, service) = tokio::join!(Redis::start(), FakeService::start());
    let envoy = linked(builder(&service), redis.addr(), Pace::PATIENT);
    let envoy = envoy.start().await;

    // A success is not noted, and a failure is.
    assert_runs_once(&envoy, &service, "/pay").await;
    assert_eq!(redis.ask(&["EXISTS", RING]).await, "0");
    assert_first_failure_is_noted(&envoy, &service, &redis).await;

    // The ring becomes a string, so Redis rejects the next note. Payments go on without an error.
    redis.ask(&["SET", RING, "text"]).await;
    redis.ask(&["CONFIG", "RESETSTAT"]).await;
    fail_once(&envoy, &service).await;
    redis.wait_reply("INFO errorstats", "WRONGTYPE").await;
    assert_runs_once(&envoy, &service, "/pay").await;
    assert_eq!(envoy.metric("store_errors").await, 0);
    envoy.assert_sound().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_is_noted_on_a_cluster() {
    let (cluster, service) = tokio::join!(RedisCluster::start(&[]), FakeService::start());
    let envoy = linked_to_cluster(builder(&service), &cluster.addrs(), Pace::PATIENT);
    let envoy = envoy.start().await;
    eventually("Envoy knows the cluster", async || {
        let (_, request) = new_payment("/pay");
        ask(&envoy, Protocol::Http1, &request).await.ran()
    })
    .await;

    // The ring is on the node that serves its slot.
    let owner = cluster
        .owner_of(redis_cluster::slot_of(RING.as_bytes()))
        .await;
    assert_first_failure_is_noted(&envoy, &service, &cluster.nodes[owner]).await;
}

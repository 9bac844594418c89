//! `min_replicas` in the native module: a failover that loses acknowledged writes, and a primary
//! with too few replicas.
//!
//! A claim counts only once that many replicas have it. `lose_writes_in_a_failover` starts one
//! payment, cuts replication, lets that payment end, and begins three more. It then fails over,
//! retries all four, and returns `Losses`: the statuses of the three payments during the cut, how
//! often each of them has run, and how often the payment that ended during the cut has run.

use serde_json::json;

use testkit::replicated::{Losses, Replicated, lose_writes_in_a_failover};
use testkit::*;

/// Starts a primary with one replica, the service, and an Envoy with these three settings.
async fn start(
    min_replicas: u32,
    on_abandoned: &str,
    on_store_error: &str,
) -> (Replicated, Envoy, FakeService) {
    let redis = Replicated::start(&[]).await;
    let mut plugin = plugin_with(json!({"lock_ttl": "4800ms", "on_abandoned": on_abandoned}));
    plugin["on_store_error"] = json!(on_store_error);
    plugin["store"] = json!({"redis": {"url": redis.url(), "timeout": Pace::STEADY.timeout, "min_replicas": min_replicas}});
    let (envoy, service) = Envoy::builder()
        .native(true)
        .workers(1)
        .plugin(plugin)
        .with_service()
        .await;
    (redis, envoy, service)
}

#[tokio::test(flavor = "multi_thread")]
async fn without_min_replicas_a_failover_runs_acknowledged_claims_again() {
    let (mut redis, envoy, service) = start(0, "takeover", "deny").await;
    assert_eq!(
        lose_writes_in_a_failover(&mut redis, &envoy, &service).await,
        Losses {
            statuses_while_cut: vec![200; 3],
            runs_begun_while_cut: vec![2; 3],
            runs_ended_while_cut: 2
        }
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn with_min_replicas_the_same_failover_runs_nothing_twice() {
    let (mut redis, envoy, service) = start(1, "takeover", "deny").await;
    assert_eq!(
        lose_writes_in_a_failover(&mut redis, &envoy, &service).await,
        Losses {
            statuses_while_cut: vec![503; 3],
            runs_begun_while_cut: vec![1; 3],
            runs_ended_while_cut: 1
        }
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn too_few_replicas_refuse_new_keys_block_none_and_leave_replays_alone() {
    // With `retain`, a claim that a refused request left in Redis would block its key to the end of
    // the test. `first_payment` waits until a payment runs.
    let (redis, envoy, service) = start(1, "retain", "deny").await;
    first_payment(&envoy).await;
    let (_, done) = new_payment("/pay");
    let first = ask(&envoy, Protocol::Http1, &done).await;
    redis.cut_replication().await;

    // Without the replica, each new key is refused, and the completed one is still replayed.
    let payments: Vec<_> = (0..20).map(|_| new_payment("/pay")).collect();
    for (key, request) in &payments {
        let refused = ask(&envoy, Protocol::Http1, request).await;
        assert_eq!(
            (refused.kind(), service.executions_of(key)),
            (refusal(503, "store-unavailable"), 0)
        );
    }
    envoy
        .wait_log("too few replicas of 127.0.0.1", PATIENCE)
        .await;
    assert_replayed(&envoy, &service, Protocol::Http2, &done, &first).await;

    // With the replica back, each refused key runs.
    redis.mend_replication().await;
    first_payment(&envoy).await;
    for (key, request) in &payments {
        let (answer, _) = ask_until_decided(&envoy, Protocol::Http1, request).await;
        assert_eq!(
            (answer.ran(), service.executions_of(key)),
            (true, 1),
            "{answer:?}"
        );
    }
    envoy.settled().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_too_few_replicas_the_result_of_an_unprotected_request_stops_its_retries() {
    let (redis, envoy, service) = start(1, "takeover", "allow").await;
    first_payment(&envoy).await;
    redis.cut_replication().await;
    // Two payments run unprotected, because no replica confirms their claims. The first claim still
    // reaches the primary. The filter then knows that replicas are missing, and writes no second.
    for _ in 0..2 {
        let (key, request) = new_payment("/pay");
        assert_eq!(ask(&envoy, Protocol::Http1, &request).await.status, 200);
        let (retry, _) = ask_until_decided(&envoy, Protocol::Http1, &request).await;
        assert_eq!((retry.status, service.executions_of(&key)), (200, 1));
    }
}

//! A longer `record_ttl` must not outlast the records of blocked payments.

use testkit::{FakeService, Protocol, Redis, Reply, ask, eventually, new_payment};

use super::Folder;

const SETTINGS: &str = "idempotency.yaml";
const WARNING: &str = "set it to the record_ttl";

/// Returns how often the service runs for a payment that fails, and for a retry that comes once a
/// record with a life of two seconds has expired.
async fn executions_after_late_retry(folder: &Folder, redis: &Redis) -> usize {
    let service = FakeService::start().await;
    service.respond("/payments", Reply::status(500));
    let envoy = folder.start_envoy(&service).await;
    let (key, payment) = new_payment("/payments");

    ask(&envoy, Protocol::Http1, &payment).await;
    envoy.settled().await;

    redis.command("SET timer running PX 2500").await;
    eventually("the short life is over", async || {
        !redis.command("GET timer").await.contains("running")
    })
    .await;

    ask(&envoy, Protocol::Http1, &payment).await;
    service.executions_of(&key)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_ttl_below_the_record_ttl_gets_advice_that_keeps_the_payment_blocked() {
    let redis = Redis::start().await;
    let folder = Folder::new(&[&format!("store: redis://{}", redis.addr())]);
    let lifetimes = "lock_ttl: 1s\n  record_ttl: 14d\n  failed_ttl: 2s\n  mode:";
    folder.edit(SETTINGS, "mode:", lifetimes);

    folder.protect_offline().expect(0, WARNING);
    assert_eq!(executions_after_late_retry(&folder, &redis).await, 2);

    folder.edit(SETTINGS, "failed_ttl: 2s", "failed_ttl: 14d");
    let ended = folder.protect_offline().expect(0, "");
    assert!(!ended.err.contains(WARNING), "{ended:?}");
    assert_eq!(executions_after_late_retry(&folder, &redis).await, 1);
}

//! The filter reports a Redis that can lose records, or has lost some, in the log and in metrics.
//!
//! To learn whether Redis evicts, the filter asks it with `INFO`, beside the requests.

use serde_json::json;

use testkit::*;

/// The warning about a Redis that evicts.
const EVICTION_WARNING: &str = "Redis: it evicts records when its memory is full";

/// Starts the service and an Envoy on `redis`, with a timeout that only a hung store reaches.
async fn world(redis: &Redis, wasm: Wasm) -> (FakeService, Envoy) {
    let service = FakeService::start().await;
    let mut plugin = plugin_with(json!({}));
    plugin["store"] = json!({"redis": {"cluster": "redis-link", "timeout": "2s"}});
    let builder = Envoy::builder()
        .workers(1)
        .wasm(wasm)
        .plugin(plugin)
        .service_addr(service.addr());
    let envoy = with_link(
        builder,
        redis.addr(),
        &json!({"settings": {"op_timeout": "0.9s"}}),
    )
    .start()
    .await;
    (service, envoy)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_evicting_redis_is_reported_with_the_setting_to_change() {
    let arguments = "--maxmemory 100mb --maxmemory-policy allkeys-lru --appendonly no";
    let redis = Redis::start_with(&arguments.split(' ').collect::<Vec<_>>()).await;
    let (service, envoy) = world(&redis, Wasm::Dist).await;

    assert_runs_once(&envoy, &service, "/pay").await;
    envoy.wait_metric("redis.evicting", 1, PATIENCE).await;
    // This Redis has no append-only file either, which the same check finds.
    envoy.wait_metric("redis.without_aof", 1, PATIENCE).await;
    envoy.wait_log(EVICTION_WARNING, PATIENCE).await;

    assert_warning_names_the_policy_to_set(&envoy);
    assert_next_payment_does_not_repeat_the_check(&envoy, &service, &redis).await;
}

fn assert_warning_names_the_policy_to_set(envoy: &Envoy) {
    let log = envoy.log_text();
    let line = log
        .lines()
        .find(|line| line.contains(EVICTION_WARNING))
        .unwrap();
    assert!(line.contains("[warning]"), "{line}");
    assert!(line.contains("maxmemory-policy allkeys-lru"), "{line}");
    assert!(line.contains("set maxmemory-policy noeviction"), "{line}");
}

async fn assert_next_payment_does_not_repeat_the_check(
    envoy: &Envoy,
    service: &FakeService,
    redis: &Redis,
) {
    assert_runs_once(envoy, service, "/pay").await;
    // Redis has been sent `INFO` only once.
    assert!(
        redis
            .command("INFO commandstats")
            .await
            .contains("cmdstat_info:calls=1,")
    );
    assert_eq!(
        (
            envoy.metric("redis.evicting").await,
            envoy.metric("store_errors").await
        ),
        (1, 0)
    );

    // The check writes no key: these two are the payments.
    assert_eq!(redis.command("DBSIZE").await.lines().next(), Some(":2"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hidden_eviction_policy_and_a_lost_record_each_cause_a_warning() {
    // This Redis has no `INFO`.
    let redis = Redis::start_with(&["--rename-command", "INFO", ""]).await;
    let (service, envoy) = world(&redis, Wasm::Dist).await;

    let (key, request) = new_payment("/pay");
    assert!(ask(&envoy, Protocol::Http1, &request).await.ran());
    envoy
        .wait_metric("redis.eviction_unknown", 1, PATIENCE)
        .await;
    envoy
        .wait_log("whether it evicts records is unknown", PATIENCE)
        .await;
    assert!(
        envoy
            .log_text()
            .lines()
            .any(|line| line.contains("is unknown") && line.contains("[warning]"))
    );

    // Redis loses the record, so the retry runs again. The filter notices that.
    redis.ask(&["FLUSHALL"]).await;
    assert!(ask(&envoy, Protocol::Http1, &request).await.ran());
    envoy.wait_metric("redis.losses", 1, PATIENCE).await;
    envoy
        .wait_log("Redis: it has lost a record", PATIENCE)
        .await;
    assert_eq!(service.executions_of(&key), 2);
}

/// `HOST=native` skips these tests. With the native module:
///
/// - Redis is reached by the module itself, not through Envoy's listeners.
mod wasm_only {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn an_acl_without_info_and_a_redis_that_is_gone_are_no_store_errors() {
        let mut redis =
            Redis::start_with(&["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"]).await;
        // Redis evicts, but its ACL keeps the filter from finding that out.
        let reply = redis.command("ACL SETUSER default -info").await;
        assert!(reply.starts_with("+OK"), "{reply}");
        let (service, envoy) = world(&redis, Wasm::TestHooks).await;

        assert_runs_once(&envoy, &service, "/pay").await;
        envoy
            .wait_log("Redis: whether it evicts records is unknown", PATIENCE)
            .await;
        assert_runs_once(&envoy, &service, "/pay").await;
        let counts = (
            envoy.metric("redis.evicting").await,
            envoy.metric("store_errors").await,
        );
        assert_eq!(
            (counts, envoy.log_contains(EVICTION_WARNING)),
            ((0, 0), false)
        );

        // Redis restarts without the ACL, so the check now finds that it evicts.
        redis.restart().await;
        eventually("the gauge redis.evicting is 1", async || {
            let (key, request) = new_payment("/pay");
            let _ = ask(&envoy, Protocol::Http1, &request).await;
            assert!(service.executions_of(&key) <= 1);
            envoy.metric("redis.evicting").await == 1
        })
        .await;

        // The gauge keeps its value while Redis is down.
        redis.kill();
        let gone = ask(
            &envoy,
            Protocol::Http1,
            &Request::post("/pay").key(unique_key()),
        )
        .await;
        assert_eq!(gone.status, 503);
        assert_eq!(envoy.metric("redis.evicting").await, 1);
    }
}

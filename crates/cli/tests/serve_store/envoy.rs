//! The filter in a real Envoy, in front of `serve-store` and a real Redis.
//!
//! Here `service` is `serve-store`, and `fake_service` is the protected application. The filter
//! sends its commands on long-lived streams, four in these tests.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;

use serde_json::json;
use testkit::cli::Cli;
use testkit::envoy::config::cluster;
use testkit::store_service::{CLUSTER, on_service, service_cluster};
use testkit::*;

use super::TOKEN;

/// The service's counter of commands that Redis has answered.
const REPLIES: &str = "commands_total{outcome=\"reply\"}";

/// Starts an Envoy whose cluster `name` leads to these instances of the service. The cluster keeps
/// the default, round robin: it has no health check, so a random choice could pick a dead instance
/// again and again.
async fn envoy(fake_service: &FakeService, name: &str, instances: &[SocketAddr]) -> Envoy {
    let mut plugin = on_service(
        plugin_with(json!({"max_response_body_bytes": 4 << 20})),
        name,
        Pace::PATIENT,
    );
    plugin["store"]["redis"]["streams"] = json!(4);
    Envoy::builder()
        .native(false)
        .workers(1)
        .plugin(plugin)
        .extra_cluster(service_cluster(name, instances))
        .service_addr(fake_service.addr())
        .start()
        .await
}

/// The checks share a Redis Cluster, one service, and two Envoys.
#[tokio::test(flavor = "multi_thread")]
async fn two_envoys_share_a_redis_cluster_by_any_cluster_name_and_through_a_sidecar() {
    let (redis, fake_service) = tokio::join!(RedisCluster::start(&[]), FakeService::start());
    let service = StoreService::start(redis.addrs()[0]).await;

    // The clusters have names as the meshes give them. One Envoy reaches the service through a
    // sidecar, which closes idle streams.
    let istio = format!(
        "outbound|9000||{}.{}.svc.cluster.local",
        "s".repeat(63),
        "n".repeat(63)
    );
    let gateway = "envoyextensionpolicy/default/idempotency/wasm/1";
    let sidecar = Envoy::builder()
        .workers(1)
        .without_filter()
        .service_addr(service.addr())
        .service_http2(true);
    let sidecar = sidecar
        .hcm_patch(json!({"stream_idle_timeout": "2s"}))
        .start()
        .await;

    let (direct, proxied) = ([service.addr()], [sidecar.addr()]);
    let (one, two) = tokio::join!(
        envoy(&fake_service, &istio, &direct),
        envoy(&fake_service, gateway, &proxied)
    );

    assert_second_replays_what_first_stores(&one, &two, &fake_service).await;

    // The records are spread: at least three of the six nodes have some.
    assert!(redis.keys().await.iter().filter(|keys| **keys > 0).count() >= 3);

    assert_second_refuses_duplicates_while_first_runs(&one, &two, &fake_service).await;
    wait_until_sidecar_closes_idle_streams(&service, &sidecar).await;
    assert_runs_once(&two, &fake_service, "/pay").await;
}

/// Sends 30 small payments, enough to reach several nodes of Redis, and one with a response of 3
/// MiB. `two` replays each, and refuses its key with another body.
async fn assert_second_replays_what_first_stores(
    one: &Envoy,
    two: &Envoy,
    fake_service: &FakeService,
) {
    fake_service.respond("/large", Reply::ok(Rng::new(1).bytes(3 << 20)));
    for path in ["/pay"; 30].into_iter().chain(["/large"]) {
        let (_, request) = new_payment(path);
        let first = ask(one, Protocol::Http1, &request).await;
        assert_eq!(first.status, 200);
        one.settled().await;
        assert_replayed(two, fake_service, Protocol::Http2, &request, &first).await;
        assert_eq!(
            ask(two, Protocol::Http1, &request.body("amount=2"))
                .await
                .kind(),
            refusal(422, "mismatch")
        );
    }
}

async fn assert_second_refuses_duplicates_while_first_runs(
    one: &Envoy,
    two: &Envoy,
    fake_service: &FakeService,
) {
    let (barrier, (key, request)) = (fake_service.hold("/held"), new_payment("/held"));
    let first = begin(one, Protocol::Http1, &request).await;
    barrier.wait_arrived(1, PATIENCE).await;
    for answer in burst(two.addr(), Protocol::Http1, vec![request; 8]).await {
        assert_eq!(answer.unwrap().kind(), refusal(409, "in-flight"));
    }
    barrier.open();
    assert_eq!(
        (
            first.finish().await.unwrap().status,
            fake_service.executions_of(&key)
        ),
        (200, 1)
    );
    assert!(!one.log_contains("operations failed"), "{}", one.log_text());
}

/// Afterwards, only the four streams of the Envoy without a sidecar are open.
async fn wait_until_sidecar_closes_idle_streams(service: &StoreService, sidecar: &Envoy) {
    eventually("the sidecar has closed its idle streams", async || {
        service.metric("streams").await == 4
    })
    .await;
    let closed = sidecar.stats("http.").await;
    assert!(
        closed
            .iter()
            .any(|(name, count)| name.ends_with("rq_idle_timeout") && *count > 0),
        "{closed:?}"
    );
}

/// Sends new keys from several clients before, during and after `event`. Each must get 200 and its
/// replay, and run once.
async fn under_load(envoy: &Envoy, fake_service: &FakeService, event: impl Future<Output = ()>) {
    let (keys, is_over) = (RefCell::new(Vec::new()), Cell::new(false));
    let client = async |_| {
        let mut client = Client::connect(envoy.addr(), Protocol::Http1).await;
        while !is_over.get() {
            let (key, request) = new_payment("/pay");
            let first = client.send(&request).await.unwrap();
            assert_eq!(first.status, 200, "{first:?}\n{}", envoy.log_text());
            let retry = client.send(&request).await.unwrap();
            assert!(retry.replays(&first), "{retry:?}\n{}", envoy.log_text());
            keys.borrow_mut().push(key);
        }
    };

    let progress = async || {
        let goal = keys.borrow().len() + 100;
        eventually("more payments", async || keys.borrow().len() >= goal).await;
    };

    tokio::join!(all_at_once((0..16).map(client)), async {
        progress().await;
        event.await;
        progress().await;
        is_over.set(true);
    });

    for key in keys.take() {
        assert_eq!(fake_service.executions_of(&key), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn moving_draining_and_killing_under_load_run_nothing_twice_and_refuse_nothing() {
    let (redis, fake_service) = tokio::join!(Redis::start(), FakeService::start());
    let start =
        async |arguments| StoreService::start_with(Cli::path(), redis.addr(), arguments, &[]).await;
    let mut drained = start(&["--drain-time", "100ms"]).await;
    // This instance ends its connections after 300 ms, so the filter keeps reopening streams until
    // all four are at the other instance.
    let restless = start(&["--max-connection-age", "300ms"]).await;
    // The relay lets a new instance take the address of `drained` later.
    let relay = Relay::to(drained.addr()).await;
    let envoy = envoy(&fake_service, CLUSTER, &[relay.addr(), restless.addr()]).await;

    let carries_load = async |service: &StoreService| {
        eventually("all streams move here", async || {
            service.metric("streams").await == 4
        })
        .await;
    };

    // During an orderly stop, no store operation fails.
    under_load(&envoy, &fake_service, async {
        carries_load(&drained).await;
        assert_eq!(drained.stop().await.code(), Some(0));
    })
    .await;
    assert!(
        !envoy.log_contains("operations failed"),
        "{}",
        envoy.log_text()
    );

    // During a kill, store operations fail, but each payment still succeeds.
    let mut killed = start(&[]).await;
    relay.forward_to(killed.addr());
    under_load(&envoy, &fake_service, async {
        carries_load(&killed).await;
        kill_with_a_lost_reply(&mut killed, &relay, &envoy, &fake_service).await;
    })
    .await;

    envoy.settled().await;
    envoy.assert_sound().await;
}

/// Kills the instance after Redis has answered a command whose reply the relay withholds. The
/// payment that began meanwhile must still run once.
async fn kill_with_a_lost_reply(
    killed: &mut StoreService,
    relay: &Relay,
    envoy: &Envoy,
    fake_service: &FakeService,
) {
    relay.mute(killed.addr());
    let (before, (key, request)) = (killed.metric(REPLIES).await, new_payment("/pay"));
    let pending = begin(envoy, Protocol::Http1, &request).await;
    eventually("a reply is lost", async || {
        killed.metric(REPLIES).await > before
    })
    .await;

    assert_eq!(killed.process.kill(), None);
    assert_eq!(
        (
            pending.finish().await.unwrap().status,
            fake_service.executions_of(&key)
        ),
        (200, 1)
    );
    envoy
        .wait_log("operations failed: no_answer", PATIENCE)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_filter_leaves_an_instance_that_has_lost_redis_and_stores_its_results_through_another()
{
    let (redis, fake_service) = tokio::join!(Redis::start(), FakeService::start());
    // Only one of the two instances reaches Redis through the relay.
    let relay = Relay::to(redis.addr()).await;
    let (cut_off, healthy) = tokio::join!(
        StoreService::start(relay.addr()),
        StoreService::start(redis.addr())
    );

    let mut plugin = on_service(default_plugin(), CLUSTER, Pace::STEADY);
    plugin["store"]["redis"]["streams"] = json!(4);
    let cluster = service_cluster(CLUSTER, &[cut_off.addr(), healthy.addr()]);
    let builder = Envoy::builder()
        .native(false)
        .workers(1)
        .plugin(plugin)
        .extra_cluster(cluster);
    let envoy = builder.service_addr(fake_service.addr()).start().await;
    first_payment(&envoy).await;

    // At least 16 payments are held at the service, and more until all four streams are open.
    let (barrier, mut payments) = (fake_service.hold("/held"), Vec::new());
    while payments.len() < 16
        || cut_off.metric("streams").await + healthy.metric("streams").await < 4
    {
        let (key, request) = new_payment("/held");
        let pending = begin(&envoy, Protocol::Http1, &request).await;
        payments.push((key, request, pending));
        barrier.wait_arrived(payments.len(), PATIENCE).await;
    }
    assert!(cut_off.metric("streams").await > 0);

    // `cut_off` loses Redis before the results are written.
    relay.cut();
    barrier.open();
    envoy.wait_log("operations failed", PATIENCE).await;

    for (key, request, pending) in payments {
        let first = pending.finish().await.unwrap();
        eventually("the replay", async || {
            ask(&envoy, Protocol::Http1, &request).await.replays(&first)
        })
        .await;
        assert_eq!(fake_service.executions_of(&key), 1);
    }

    // `cut_off` reports the loss, and stays ready.
    assert_eq!(
        (
            cut_off.metric("redis_up").await,
            cut_off.admin_get("/readyz").await.status
        ),
        (0, 200)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_misconfigured_filter_runs_nothing_and_its_log_names_the_cause() {
    let (redis, fake_service) = tokio::join!(Redis::start(), FakeService::start());
    let service =
        StoreService::start_with(Cli::path(), redis.addr(), &[], &[(TOKEN, "s3cret")]).await;
    // A filter with the right token, after this change of `store.redis`.
    let filter = |name: &str, pace, change| {
        let mut plugin = on_service(default_plugin(), CLUSTER, pace);
        plugin["store"]["redis"]["service"]["token_env"] = json!("RIGHT");
        deep_merge(&mut plugin["store"]["redis"], change);
        let mut filter = FilterSpec::new(name, plugin);
        filter.vm_id = Some("shared".to_owned());
        filter.vm_env = [("RIGHT", "s3cret"), ("WRONG", "s3cret2")]
            .map(|(name, value)| (name.into(), value.into()))
            .into();
        filter
    };

    // Each row is one listener: its name, its mistake, and the advice in the log.
    #[rustfmt::skip]
    let cases = [
        ("wrong", json!({"service": {"token_env": "WRONG"}}), "refuses the token"),
        ("none", json!({"service": {"token_env": null}}), "requires a token"),
        ("prefix", json!({"key_prefix": "other:"}), "must begin with the store service's --key-prefix"),
        ("http1", json!({"cluster": "http1"}), "an HTTP/2 cluster"),
        ("elsewhere", json!({"cluster": "elsewhere"}), "is not the store service"),
    ];

    // The cluster `elsewhere` leads to this Envoy, which has no route and is no store service.
    let elsewhere = Envoy::builder()
        .workers(1)
        .without_filter()
        .routes(Vec::new())
        .start()
        .await;

    let no_change = json!({});
    let mut builder = Envoy::builder()
        .native(false)
        .workers(1)
        .service_addr(fake_service.addr())
        .main(|main| main.filter = Some(filter("idempotency", Pace::PATIENT, &no_change)))
        .extra_cluster(service_cluster(CLUSTER, &[service.addr()]))
        .extra_cluster(cluster("http1", service.addr(), false))
        .extra_cluster(service_cluster("elsewhere", &[elsewhere.addr()]));
    for (name, change, _) in &cases {
        builder = builder.listener(ListenerSpec::new(
            name,
            Some(filter(name, Pace::BRISK, change)),
        ));
    }
    let envoy = builder.start().await;

    for (name, _, advice) in cases {
        eventually(advice, async || {
            let answer = send_once(envoy.addr_of(name), Protocol::Http1, &new_payment("/pay").1)
                .await
                .unwrap();
            assert_eq!(answer.kind(), refusal(503, "store-unavailable"), "{name}");
            envoy.log_contains(advice)
        })
        .await;
    }

    assert_eq!(
        (
            fake_service.requests().len(),
            redis.ask(&["DBSIZE"]).await.as_str()
        ),
        (0, "0")
    );
    assert!(service.log_text().contains("not_http2"));

    // The listener with the right settings works, and no token is in the log.
    assert_runs_once(&envoy, &fake_service, "/pay").await;
    assert!(
        !envoy.log_contains("s3cret") && !envoy.log_contains("redis_proxy"),
        "{}",
        envoy.log_text()
    );
}

#[tokio::test]
async fn a_token_that_the_vm_does_not_have_is_a_load_error() {
    let mut plugin = on_service(default_plugin(), CLUSTER, Pace::PATIENT);
    plugin["store"]["redis"]["service"]["token_env"] = json!(TOKEN);
    let log = Envoy::builder()
        .native(false)
        .workers(1)
        .plugin(plugin)
        .try_start()
        .await
        .err()
        .expect("a refusal");
    assert!(
        log.contains("store.redis.service.token_env: the VM has no token"),
        "{log}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_response_is_replayed_while_the_replica_is_down() {
    let (redis, fake_service) = tokio::join!(
        testkit::replicated::Replicated::start(&[]),
        FakeService::start()
    );
    let service =
        StoreService::start_with(Cli::path(), redis.addr(), &["--min-replicas", "1"], &[]).await;
    let envoy = envoy(&fake_service, CLUSTER, &[service.addr()]).await;

    let (barrier, (key, request)) = (Barrier::new(), new_payment("/large"));
    fake_service.respond(
        "/large",
        Reply::status(200)
            .wait(&barrier)
            .chunk(Rng::new(1).bytes(300_000)),
    );

    // The replica is lost between the claim and the result.
    let running = begin(&envoy, Protocol::Http1, &request).await;
    barrier.wait_arrived(1, PATIENCE).await;
    redis.cut_replication().await;
    barrier.open();
    let first = running.finish().await.unwrap();

    eventually("the replay", async || {
        ask(&envoy, Protocol::Http1, &request).await.replays(&first)
    })
    .await;
    assert_eq!(fake_service.executions_of(&key), 1);
}

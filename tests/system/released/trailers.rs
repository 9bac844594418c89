//! A release that can't read a response with trailers neither replays it without them nor runs its
//! request again.
//!
//! Trailers are stored since 0.3.0. An earlier release answers the retry of such a record with 503.

use serde_json::{Value, json};
use testkit::*;

use crate::BEFORE_0_3_0;
use crate::build::{Build, VERSIONS, sealing, start_linked, with_http2};

/// The part of `VERSIONS` from 0.3.0 on.
const SINCE_0_3_0: std::ops::RangeFrom<usize> = 2..;

const H2: Protocol = Protocol::Http2;

/// A response with the trailer `x-sum: 7`.
fn summed() -> Reply {
    Reply::status(201).chunk("paid").trailer("x-sum", "7")
}

/// With `on_store_error: allow`, a release must still not run a request whose record it can't read.
fn permissive_plugin() -> Value {
    let mut plugin = default_plugin();
    plugin["on_store_error"] = json!("allow");
    plugin
}

/// The retry is a replay, and has the trailer.
async fn assert_replayed_whole(envoy: &Envoy, request: &Request) {
    let (replay, _) = ask_until_decided(envoy, H2, request).await;
    assert_eq!(
        (replay.is_replay(), replay.trailer("x-sum")),
        (true, Some("7")),
        "{replay:?}"
    );
}

/// Replaces the module of the running Envoy.
async fn load(envoy: &mut Envoy, build: Build) {
    envoy
        .reload(|listener| listener.filter_mut().wasm = Wasm::File(build.module()))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_on_the_same_redis_refuses_the_retry() {
    // The last case has encrypted records, which 0.1.0 lacks.
    let plain = BEFORE_0_3_0.map(|version| (version, permissive_plugin()));
    for (version, plugin) in plain
        .into_iter()
        .chain([("0.2.0", sealing(permissive_plugin()))])
    {
        let (redis, service) = (Redis::start().await, FakeService::start().await);
        let start = |build| {
            start_linked(
                with_http2(build, &service),
                &plugin,
                Pace::PATIENT,
                redis.addr(),
            )
        };
        let (legacy, today) = tokio::join!(start(Build::Released(version)), start(Build::Today));
        service.respond("/pay", summed());
        let (key, request) = new_payment("/pay");
        assert_eq!(ask(&today, H2, &request).await.status, 201);
        assert_replayed_whole(&today, &request).await;
        assert_eq!(
            ask(&legacy, H2, &request).await.kind(),
            refusal(503, "store-unavailable"),
            "{version}"
        );
        assert_eq!(service.executions_of(&key), 1, "{version}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_rollback_the_embedded_table_keeps_the_record() {
    let (mut envoy, service) = Envoy::builder()
        .native(false)
        .service_http2(true)
        .plugin(permissive_plugin())
        .with_service()
        .await;
    service.respond("/pay", summed());
    let (key, request) = new_payment("/pay");
    assert_eq!(ask(&envoy, H2, &request).await.status, 201);
    assert_replayed_whole(&envoy, &request).await;

    // After the rollback the retry is refused, and after the next upgrade it is replayed again.
    load(&mut envoy, Build::Released("0.2.0")).await;
    assert_eq!(
        ask(&envoy, H2, &request).await.kind(),
        refusal(503, "store-unavailable")
    );
    load(&mut envoy, Build::Today).await;
    assert_replayed_whole(&envoy, &request).await;
    assert_eq!(service.executions_of(&key), 1);
}

/// A VM that is replaced spills its outbox into Envoy's shared data, for the next one to write.
#[tokio::test(flavor = "multi_thread")]
async fn a_release_writes_a_spilled_response_whole() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let relay = Relay::to(redis.addr()).await;
    let builder = Envoy::builder()
        .native(false)
        .service_http2(true)
        .plugin(on_redis(default_plugin(), Pace::STEADY));
    let mut envoy = linked(builder, relay.addr(), Pace::STEADY)
        .service_addr(service.addr())
        .start()
        .await;

    // Redis is cut off while the service works, so the result stays in the outbox of today's
    // module.
    let barrier = Barrier::new();
    service.respond(
        "/pay",
        Reply::status(201)
            .wait(&barrier)
            .chunk("paid")
            .trailer("x-sum", "7"),
    );
    let (key, request) = new_payment("/pay");
    let outage = async {
        barrier.wait_arrived(1, PATIENCE).await;
        relay.cut();
        barrier.open();
    };
    tokio::join!(ask(&envoy, H2, &request), outage);
    envoy.wait_metric("outbox", 1, PATIENCE).await;

    // The release takes the outbox over and writes it, but can't replay what it has written.
    load(&mut envoy, Build::Released("0.2.0")).await;
    envoy.wait_metric("outbox_spilled", 1, PATIENCE).await;
    relay.forward_to(redis.addr());
    let record = redis.ask(&["KEYS", "*"]).await;
    let is_completed =
        async || redis.ask(&["HGET", record.trim(), "state"]).await.trim() == "completed";
    eventually("the write", is_completed).await;
    assert_eq!(
        ask(&envoy, H2, &request).await.kind(),
        refusal(503, "store-unavailable")
    );

    // Today's module finds the trailers in that record.
    load(&mut envoy, Build::Today).await;
    eventually("a replay", async || {
        ask(&envoy, H2, &request).await.is_replay()
    })
    .await;
    assert_replayed_whole(&envoy, &request).await;
    assert_eq!(service.executions_of(&key), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_version_since_0_3_0_replays_the_trailers_of_the_other() {
    for version in &VERSIONS[SINCE_0_3_0] {
        for plugin in [default_plugin(), sealing(default_plugin())] {
            assert_each_replays_the_other(version, &plugin).await;
        }
    }
}

/// The release and today's build share one Redis. Each replays a payment that the other has run.
async fn assert_each_replays_the_other(version: &'static str, plugin: &Value) {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let start = |build| {
        start_linked(
            with_http2(build, &service),
            plugin,
            Pace::PATIENT,
            redis.addr(),
        )
    };
    let (legacy, today) = tokio::join!(start(Build::Released(version)), start(Build::Today));
    service.respond("/pay", summed());
    for (first, other) in [(&legacy, &today), (&today, &legacy)] {
        let (key, request) = new_payment("/pay");
        assert_eq!(ask(first, H2, &request).await.status, 201);
        assert_replayed_whole(other, &request).await;
        assert_eq!(service.executions_of(&key), 1);
    }
}

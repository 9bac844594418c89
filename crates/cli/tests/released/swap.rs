//! Today's module takes the place of a released one: in a running Envoy, and in the released files.

use serde_json::json;
use testkit::*;

use crate::PEER;
use crate::build::{Build, start_linked};

const H1: Protocol = Protocol::Http1;

/// An Envoy with the released module, to which an empty Wasm section named `release` is
/// added. Right after a release, today's module has the same bytes, and Envoy would not replace the
/// VM.
fn with_released_module() -> envoy::Builder {
    let module = PEER.module();
    let (copy, path) = (
        module.with_extension(unique_key()),
        module.with_extension("marked.wasm"),
    );
    // Tests run in parallel, so the file is written under a unique name and then renamed.
    std::fs::write(
        &copy,
        [&std::fs::read(module).unwrap()[..], b"\0\x08\x07release"].concat(),
    )
    .unwrap();
    std::fs::rename(copy, &path).unwrap();
    Envoy::builder().native(false).wasm(Wasm::File(path))
}

/// Updates the listener to today's module. The error is Envoy's reason to reject it.
async fn swap(envoy: &mut Envoy) -> Result<(), String> {
    envoy
        .reload(|listener| listener.filter_mut().wasm = Wasm::Dist)
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_embedded_table_survives_the_swap() {
    // A request runs while V8 compiles today's module, which on a busy machine outlasts a route's
    // usual timeout.
    let routes =
        vec![json!({"match": {"prefix": "/"}, "route": {"cluster": "origin", "timeout": "0s"}})];
    let (mut envoy, service) = with_released_module()
        .routes(routes)
        .drain_time_s(30)
        .with_service()
        .await;
    service
        .respond("/large", Reply::status(201).chunk(vec![b'x'; 200_000]))
        .respond("/fail", Reply::status(500));

    // The old module leaves records that are completed, failed and in flight.
    let mut completed = Vec::new();
    for path in ["/pay", "/large"].repeat(10) {
        let (_, request) = new_payment(path);
        completed.push((ask(&envoy, H1, &request).await, request));
    }
    let (failed_key, failed) = new_payment("/fail");
    assert_eq!(ask(&envoy, H1, &failed).await.status, 500);
    let in_flight = HeldRequest::start(&envoy, &service, H1, "/pay").await;

    // Today's module finds each of those records in its state.
    swap(&mut envoy).await.unwrap();
    assert_eq!(
        ask(&envoy, H1, &in_flight.request).await.kind(),
        refusal(409, "in-flight")
    );

    let (_, request, response) = in_flight.finish().await;
    completed.push((response, request));
    for (response, request) in &completed {
        assert_replayed(&envoy, &service, H1, request, response).await;
    }

    assert_eq!(
        (
            ask(&envoy, H1, &failed).await.status,
            service.executions_of(&failed_key)
        ),
        (424, 1)
    );
    assert_runs_once(&envoy, &service, "/new").await;
}

/// The release still has a result in its outbox at the swap. Its VM spills that into Envoy's
/// shared data, and today's module writes it to Redis.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_in_the_released_outbox_is_made_after_the_swap() {
    for body_bytes in [200, 200_000] {
        println!("{body_bytes} B");
        assert_owed_write_is_made(body_bytes).await;
    }
}

/// Envoy reaches Redis through a relay, which is cut from before the response until after the swap.
async fn assert_owed_write_is_made(body_bytes: usize) {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let relay = Relay::to(redis.addr()).await;
    let builder = with_released_module().plugin(on_redis(default_plugin(), Pace::STEADY));
    let builder = linked(builder, relay.addr(), Pace::STEADY);
    let mut envoy = builder.service_addr(service.addr()).start().await;

    // The relay is cut while the service works, so the result stays in the outbox.
    let barrier = Barrier::new();
    service.respond(
        "/pay",
        Reply::status(201)
            .wait(&barrier)
            .chunk(vec![b'x'; body_bytes]),
    );
    let (_, request) = new_payment("/pay");
    let outage = async {
        barrier.wait_arrived(1, PATIENCE).await;
        relay.cut();
        barrier.open();
    };
    let (response, ()) = tokio::join!(ask(&envoy, H1, &request), outage);
    envoy.wait_metric("outbox", 1, PATIENCE).await;

    swap(&mut envoy).await.unwrap();
    envoy.wait_metric("outbox_spilled", 1, PATIENCE).await;

    // Redis is back.
    relay.forward_to(redis.addr());
    eventually("a replay", async || {
        ask(&envoy, H1, &request).await.is_replay()
    })
    .await;
    assert_replayed(&envoy, &service, H1, &request, &response).await;
}

/// The release has shipped example files for Envoy. They must still work with today's module.
#[tokio::test(flavor = "multi_thread")]
async fn todays_module_runs_in_the_released_files() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    service.respond("/large", Reply::ok(vec![b'x'; 200_000]));

    assert_files_without_redis_work(&service).await;
    assert_files_for_redis_work(&service, &redis).await;
}

async fn assert_files_without_redis_work(service: &FakeService) {
    for file in [
        "envoy/embedded.yaml",
        "envoy/least-privilege.yaml",
        "envoy/detached.yaml",
    ] {
        println!("{file}");
        let bootstrap = PEER.bootstrap(file, Build::Today, service);
        let envoy = Envoy::shipped(bootstrap).native(false).start().await;

        assert_runs_once(&envoy, service, "/pay").await;
    }
}

async fn assert_files_for_redis_work(service: &FakeService, redis: &Redis) {
    let linked = PEER.bootstrap("envoy/redis.yaml", Build::Today, service);
    let envoy = start_linked(linked, &default_plugin(), Pace::PATIENT, redis.addr()).await;
    assert_runs_once(&envoy, service, "/pay").await;

    // Redis gets a large response in several writes, which may end after the client has it. So
    // the retry is repeated until the record is complete.
    let (key, request) = new_payment("/large");
    let response = ask(&envoy, H1, &request).await;
    let (retry, _) = ask_until_decided(&envoy, H1, &request).await;
    assert_eq!(
        (retry.replays(&response), service.executions_of(&key)),
        (true, 1)
    );
}

//! Today's module takes the place of a released one: in a running Envoy, and in the released files.

use std::net::SocketAddr;
use std::path::Path;

use serde_json::json;
use testkit::*;

use crate::build::{Build, VERSIONS, start_linked};

const H1: Protocol = Protocol::Http1;

/// An Envoy with the module of this release, to which an empty Wasm section named `release` is
/// added. Right after a release, today's module has the same bytes, and Envoy would not replace the
/// VM.
fn with_module_of(version: &'static str) -> envoy::Builder {
    let module = Build::Released(version).module();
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
async fn the_embedded_table_of_0_2_0_survives_the_swap() {
    assert_table_survives_the_swap("0.2.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_embedded_table_of_0_3_0_survives_the_swap() {
    assert_table_survives_the_swap("0.3.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_embedded_table_of_0_4_0_survives_the_swap() {
    assert_table_survives_the_swap("0.4.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_embedded_table_of_0_5_0_survives_the_swap() {
    assert_table_survives_the_swap("0.5.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_embedded_table_of_0_6_0_survives_the_swap() {
    assert_table_survives_the_swap("0.6.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_embedded_table_of_0_7_0_survives_the_swap() {
    assert_table_survives_the_swap("0.7.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_embedded_table_of_0_8_0_survives_the_swap() {
    assert_table_survives_the_swap("0.8.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_embedded_table_of_0_9_0_survives_the_swap() {
    assert_table_survives_the_swap("0.9.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_embedded_table_of_0_10_0_survives_the_swap() {
    assert_table_survives_the_swap("0.10.0").await;
}

/// Starts Envoy with the release, lets it write records, and swaps to today's module.
async fn assert_table_survives_the_swap(version: &'static str) {
    // A request runs while V8 compiles today's module, which on a busy machine outlasts a route's
    // usual timeout.
    let routes =
        vec![json!({"match": {"prefix": "/"}, "route": {"cluster": "origin", "timeout": "0s"}})];
    let (mut envoy, service) = with_module_of(version)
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

#[tokio::test(flavor = "multi_thread")]
async fn the_embedded_table_of_0_1_0_stays_in_use_until_the_namespace_changes() {
    let (mut envoy, service) = with_module_of("0.1.0").with_service().await;
    let (_, request) = new_payment("/pay");
    let response = ask(&envoy, H1, &request).await;

    let why = swap(&mut envoy).await.unwrap_err();
    assert!(why.contains("namespace"), "{why}");
    assert_replayed(&envoy, &service, H1, &request, &response).await;

    // With a new namespace, Envoy takes today's module.
    let with_namespace = |listener: &mut ListenerSpec| {
        listener.filter_mut().wasm = Wasm::Dist;
        listener.filter_mut().plugin["store"]["shared_data"] = json!({"namespace": "new"});
    };
    envoy.reload(with_namespace).await.unwrap();
    assert_runs_once(&envoy, &service, "/pay").await;
}

/// Adds the listeners and clusters of the link of 0.1.0, whose filters load the file `module`.
fn with_old_link(
    mut builder: envoy::Builder,
    module: &Path,
    redis: SocketAddr,
    service: &FakeService,
) -> envoy::Builder {
    let mut bootstrap =
        Build::Released("0.1.0").bootstrap("envoy/redis.yaml", Build::Today, service);
    replace_text(
        &mut bootstrap,
        Build::Today.module().to_str().unwrap(),
        module.to_str().unwrap(),
    );
    replace_text(
        &mut bootstrap,
        "@idempotency-redis",
        &format!("@{}", unique_key()),
    );
    replace_text(&mut bootstrap, "0.1s", Pace::STEADY.op_timeout);
    move_cluster(&mut bootstrap, "redis", redis);
    // The first listener and the first cluster are those of the clients and the service.
    let of_link =
        |kind: &str| bootstrap["static_resources"][kind].as_array().unwrap()[1..].to_vec();

    builder = of_link("listeners")
        .into_iter()
        .fold(builder, envoy::Builder::extra_listener);
    of_link("clusters")
        .into_iter()
        .fold(builder, envoy::Builder::extra_cluster)
        .internal_listeners()
}

/// The release still has a result in its outbox at the swap. Its VM spills that into Envoy's
/// shared data, and today's module writes it to Redis.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_in_the_legacy_outbox_is_made_after_the_swap() {
    for version in VERSIONS {
        for body_bytes in [200, 200_000] {
            println!("{body_bytes} B with version {version}");
            assert_owed_write_is_made(version, body_bytes).await;
        }
    }
}

/// Envoy reaches Redis through a relay, which is cut from before the response until after the swap.
async fn assert_owed_write_is_made(version: &'static str, body_bytes: usize) {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let relay = Relay::to(redis.addr()).await;
    let link_module = tempfile::NamedTempFile::new().unwrap();
    std::fs::copy(Build::Released(version).module(), &link_module).unwrap();
    let builder = with_module_of(version).plugin(on_redis(default_plugin(), Pace::STEADY));
    let builder = match version {
        "0.1.0" => with_old_link(builder, link_module.path(), relay.addr(), &service),
        _ => linked(builder, relay.addr(), Pace::STEADY),
    };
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

    // The link of 0.1.0 loads the module too, so it must be swapped as well.
    if version == "0.1.0" {
        std::fs::copy(Build::Today.module(), &link_module).unwrap();
        envoy.replace_link().await;
    }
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

/// Each release has shipped example files for Envoy. They must still work with today's module.
#[tokio::test(flavor = "multi_thread")]
async fn todays_module_runs_in_the_released_files() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    service.respond("/large", Reply::ok(vec![b'x'; 200_000]));

    assert_files_without_redis_work(&service).await;
    assert_files_for_redis_work(&service, &redis).await;
}

async fn assert_files_without_redis_work(service: &FakeService) {
    for (version, file) in [
        ("0.1.0", "envoy/embedded.yaml"),
        ("0.2.0", "envoy/embedded.yaml"),
        ("0.2.0", "envoy/least-privilege.yaml"),
        ("0.1.0", "envoy/detached.yaml"),
        ("0.2.0", "envoy/detached.yaml"),
        ("0.3.0", "envoy/embedded.yaml"),
        ("0.3.0", "envoy/least-privilege.yaml"),
        ("0.3.0", "envoy/detached.yaml"),
        ("0.4.0", "envoy/embedded.yaml"),
        ("0.4.0", "envoy/least-privilege.yaml"),
        ("0.4.0", "envoy/detached.yaml"),
        ("0.5.0", "envoy/embedded.yaml"),
        ("0.5.0", "envoy/least-privilege.yaml"),
        ("0.5.0", "envoy/detached.yaml"),
        ("0.6.0", "envoy/embedded.yaml"),
        ("0.6.0", "envoy/least-privilege.yaml"),
        ("0.6.0", "envoy/detached.yaml"),
        ("0.7.0", "envoy/embedded.yaml"),
        ("0.7.0", "envoy/least-privilege.yaml"),
        ("0.7.0", "envoy/detached.yaml"),
        ("0.8.0", "envoy/embedded.yaml"),
        ("0.8.0", "envoy/least-privilege.yaml"),
        ("0.8.0", "envoy/detached.yaml"),
        ("0.9.0", "envoy/embedded.yaml"),
        ("0.9.0", "envoy/least-privilege.yaml"),
        ("0.9.0", "envoy/detached.yaml"),
        ("0.10.0", "envoy/embedded.yaml"),
        ("0.10.0", "envoy/least-privilege.yaml"),
        ("0.10.0", "envoy/detached.yaml"),
    ] {
        println!("{file} of {version}");
        let bootstrap = Build::Released(version).bootstrap(file, Build::Today, service);
        let envoy = Envoy::shipped(bootstrap).native(false).start().await;

        assert_runs_once(&envoy, service, "/pay").await;
    }
}

async fn assert_files_for_redis_work(service: &FakeService, redis: &Redis) {
    for version in VERSIONS {
        println!("envoy/redis.yaml of {version}");
        let linked = Build::Released(version).bootstrap("envoy/redis.yaml", Build::Today, service);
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
}

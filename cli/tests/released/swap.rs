//! Today's module takes the place of a released one: in a running Envoy, and in the released files.

use serde_json::json;
use testkit::*;

use crate::build::{Build, VERSIONS, start_linked};

const H1: Protocol = Protocol::Http1;

fn with_module_of(version: &'static str) -> envoy::Builder {
    Envoy::builder().native(false).wasm(Wasm::File(Build::Released(version).module()))
}

async fn swap(envoy: &mut Envoy) -> Result<(), String> {
    envoy.reload(|listener| listener.filter_mut().wasm = Wasm::Dist).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_embedded_table_of_0_2_0_survives_the_swap() {
    let (mut envoy, origin) = with_module_of("0.2.0").drain_time_s(30).with_origin().await;
    origin
        .respond("/large", Reply::status(201).chunk(vec![b'x'; 200_000]))
        .respond("/fail", Reply::status(500));
    let mut completed = Vec::new();
    for path in ["/pay", "/large"].repeat(10) {
        let (_, request) = new_payment(path);
        completed.push((ask(&envoy, H1, &request).await, request));
    }
    let (failed_key, failed) = new_payment("/fail");
    assert_eq!(ask(&envoy, H1, &failed).await.status, 500);
    let running = Running::start(&envoy, &origin, H1, "/pay").await;

    swap(&mut envoy).await.unwrap();
    assert_eq!(ask(&envoy, H1, &running.request).await.kind(), refusal(409, "in-flight"));
    let (_, request, response) = running.finish().await;
    completed.push((response, request));
    for (response, request) in &completed {
        assert_replayed(&envoy, &origin, H1, request, response).await;
    }
    assert_eq!((ask(&envoy, H1, &failed).await.status, origin.executions_of(&failed_key)), (424, 1));
    assert_runs_once(&envoy, &origin, "/new").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_embedded_table_of_0_1_0_stays_in_use_until_the_namespace_changes() {
    let (mut envoy, origin) = with_module_of("0.1.0").with_origin().await;
    let (_, request) = new_payment("/pay");
    let response = ask(&envoy, H1, &request).await;
    let why = swap(&mut envoy).await.unwrap_err();
    assert!(why.contains("namespace"), "{why}");
    assert_replayed(&envoy, &origin, H1, &request, &response).await;
    let with_namespace = |listener: &mut ListenerSpec| {
        listener.filter_mut().wasm = Wasm::Dist;
        listener.filter_mut().plugin["store"]["shared_data"] = json!({"namespace": "new"});
    };
    envoy.reload(with_namespace).await.unwrap();
    assert_runs_once(&envoy, &origin, "/pay").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_0_2_0_owes_is_made_after_the_swap() {
    for size in [200, 200_000] {
        let redis = Redis::start().await;
        let relay = Relay::to(redis.addr()).await;
        let builder = with_module_of("0.2.0").plugin(on_redis(default_plugin(), Pace::STEADY));
        let (mut envoy, origin) = linked(builder, relay.addr(), Pace::STEADY).with_origin().await;
        let barrier = Barrier::new();
        origin.respond("/pay", Reply::status(201).wait(&barrier).chunk(vec![b'x'; size]));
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
        relay.lead_to(redis.addr());
        eventually("a replay", async || ask(&envoy, H1, &request).await.is_replay()).await;
        assert_replayed(&envoy, &origin, H1, &request, &response).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn todays_module_runs_in_the_released_files() {
    let (redis, origin) = (Redis::start().await, Origin::start().await);
    origin.respond("/large", Reply::ok(vec![b'x'; 200_000]));
    let bootstrap = |version, file| Build::Released(version).bootstrap(file, Build::Today, &origin);
    for (version, file) in [
        ("0.1.0", "envoy/embedded.yaml"),
        ("0.2.0", "envoy/embedded.yaml"),
        ("0.2.0", "envoy/least-privilege.yaml"),
        ("0.1.0", "envoy/detached.yaml"),
        ("0.2.0", "envoy/detached.yaml"),
    ] {
        println!("{file} of {version}");
        let envoy = Envoy::shipped(bootstrap(version, file)).native(false).start().await;
        assert_runs_once(&envoy, &origin, "/pay").await;
    }
    for version in VERSIONS {
        println!("envoy/redis.yaml of {version}");
        let linked = bootstrap(version, "envoy/redis.yaml");
        let envoy = start_linked(linked, &default_plugin(), Pace::PATIENT, redis.addr()).await;
        assert_runs_once(&envoy, &origin, "/pay").await;
        assert_runs_once(&envoy, &origin, "/large").await;
    }
}

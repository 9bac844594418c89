//! The steps of "Change the record format" in docs/operate/upgrade.md#change-the-configuration,
//! with Envoys of 0.1.0 and 0.2.0 left on the same Redis.
//!
//! Those releases can't read a compact record. They must refuse its retry, and never run it.

use serde_json::{Value, json};
use testkit::*;

use crate::BEFORE_0_3_0;
use crate::build::Build;

const H1: Protocol = Protocol::Http1;

/// A request that has run once.
struct Executed {
    key: String,
    request: Request,
    response: Response,
}

/// Lets the service answer the held request.
async fn finish(running: HeldRequest) -> Executed {
    let (key, request, response) = running.finish().await;
    Executed {
        key,
        request,
        response,
    }
}

/// Runs a request with a small response, one with a large response that compresses well, and one
/// that fails.
async fn execute_each(envoy: &Envoy) -> Vec<Executed> {
    let mut executed = Vec::new();
    for (path, status) in [("/pay", 200), ("/large", 201), ("/fail", 500)] {
        let (key, request) = new_payment(path);
        let response = ask(envoy, H1, &request).await;
        assert_eq!(response.status, status, "{path}");
        executed.push(Executed {
            key,
            request,
            response,
        });
    }
    envoy.settled().await;
    executed
}

/// Asserts that this Envoy answers each retry from its record: with a replay, or 424 after a 500.
async fn assert_read(envoy: &Envoy, service: &FakeService, executed: &[Executed]) {
    for Executed {
        key,
        request,
        response,
    } in executed
    {
        let (retry, _) = ask_until_decided(envoy, H1, request).await;
        let is_read = if response.status == 500 {
            retry.status == 424
        } else {
            retry.replays(response)
        };
        assert_eq!(
            (is_read, service.executions_of(key)),
            (true, 1),
            "{}: {}",
            request.path,
            retry.status
        );
    }
}

/// Asserts that each release refuses the retry, even one with `on_store_error: allow`.
async fn assert_refused(releases: &[Envoy], service: &FakeService, key: &str, request: &Request) {
    for (number, release) in releases.iter().enumerate() {
        let retry = ask(release, H1, request).await;
        assert_eq!(
            retry.kind(),
            refusal(503, "store-unavailable"),
            "Envoy {number}, {}",
            request.path
        );
    }
    assert_eq!(service.executions_of(key), 1, "{}", request.path);
}

/// Each version with each `on_store_error`.
async fn start_releases(redis: &Redis, service: &FakeService) -> Vec<Envoy> {
    let variants = BEFORE_0_3_0
        .into_iter()
        .flat_map(|version| [(version, "deny"), (version, "allow")]);
    all_at_once(variants.map(async |(version, on_store_error)| {
        let mut plugin = default_plugin();
        plugin["on_store_error"] = json!(on_store_error);
        Build::Released(version)
            .envoy(&plugin, Pace::PATIENT, redis.addr(), service)
            .await
    }))
    .await
}

fn with_format(format: &str) -> Value {
    let mut plugin = on_redis(default_plugin(), Pace::PATIENT);
    plugin["store"]["redis"]["format"] = json!(format);
    plugin
}

#[tokio::test(flavor = "multi_thread")]
async fn new_modules_then_compact_records_and_back_run_nothing_twice() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    service.respond("/large", Reply::status(201).chunk(vec![b'x'; 200_000]));
    service.respond("/fail", Reply::status(500));
    let releases = start_releases(&redis, &service).await;
    // `hashes` and `compact` collect the requests whose records have that format.
    let mut hashes = Vec::new();
    for release in &releases {
        hashes.extend(execute_each(release).await);
    }

    println!("step 1: today's module starts with the old configuration, and writes hashes");
    let builder = Envoy::builder()
        .native(false)
        .drain_time_s(30)
        .service_addr(service.addr());
    let builder = builder.plugin(on_redis(default_plugin(), Pace::PATIENT));
    let mut today = linked(builder, redis.addr(), Pace::PATIENT).start().await;
    hashes.extend(execute_each(&today).await);
    for envoy in releases.iter().chain([&today]) {
        assert_read(envoy, &service, &hashes).await;
    }

    println!("step 2: its format changes to compact");
    // A request that is claimed before the change keeps its hash.
    let running = HeldRequest::start(&today, &service, H1, "/pay").await;
    today.reload_listener(with_format("compact")).await.unwrap();
    hashes.push(finish(running).await);
    let mut compact = execute_each(&today).await;
    assert_read(&today, &service, &hashes).await;
    assert_read(&today, &service, &compact).await;
    // The releases can't read a compact record in flight either.
    let running = HeldRequest::start(&today, &service, H1, "/pay").await;
    assert_refused(&releases, &service, &running.key, &running.request).await;

    println!("step 3: its format changes back to hashes");
    today.reload_listener(with_format("hash")).await.unwrap();
    // The request that is still running keeps its compact record.
    assert_eq!(
        ask(&today, H1, &running.request).await.kind(),
        refusal(409, "in-flight")
    );
    compact.push(finish(running).await);
    hashes.extend(execute_each(&today).await);
    for Executed { key, request, .. } in &compact {
        assert_refused(&releases, &service, key, request).await;
    }
    assert_read(&today, &service, &compact).await;
    for envoy in releases.iter().chain([&today]) {
        assert_read(envoy, &service, &hashes).await;
    }
}

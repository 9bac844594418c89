//! A released module and today's share SQLite or PostgreSQL behind today's store service.
//!
//! `PEER` is the newest release in compat.rs, and today's build in main.rs.

use idempotency_sql_store::{Location, Purpose};
use serde_json::json;
use testkit::store_service::{CLUSTER, on_service, service_cluster};
use testkit::*;

use crate::PEER;
use crate::build::{Build, SECRETS, sealing};

const H1: Protocol = Protocol::Http1;
const MAX_RECORDS: usize = 64;

async fn serve(store: &str) -> StoreService {
    StoreService::ready(StoreService::command_on(store)).await
}

/// Starts an Envoy with this build's module. It seals its records, and has a quota of
/// `MAX_RECORDS`.
async fn envoy(
    build: Build,
    format: &str,
    service: &StoreService,
    fake_service: &FakeService,
) -> Envoy {
    let plugin = plugin_with(json!({"max_response_body_bytes": 1 << 20}));
    let mut plugin = on_service(sealing(plugin), CLUSTER, Pace::PATIENT);
    plugin["store"]["redis"]["format"] = json!(format);
    plugin["store"]["redis"]["max_records"] = json!(MAX_RECORDS);
    let builder = Envoy::builder()
        .native(false)
        .workers(1)
        .wasm(Wasm::File(build.module()))
        .plugin(plugin);
    let builder = SECRETS.iter().fold(builder, |builder, (name, value)| {
        builder.vm_env(name, value)
    });
    builder
        .extra_cluster(service_cluster(CLUSTER, &[service.addr()]))
        .service_addr(fake_service.addr())
        .start()
        .await
}

async fn assert_each_key_runs_once(store: &str) {
    let (service, fake_service) = tokio::join!(serve(store), FakeService::start());
    let (one, other) = tokio::join!(
        envoy(PEER, "compact", &service, &fake_service),
        envoy(Build::Today, "hash", &service, &fake_service)
    );
    fake_service
        .respond("/large", Reply::ok(Rng::new(1).bytes(700_000)))
        .respond("/fail", Reply::status(500));

    assert_each_replays_the_other(&one, &other, &fake_service).await;
    assert_racing_duplicates_run_once(&one, &other, &fake_service).await;
    assert_has_shares(&one, &fake_service).await;
}

/// Each Envoy replays what the other has run, and refuses the same key with another body.
async fn assert_each_replays_the_other(one: &Envoy, other: &Envoy, fake_service: &FakeService) {
    for (first, second) in [(one, other), (other, one)] {
        for path in ["/pay", "/large"] {
            let (_, request) = new_payment(path);
            let response = ask(first, H1, &request).await;
            assert_eq!(response.status, 200);
            first.settled().await;
            assert_replayed(second, fake_service, H1, &request, &response).await;
            assert_eq!(ask(second, H1, &request.body("amount=2")).await.status, 422);
        }
    }
}

/// Eight duplicates race through both Envoys, three times for each path. After a 500, a retry gets
/// 424.
async fn assert_racing_duplicates_run_once(one: &Envoy, other: &Envoy, fake_service: &FakeService) {
    for (path, status) in [("/pay", 200), ("/fail", 424)].repeat(3) {
        let (key, request) = new_payment(path);
        all_at_once(
            [one, other]
                .repeat(4)
                .into_iter()
                .map(|envoy| ask(envoy, H1, &request)),
        )
        .await;
        assert_eq!(
            ask_until_decided(one, H1, &request).await.0.status,
            status,
            "{path}"
        );
        assert_eq!(fake_service.executions_of(&key), 1, "{path}");
    }
}

/// A caller that has used up its share of the records is refused, and another is still served.
async fn assert_has_shares(envoy: &Envoy, fake_service: &FakeService) {
    let pay = async |account| {
        let (key, request) = new_payment("/pay");
        let response = ask(
            envoy,
            H1,
            &request
                .without("x-account-id")
                .header("x-account-id", account),
        )
        .await;
        (response, fake_service.executions_of(&key))
    };

    for _ in 0..MAX_RECORDS {
        pay("greedy").await;
    }

    let (refused, refused_runs) = pay("greedy").await;
    let (served, served_runs) = pay("modest").await;
    assert_eq!(
        (refused.kind(), refused_runs),
        (refusal(429, "over-share"), 0)
    );
    assert_eq!((served.status, served_runs), (200, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn sealed_and_large_responses_races_and_quotas_work_on_a_file() {
    let folder = tempfile::tempdir().unwrap();
    // The file is made a store first, as `run` would make it.
    let file = Location::parse("records.db", folder.path()).unwrap();
    file.serve(Purpose::Run, None)
        .unwrap()
        .engine
        .close(PATIENCE);
    assert_each_key_runs_once(&file.to_string()).await;
}

mod postgres {
    use testkit::{FakeService, PATIENCE, Postgres, StoreService, assert_runs_once};

    #[tokio::test(flavor = "multi_thread")]
    async fn the_newest_module_shows_the_size_of_the_store() {
        let server = Postgres::start();
        let mut command = StoreService::command_on(&server.url());
        command.arg("--store-limit=64MiB");
        let service = StoreService::ready(command).await;
        let fake_service = FakeService::start().await;
        let envoy = super::envoy(crate::PEER, "compact", &service, &fake_service).await;

        assert_runs_once(&envoy, &fake_service, "/pay").await;

        envoy.wait_metric("capacity.store_bytes", 1, PATIENCE).await;
        assert_eq!(envoy.metric("capacity.store_bytes_limit").await, 64 << 20);
        assert_eq!(envoy.metric("redis.eviction_unknown").await, 0);
        envoy.assert_sound().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn sealed_and_large_responses_races_and_quotas_work() {
        let server = Postgres::start();
        super::assert_each_key_runs_once(&server.url()).await;
    }
}

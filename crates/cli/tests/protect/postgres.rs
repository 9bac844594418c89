//! `protect` and `serve-store` with PostgreSQL.
//!
//! In the folder where `protect` ran, `serve-store` takes its database from `protected.yaml`.

use testkit::cli::Cli;
use testkit::{
    FakeService, Port, Postgres, Protocol, Redis, StoreService, ask, assert_replayed, eventually,
    exit, new_payment,
};

use super::{Folder, POSTGRES, RULES, without_writing};

#[tokio::test(flavor = "multi_thread")]
async fn after_a_refused_edit_a_restarted_store_service_has_the_same_records() {
    let postgres = Postgres::start();
    let applied = postgres.create_database("applied");
    let empty = postgres.create_database("empty");
    let port = Port::new();
    let folder = Folder::new(&[
        &format!("store: {applied}"),
        &format!("store_service: {}", port.addr()),
    ]);
    folder.edit(
        "idempotency.yaml",
        "rules:",
        "store: { redis: { key_prefix: 'shop:' } }\nrules:",
    );
    folder
        .run("protect")
        .expect(0, "next: idempotency run\n")
        .expect(0, "\n  idempotency serve-store");

    let mut store_service = folder.serve_store().await;
    let service = FakeService::start().await;
    let envoy = folder.start_envoy(&service).await;
    let (_, payment) = new_payment("/payments");
    let first = ask(&envoy, Protocol::Http1, &payment).await;
    assert!(first.ran(), "{first:?}");
    let is_stored = || folder.run("list --state completed").out.contains("shop:");
    eventually("the response is stored", async || is_stored()).await;

    // The settings now name an empty database, which `protect` refuses.
    folder.edit("idempotency.yaml", &applied, &empty);
    folder
        .run("protect")
        .expect(exit::FINDINGS, "[changed-store]");
    store_service.stop().await;
    let store_service = folder.serve_store().await;

    // The new service still serves the applied database, so the retry is replayed.
    assert!(
        store_service
            .log_text()
            .contains("has not applied your edits")
    );
    let is_back = async || ask(&envoy, Protocol::Http1, &payment).await.status != 503;
    eventually("Envoy reaches the store service", is_back).await;
    assert_replayed(&envoy, &service, Protocol::Http1, &payment, &first).await;
    folder
        .run("list --config protected.yaml")
        .expect(0, "shop:");
}

#[test]
fn the_store_service_refuses_what_contradicts_the_last_output() {
    let folder = Folder::protected(&[POSTGRES]);
    let with_variable = |name, value| {
        let serve_store = Cli::new(&["serve-store"]).current_dir(folder.0.path());
        serve_store.env(name, value).run()
    };

    with_variable("IDEMPOTENCY_STORE_URL", "postgres://shop@127.0.0.1:1/other").expect(
        exit::REFUSED,
        "IDEMPOTENCY_STORE_URL names another store than protected.yaml",
    );
    with_variable("IDEMPOTENCY_STORE_TOKEN", "s3cret")
        .expect(exit::USAGE, "the Envoy of protected.yaml sends no token");
}

/// Writes `protected.yaml` without `protect`. Returns the settings, which have no section `envoy`.
fn write_output_with_envoy_snippet(folder: &Folder) -> String {
    let rules = RULES.replace("  execution: detached\n", "");
    let settings =
        format!("store: {{ redis: {{ cluster: own, service: {{}}, timeout: 1s }} }}\n{rules}");
    folder.0.put("idempotency.yaml", &settings);
    let script = "envoy-snippet idempotency.yaml --into envoy.yaml --module idempotency.wasm \
                  --store-service 127.0.0.1:9000 --output protected.yaml";
    folder.run(script).expect(0, "");

    settings
}

/// The output of `envoy-snippet` doesn't say which database is behind the store service. So
/// `protect` has nothing to compare, and asks the database whether it has ever been served.
#[tokio::test]
async fn the_first_run_after_envoy_snippet_refuses_a_store_that_was_never_served() {
    let postgres = Postgres::start();
    let served = postgres.create_database("served");
    let empty = postgres.create_database("empty");
    let _store_service = StoreService::ready(StoreService::command_on(&served)).await;

    let folder = Folder::new(&[]);
    let settings = write_output_with_envoy_snippet(&folder);

    // The user moves to `protect`, and names the wrong database.
    let section = format!("envoy: {{ file: envoy.yaml, store: '{empty}' }}\n");
    folder
        .0
        .put("idempotency.yaml", &format!("{section}{settings}"));
    folder
        .run("serve-store")
        .expect(exit::USAGE, "doesn't name the store");
    without_writing(&folder, || folder.run("protect"))
        .expect(exit::FINDINGS, "envoy.store has no records");
    folder
        .protect_offline()
        .expect(exit::FINDINGS, "run this once without --offline");

    // An empty Redis behind a store service is refused as well.
    let redis = Redis::start().await;
    let empty_redis = format!(
        "store: 'redis://{}', store_service: '127.0.0.1:9000'",
        redis.addr()
    );
    folder.edit(
        "idempotency.yaml",
        &format!("store: '{empty}'"),
        &empty_redis,
    );
    folder
        .run("protect")
        .expect(exit::FINDINGS, "envoy.store has no records");

    // The database that the service has used is accepted.
    folder.edit(
        "idempotency.yaml",
        &empty_redis,
        &format!("store: '{served}'"),
    );
    let report = folder
        .run("protect --json")
        .expect(0, "make sure that envoy.store")
        .json();
    assert_eq!(report["findings"], serde_json::json!([]));
}

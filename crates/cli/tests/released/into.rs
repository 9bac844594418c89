//! The file that the newest release's `envoy-snippet --into` made of a user's bootstrap is still valid, and
//! today's module runs in it.
//!
//! The release's folder has the user's bootstrap, the rules, and the recorded output `into.yaml`.
//! The bootstrap's routes lead to the cluster `shop`, and retry a 5xx twice. The records are in the
//! embedded store.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use testkit::files::project;
use testkit::merge::parse_yaml;
use testkit::*;

use crate::build::{Build, NEWEST};
use crate::fixture::{command, fixture_file};

const H1: Protocol = Protocol::Http1;
/// The path by which the fixture loads the module.
const MODULE: &str = "dist/idempotency.wasm";

/// Runs `--into` on the rules and the bootstrap in the release's folder.
fn generate(build: Build) -> String {
    let folder = project(format!("crates/cli/tests/released/{NEWEST}"));
    let line = format!("envoy-snippet into-rules.yaml --into into-source.yaml --module {MODULE}");

    let output = command(build, &folder, &line);
    assert_eq!(output.code, 0, "{line}");
    output.text
}

/// What the release printed for the rules and the bootstrap in its folder.
async fn protected_bootstrap() -> PathBuf {
    let record = async |build| generate(build).into_bytes();
    fixture_file(NEWEST, "into.yaml", record).await
}

fn assert_valid(file: &Path) {
    let output = command(
        Build::Today,
        &project(""),
        &format!("validate --json {file:?}"),
    );
    let report = output.values().remove(0);

    let findings = report["files"][0]["findings"].as_array().unwrap();
    let has_error = findings
        .iter()
        .any(|finding| finding["severity"] == "error");
    assert_eq!((output.code, has_error), (0, false), "{report:#}");
}

fn read_bootstrap(file: &Path) -> Value {
    documents_of(file.to_str().unwrap()).remove(0)
}

async fn start_with_todays_module(mut bootstrap: Value, service: &FakeService) -> Envoy {
    replace_text(
        &mut bootstrap,
        MODULE,
        Build::Today.module().to_str().unwrap(),
    );
    move_cluster(&mut bootstrap, "shop", service.addr());
    Envoy::shipped(bootstrap).native(false).start().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bootstrap_that_a_release_protected_is_valid_and_runs_a_payment_once() {
    let file = protected_bootstrap().await;
    assert_valid(&file);

    let service = FakeService::start().await;
    let envoy = start_with_todays_module(read_bootstrap(&file), &service).await;
    assert_runs_once(&envoy, &service, "/payments").await;

    // The user's route would try this one three times.
    service.respond("/payments/fail", Reply::status(500));
    let (key, failing) = new_payment("/payments/fail");
    let first = ask(&envoy, H1, &failing).await;
    let retry = ask(&envoy, H1, &failing).await;
    assert_eq!(
        (first.status, retry.status, service.executions_of(&key)),
        (500, 424, 1)
    );
}

/// Replaces the embedded store of each plugin configuration with Redis, and leaves the rest as it
/// is.
fn use_redis_store(part: &mut Value) {
    match part {
        Value::String(text) if text.contains("\"shared_data\"") => {
            let plugin = serde_json::from_str(text).unwrap();
            *text = on_redis(plugin, Pace::PATIENT).to_string();
        }
        Value::Array(items) => items.iter_mut().for_each(use_redis_store),
        Value::Object(fields) => fields.values_mut().for_each(use_redis_store),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Starts a protected bootstrap with its records in Redis, where another Envoy can read them.
async fn start_on_redis(mut bootstrap: Value, redis: &Redis, service: &FakeService) -> Envoy {
    use_redis_store(&mut bootstrap);

    // The link's listener and clusters come from the shipped file.
    let with_link = shipped("envoy/redis.yaml", &[("redis", &[redis.addr()])]);
    for list in ["listeners", "clusters"] {
        let entries = with_link["static_resources"][list].as_array().unwrap();
        let link_parts = entries
            .iter()
            .filter(|entry| entry["name"].as_str().unwrap().contains("redis"));

        let own_entries = bootstrap["static_resources"][list].as_array_mut().unwrap();
        own_entries.extend(link_parts.cloned());
    }

    start_with_todays_module(bootstrap, service).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_regenerated_bootstrap_keeps_the_store_keys_and_fingerprints() {
    let redis = Redis::start().await;
    let service = FakeService::start().await;

    let released = read_bootstrap(&protected_bootstrap().await);
    let regenerated = parse_yaml(&generate(Build::Today));
    let (before, after) = tokio::join!(
        start_on_redis(released, &redis, &service),
        start_on_redis(regenerated, &redis, &service),
    );

    // The second direction is that of a rolling update, or of a rollback.
    for (paying, replaying) in [(&before, &after), (&after, &before)] {
        let key = unique_key();
        let payment = Request::post("/payments/7?currency=eur")
            .key(&key)
            .json(&json!({"amount": 1}));

        let first = ask(paying, H1, &payment).await;
        assert!(first.ran(), "{first:?}");
        assert_replayed(replaying, &service, H1, &payment, &first).await;

        let other = ask(replaying, H1, &payment.body(r#"{"amount":2}"#)).await;
        assert_eq!(other.kind(), refusal(422, "mismatch"));
        assert_eq!(service.executions_of(&key), 1);
    }
}

//! The file that a released `envoy-snippet --into` made of a user's bootstrap is still valid, and
//! today's module runs in it.
//!
//! The folder of each release from 0.5.0 on, which is `VERSIONS[4]`, has the user's bootstrap, the
//! rules, and the recorded output `into.yaml`. The bootstrap's routes lead to the cluster `shop`,
//! and retry a 5xx twice. The records are in the embedded store.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use testkit::files::project;
use testkit::merge::parse_yaml;
use testkit::*;

use crate::build::{Build, VERSIONS};
use crate::fixture::{command, fixture_file};

const H1: Protocol = Protocol::Http1;
/// The path by which the fixture loads the module.
const MODULE: &str = "dist/idempotency.wasm";

/// Runs `--into` on the rules and the bootstrap in a release's folder.
fn generate(build: Build, version: &str) -> String {
    let folder = project(format!("tests/system/released/{version}"));
    let line = format!("envoy-snippet into-rules.yaml --into into-source.yaml --module {MODULE}");

    let output = command(build, &folder, &line);
    assert_eq!(output.code, 0, "{version}: {line}");
    output.text
}

/// What the release printed for the rules and the bootstrap in its folder.
async fn protected_bootstrap(version: &'static str) -> PathBuf {
    let record = async |build| generate(build, version).into_bytes();
    fixture_file(version, "into.yaml", record).await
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
    for version in &VERSIONS[4..] {
        let file = protected_bootstrap(version).await;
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
            (500, 424, 1),
            "{version}"
        );
    }
}

/// The user's listener tells the execution listener the ID of the route that it has chosen. 0.6.0
/// and 0.7.0 computed those IDs in other ways than today. `validate` must explain each way in one
/// note.
#[tokio::test]
async fn the_route_ids_of_earlier_releases_get_a_note_and_no_warning() {
    for (version, says) in [("0.6.0", "their positions"), ("0.7.0", "leave out")] {
        let file = protected_bootstrap(version).await;
        let line = format!("validate --json {file:?}");
        let reports = command(Build::Today, &project(""), &line).values();
        let of_routes = |list: &str| -> Vec<&Value> {
            let all = reports[0]["files"][0][list].as_array().unwrap().iter();
            all.filter(|finding| finding["code"] == "execute-routes")
                .collect()
        };

        let notes = of_routes("notes");
        assert_eq!((notes.len(), of_routes("findings").len()), (1, 0));
        assert!(notes[0]["message"].as_str().unwrap().contains(says));
    }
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
    for version in &VERSIONS[4..] {
        let redis = Redis::start().await;
        let service = FakeService::start().await;

        let legacy = read_bootstrap(&protected_bootstrap(version).await);
        let regenerated = parse_yaml(&generate(Build::Today, version));
        let (before, after) = tokio::join!(
            start_on_redis(legacy, &redis, &service),
            start_on_redis(regenerated, &redis, &service),
        );

        // The second direction is that of a rolling update, or of a rollback.
        for (paying, replaying) in [(&before, &after), (&after, &before)] {
            let key = unique_key();
            let payment = Request::post("/payments/7?currency=eur")
                .key(&key)
                .json(&json!({"amount": 1}));

            let first = ask(paying, H1, &payment).await;
            assert!(first.ran(), "{version}: {first:?}");
            assert_replayed(replaying, &service, H1, &payment, &first).await;

            let other = ask(replaying, H1, &payment.body(r#"{"amount":2}"#)).await;
            assert_eq!(other.kind(), refusal(422, "mismatch"), "{version}");
            assert_eq!(service.executions_of(&key), 1, "{version}");
        }
    }
}

//! What 0.6.0 was the first to store: the mark of shadow mode, the reason `forgotten`, and the ring
//! of open records, a hash in Redis that lists the latest records that have failed or got a 424.

use std::convert::identity;
use std::net::SocketAddr;
use std::path::Path;

use serde_json::{Value, json};
use testkit::cli::Running;
use testkit::*;

use crate::build::{Build, VERSIONS, compact, labelled, prepared, sealing};
use crate::fixture::{Facts, assert_kept, command, fixture, fixture_file};
use crate::records::{EXACT, Setup};
use crate::{dump, serving};

/// The part of `VERSIONS` from 0.6.0 on.
const SINCE_0_6_0: std::ops::RangeFrom<usize> = 5..;

/// Each release has more facts than this. A fixture with fewer is incomplete.
const TOO_FEW_FACTS: usize = 50;
/// A UUIDv7 of 2022, which is older than any store's memory.
const OLD_KEY: &str = "017f22e2-79b0-7cc3-98c4-dc0c0c07398f";
/// The path and the key of each request. The first segment of a path is the name of its rule.
const CASES: [(&str, &str); 4] = [
    // These two leave records of shadow mode.
    ("/trial/paid", "trial-paid"),
    ("/trial/fail", "trial-fail"),
    // These two leave failed records: one by the service's 500, one as `forgotten`.
    ("/plain/fail", "plain-fail"),
    ("/dated/paid", OLD_KEY),
];
const SQLITE_FILE: &str = "records.db";

fn plugin() -> Value {
    labelled(json!({"rules": [
        rule_for("dated", json!({"key": {"format": "uuid7"}})),
        rule_for("trial", json!({"mode": "shadow"})),
        rule_for("plain", json!({})),
    ]}))
}

async fn start_fake_service() -> FakeService {
    let service = FakeService::start().await;
    service.respond("/trial/fail", Reply::status(500));
    service.respond("/plain/fail", Reply::status(500));
    service
}

/// Sends each request, and returns what it got and how often the service ran.
async fn send_each(proxy: SocketAddr, service: &FakeService) -> Facts {
    let mut facts = Facts::new();
    for (path, key) in CASES {
        let request = Request::post(path).key(key).body("amount=1");
        let response = send_once(proxy, Protocol::Http1, &request).await.unwrap();

        let runs = service.executions_of(key);
        facts.insert(format!(
            "{path} gets {:?} and runs {runs} times",
            response.kind()
        ));
    }
    facts
}

/// Adds what the command prints of each record. `store` has the arguments that lead to them.
fn describe_records(build: Build, folder: &Path, store: &str, facts: &mut Facts) {
    for line in [
        "list --state shadow",
        "list --state failed --rule dated",
        "list --state failed --rule plain",
        "list --summary",
    ] {
        let output = command(build, folder, &format!("{line} {store}"));
        assert_ne!(output.values(), [] as [Value; 0], "{line}");
        output.describe(line, &EXACT, facts);
    }
}

/// Waits until the store has two shadow records that have ended, and two failed records.
async fn wait_until_stored(build: Build, folder: &Path, store: &str) {
    eventually("all records have ended", async || {
        let records = command(build, folder, &format!("list {store}")).values();
        let ended = records
            .iter()
            .filter(|record| record["lease_remaining_ms"].is_null());
        ended.count() == CASES.len()
    })
    .await;
}

/// The ring counts its entries in the field `n`.
async fn count_ring_entries(setup: &Setup) -> u64 {
    let count = setup.redis.ask(&["HGET", dump::RING, "n"]).await;
    count.parse().unwrap_or_default()
}

/// Sends each request to a release, and dumps its records and its ring.
async fn record_in_redis(setup: &Setup, build: Build) -> String {
    let service = start_fake_service().await;
    let envoy = setup.envoy(build, &service).await;
    send_each(envoy.addr(), &service).await;

    wait_until_stored(build, setup.folder(), &setup.arguments("")).await;

    // All cases but `/trial/paid` fail.
    eventually(
        "the ring has all failures, also that of shadow mode",
        async || count_ring_entries(setup).await >= 3,
    )
    .await;
    dump::take_with_ring(&setup.redis).await
}

/// Adds the records that `list` finds by the ring alone.
async fn describe_ring(setup: &Setup, build: Build, facts: &mut Facts) {
    // The ring is read only in a large store.
    let fill = "for n = 1, 10000 do redis.call('SET', 'other:' .. n, '') end return 'filled'";
    setup.redis.ask(&["EVAL", fill, "0"]).await;

    let line = setup.arguments("list --state failed");
    let output = prepared(build, setup.folder(), &line).output().unwrap();
    let messages = String::from_utf8(output.stderr).unwrap();
    let hints: Vec<&str> = messages
        .lines()
        .filter_map(|line| line.strip_prefix("so far: ")?.split(' ').next())
        .collect();

    // The two are the failed records of the enforced rules, `plain` and `dated`.
    assert_eq!(hints.len(), 2, "{messages}");
    facts.extend(hints.iter().map(|key| format!("the ring names {key}")));
}

async fn observe_in_redis(setup: &Setup, build: Build, records: &str) -> Facts {
    dump::restore(&setup.redis, records, None).await;
    let mut facts = Facts::new();
    describe_records(build, setup.folder(), &setup.arguments(""), &mut facts);
    describe_ring(setup, build, &mut facts).await;
    let legacy_entries = count_ring_entries(setup).await;

    // The build answers retries from the release's records.
    let service = start_fake_service().await;
    let envoy = setup.envoy(build, &service).await;
    facts.extend(send_each(envoy.addr(), &service).await);
    envoy.wait_metric("shadow.replayed", 1, PATIENCE).await;
    envoy
        .wait_metric("shadow.failed_replies", 1, PATIENCE)
        .await;
    // An old key would get 424 without a record too, and this metric would count that. So 0 shows
    // that the 424 came from the release's record.
    assert_eq!(envoy.metric("retained.forgotten").await, 0);

    eventually("the build adds entries to the release's ring", async || {
        count_ring_entries(setup).await > legacy_entries
    })
    .await;
    facts
}

/// `name` is that of the fixture, and `change` gives the configuration its format of records.
async fn assert_marks_open(name: &str, change: fn(Value) -> Value) {
    for version in &VERSIONS[SINCE_0_6_0] {
        let setup = Setup::new(&change(plugin())).await;
        let record = async |build| record_in_redis(&setup, build).await;
        let records = fixture(version, name, record).await;

        let observe = async |build| observe_in_redis(&setup, build, &records).await;
        assert!(assert_kept(version, &format!("{name}-read"), observe).await > TOO_FEW_FACTS);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn marked_hashes_and_their_ring_are_read_as_the_release_read_them() {
    assert_marks_open("marks", identity).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn marked_compact_records_and_their_ring_are_read_as_the_release_read_them() {
    assert_marks_open("marks-compact", |plugin| compact(sealing(plugin))).await;
}

/// Starts `run` on the SQLite file in `folder`. PostgreSQL has the same bytes in its rows.
async fn start_on_file(build: Build, folder: &Path, service: &FakeService) -> Running {
    std::fs::write(folder.join("plugin.json"), plugin().to_string()).unwrap();
    let line = format!(
        "run --config plugin.json --upstream http://{} --listen 127.0.0.1:0 --store {SQLITE_FILE}",
        service.addr()
    );
    serving::start_run(build, folder, &line).await
}

#[tokio::test(flavor = "multi_thread")]
async fn marked_rows_are_read_as_the_release_read_them() {
    let store = format!("--json --store {SQLITE_FILE}");
    let record = async |build| {
        let folder = tempfile::tempdir().unwrap();
        let service = start_fake_service().await;
        let mut run = start_on_file(build, folder.path(), &service).await;
        send_each(run.addr, &service).await;
        wait_until_stored(build, folder.path(), &store).await;

        // An orderly stop moves SQLite's log into the file.
        serving::stop(&mut run.process, "run", &mut Facts::new()).await;
        std::fs::read(folder.path().join(SQLITE_FILE)).unwrap()
    };

    for version in &VERSIONS[SINCE_0_6_0] {
        let legacy = fixture_file(version, "marks.sqlite", record).await;
        let observe = async |build| {
            let folder = tempfile::tempdir().unwrap();
            dump::restore_sqlite(&legacy, &folder.path().join(SQLITE_FILE));
            let service = start_fake_service().await;
            let mut run = start_on_file(build, folder.path(), &service).await;

            let mut facts = send_each(run.addr, &service).await;
            describe_records(build, folder.path(), &store, &mut facts);
            serving::stop(&mut run.process, "run", &mut facts).await;
            facts
        };
        assert!(assert_kept(version, "marks-sqlite-read", observe).await > TOO_FEW_FACTS);
    }
}

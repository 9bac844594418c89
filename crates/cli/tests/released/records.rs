//! The records that a released filter left in Redis get the same responses, and the same output of
//! the command.

use std::convert::identity;
use std::path::Path;

use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::*;

use crate::build::{Build, compact, labelled, linked, sealing};
use crate::dump;
use crate::fixture::{Facts, assert_kept, command, describe, fixture};

/// The cases whose request has ended when the records are dumped.
const ENDED: [&str; 8] = [
    "completed",
    "binary",
    "empty",
    "redirect",
    "tombstone",
    "status",
    "reset",
    "resolved",
];
/// The cases whose request the service still holds then.
const HELD: [&str; 2] = ["running", "abandoned"];
/// Each release has more facts than this about its records. A fixture with fewer is incomplete.
const TOO_FEW_FACTS: usize = 200;
/// The members of the command's output whose values don't depend on the time.
pub const EXACT: [&str; 20] = [
    "state",
    "attempt",
    "reason",
    "fingerprint",
    "fingerprint_version",
    "format",
    "rule",
    "status",
    "headers",
    "tombstone",
    "body",
    "body_hex",
    "body_bytes",
    "sealed_with",
    "done",
    "count",
    "trailers",
    "name",
    "message",
    "labels",
];

/// Each is the path and the key of a request, and says what its record holds.
fn cases() -> impl Iterator<Item = &'static str> {
    ENDED.into_iter().chain(HELD)
}

pub fn request(case: &str) -> Request {
    Request::post(&format!("/{case}"))
        .key(case)
        .body("amount=1")
}

/// A Redis, and the plugin configuration of its records.
pub struct Setup {
    pub redis: Redis,
    pub plugin: Value,
    folder: TempDir,
}

impl Setup {
    pub async fn new(plugin: &Value) -> Self {
        let plugin = linked(plugin, Pace::PATIENT);
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("plugin.json"), plugin.to_string()).unwrap();
        std::fs::write(folder.path().join("body"), "paid by hand").unwrap();
        Self {
            redis: Redis::start().await,
            plugin,
            folder,
        }
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The arguments that lead to this Redis, and for a line with `--key` to the caller's record.
    pub fn arguments(&self, line: &str) -> String {
        let scope = if line.contains("--key ") {
            "--config plugin.json --scope x-account-id=alice"
        } else {
            ""
        };
        format!(
            "{line} --json --redis redis://{} {scope}",
            self.redis.addr()
        )
    }

    pub async fn envoy(&self, build: Build, service: &FakeService) -> Envoy {
        build
            .envoy(&self.plugin, Pace::PATIENT, self.redis.addr(), service)
            .await
    }

    /// Sends each request to a release, and dumps its records.
    async fn record(&self, build: Build) -> String {
        let service = FakeService::start().await;
        let created = || Reply::status(201).header("location", "/pay/7");
        service.respond(
            "/completed",
            created()
                .header("x-note", "a")
                .header("x-note", "b")
                .chunk("paid"),
        );
        service.respond("/binary", created().chunk(Vec::from_iter(0..=255_u8)));
        service.respond("/empty", Reply::status(204));
        service.respond("/redirect", Reply::status(307).header("location", "/other"));
        // The body is larger than the rule's `max_response_body_bytes`, 1000.
        service.respond("/tombstone", created().chunk(vec![b'x'; 2000]));
        service
            .respond("/status", Reply::status(500))
            .respond("/resolved", Reply::status(500));
        service.respond("/reset", Reply::hang_up());

        let envoy = self.envoy(build, &service).await;
        for case in ENDED {
            ask(&envoy, Protocol::Http1, &request(case)).await;
        }
        envoy.settled().await;

        let resolve = self.arguments("resolve --key resolved --status 201 --body body --yes");
        assert_eq!(command(build, self.folder(), &resolve).code, 0);

        // Both stay in flight. `restore` ends the lease of the abandoned one.
        let mut running = Vec::new();
        for case in HELD {
            let barrier = service.hold(&format!("/{case}"));
            running.push(begin(&envoy, Protocol::Http1, &request(case)).await);
            barrier.wait_arrived(1, PATIENCE).await;
        }

        dump::take(&self.redis).await
    }

    /// Loads the dump into Redis, and ends the lease of the record `abandoned`.
    async fn restore(&self, dump: &str) {
        let found = command(
            Build::Today,
            self.folder(),
            &self.arguments("inspect --key abandoned"),
        )
        .values();
        dump::restore(&self.redis, dump, found[0]["redis_key"].as_str()).await;
    }

    /// What a retry and another request with its key get, and how often the service runs.
    async fn responses(&self, build: Build, dump: &str, facts: &mut Facts) {
        self.restore(dump).await;
        let service = FakeService::start().await;
        let envoy = self.envoy(build, &service).await;

        for case in cases() {
            let other = ask(&envoy, Protocol::Http1, &request(case).body("amount=2")).await;
            // The key of a 307 may be used for the request that follows it.
            if case != "redirect" {
                facts.insert(format!("{case}: another request gets {:?}", other.kind()));
            }

            let before = service.executions_of(case);
            let retry = match case {
                "abandoned" => {
                    ask_until_decided(&envoy, Protocol::Http1, &request(case))
                        .await
                        .0
                }
                _ => ask(&envoy, Protocol::Http1, &request(case)).await,
            };
            let runs = service.executions_of(case) - before;

            // Only the abandoned record is taken over, so only its retry runs.
            assert_eq!(
                runs,
                usize::from(case == "abandoned"),
                "{build:?} {case}: {retry:?}"
            );

            facts.insert(format!(
                "{case}: a retry gets {:?} and runs {runs} times",
                retry.kind()
            ));
            if retry.problem_type().is_some() {
                describe(
                    &format!("{case}: problem "),
                    &retry.json(),
                    &["status", "reason", "original_status"],
                    facts,
                );
            } else if retry.is_replay() {
                facts.insert(format!(
                    "{case}: the replay has the body \"{}\"",
                    retry.body.escape_ascii()
                ));
            }

            for name in ["location", "x-note"] {
                let values: Vec<_> = retry
                    .header_lines(name)
                    .into_iter()
                    .map(String::from_utf8_lossy)
                    .collect();
                facts.extend((!values.is_empty()).then(|| format!("{case}: {name} is {values:?}")));
            }
        }

        let takeover = service.requests().pop().unwrap();
        facts.insert(format!(
            "abandoned: the attempt is {:?}",
            takeover.header("x-idempotency-attempt")
        ));
    }

    /// What the command prints. Each change is to a record of its own.
    async fn outputs(&self, build: Build, version: &str, dump: &str, facts: &mut Facts) {
        self.restore(dump).await;
        let mut lines: Vec<String> = cases()
            .map(|case| format!("inspect --key {case} --show-body"))
            .collect();
        lines.extend(
            [
                "inspect --key absent",
                "list --state failed",
                "list --limit 1 --state abandoned",
                "forget --key completed",
                "forget --key running --yes",
                "forget --key completed --yes --owner 00",
                "forget --key reset --yes",
                "resolve --key status --status 201 --body body --header set-cookie:a --yes",
                "resolve --key abandoned --release --yes",
            ]
            .map(str::to_owned),
        );
        if version != "0.1.0" {
            lines.extend(
                [
                    "list --summary",
                    "inspect --key binary --show-body --reveal",
                ]
                .map(str::to_owned),
            );
        }

        for line in lines {
            // What `list` printed in 0.1.0 needs `--object` today.
            let needs_flag =
                build == Build::Today && version == "0.1.0" && line.starts_with("list");
            let arguments = self.arguments(&line) + if needs_flag { " --object" } else { "" };
            command(build, self.folder(), &arguments).describe(&line, &EXACT, facts);
        }

        let nowhere = Port::new();
        let unreachable = command(
            build,
            self.folder(),
            &format!("list --json --redis redis://{}", nowhere.addr()),
        );
        unreachable.describe("list without Redis", &[], facts);
    }
}

/// `name` is that of the fixture, and `change` gives the configuration what that name says.
async fn assert_records_open(version: &'static str, name: &str, change: fn(Value) -> Value) {
    // The fixtures were recorded under `takeover`, which also shows that an old claim can be taken
    // over.
    let rule = json!({"max_response_body_bytes": 1000, "on_abandoned": "takeover"});
    let setup = Setup::new(&change(plugin_with(rule))).await;
    let dump = fixture(version, name, async |build| setup.record(build).await).await;
    let observe = async |build| {
        let mut facts = Facts::new();
        setup.outputs(build, version, &dump, &mut facts).await;
        setup.responses(build, &dump, &mut facts).await;
        facts
    };

    let fact_count = assert_kept(version, &format!("{name}-read"), observe).await;
    assert!(fact_count > TOO_FEW_FACTS);
}

/// The list is that of docs/deploy/redis.md in 0.2.0.
#[tokio::test(flavor = "multi_thread")]
async fn the_released_rights_of_a_redis_user_are_enough() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let rights = "-@all +eval +evalsha +time +hmget +hget +exists +hset +hdel +del +pexpire +info";
    redis
        .ask(
            &format!("ACL SETUSER default {rights}")
                .split(' ')
                .collect::<Vec<_>>(),
        )
        .await;

    service
        .respond("/large", Reply::ok(vec![b'x'; 200_000]))
        .respond("/fail", Reply::status(500));
    service.respond("/release", Reply::status(429));
    let envoy = Build::Today
        .envoy(&default_plugin(), Pace::PATIENT, redis.addr(), &service)
        .await;

    // Each row has a path, the status of its retry, and the runs. A 500 blocks the key, and a 429
    // releases it.
    for (path, status, runs) in [
        ("/pay", 200, 1),
        ("/large", 200, 1),
        ("/fail", 424, 1),
        ("/release", 429, 2),
    ] {
        let (key, request) = new_payment(path);
        ask(&envoy, Protocol::Http1, &request).await;
        let (retry, _) = ask_until_decided(&envoy, Protocol::Http1, &request).await;
        assert_eq!(
            (retry.status, service.executions_of(&key)),
            (status, runs),
            "{path}"
        );
    }

    envoy.assert_sound().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_records_of_0_1_0_are_read_as_in_that_release() {
    assert_records_open("0.1.0", "records", identity).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_records_of_0_2_0_are_read_as_in_that_release() {
    assert_records_open("0.2.0", "records", identity).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_records_of_0_2_0_are_read_as_in_that_release() {
    assert_records_open("0.2.0", "sealed", sealing).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_records_of_0_3_0_are_read_as_in_that_release() {
    assert_records_open("0.3.0", "records", identity).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_records_of_0_3_0_are_read_as_in_that_release() {
    assert_records_open("0.3.0", "sealed", sealing).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_compact_records_of_0_3_0_are_read_as_in_that_release() {
    assert_records_open("0.3.0", "compact", compact).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_compact_records_of_0_3_0_are_read_as_in_that_release() {
    assert_records_open("0.3.0", "compact-sealed", |plugin| compact(sealing(plugin))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_records_of_0_4_0_are_read_with_their_labels() {
    assert_records_open("0.4.0", "records", labelled).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_records_of_0_4_0_are_read_with_their_labels() {
    assert_records_open("0.4.0", "sealed", |plugin| sealing(labelled(plugin))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_compact_records_of_0_4_0_are_read_with_their_labels() {
    assert_records_open("0.4.0", "compact", |plugin| compact(labelled(plugin))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_compact_records_of_0_4_0_are_read_with_their_labels() {
    assert_records_open("0.4.0", "compact-sealed", |plugin| {
        compact(sealing(labelled(plugin)))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_records_of_0_5_0_are_read_with_their_labels() {
    assert_records_open("0.5.0", "records", labelled).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_records_of_0_5_0_are_read_with_their_labels() {
    assert_records_open("0.5.0", "sealed", |plugin| sealing(labelled(plugin))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_compact_records_of_0_5_0_are_read_with_their_labels() {
    assert_records_open("0.5.0", "compact", |plugin| compact(labelled(plugin))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_compact_records_of_0_5_0_are_read_with_their_labels() {
    assert_records_open("0.5.0", "compact-sealed", |plugin| {
        compact(sealing(labelled(plugin)))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_records_of_0_6_0_are_read_with_their_labels() {
    assert_records_open("0.6.0", "records", labelled).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_records_of_0_6_0_are_read_with_their_labels() {
    assert_records_open("0.6.0", "sealed", |plugin| sealing(labelled(plugin))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_compact_records_of_0_6_0_are_read_with_their_labels() {
    assert_records_open("0.6.0", "compact", |plugin| compact(labelled(plugin))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_compact_records_of_0_6_0_are_read_with_their_labels() {
    assert_records_open("0.6.0", "compact-sealed", |plugin| {
        compact(sealing(labelled(plugin)))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_records_of_0_7_0_are_read_with_their_labels() {
    assert_records_open("0.7.0", "records", labelled).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_records_of_0_7_0_are_read_with_their_labels() {
    assert_records_open("0.7.0", "sealed", |plugin| sealing(labelled(plugin))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_compact_records_of_0_7_0_are_read_with_their_labels() {
    assert_records_open("0.7.0", "compact", |plugin| compact(labelled(plugin))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_compact_records_of_0_7_0_are_read_with_their_labels() {
    assert_records_open("0.7.0", "compact-sealed", |plugin| {
        compact(sealing(labelled(plugin)))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_records_of_0_8_0_are_read_with_their_labels() {
    assert_records_open("0.8.0", "records", labelled).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_records_of_0_8_0_are_read_with_their_labels() {
    assert_records_open("0.8.0", "sealed", |plugin| sealing(labelled(plugin))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_compact_records_of_0_8_0_are_read_with_their_labels() {
    assert_records_open("0.8.0", "compact", |plugin| compact(labelled(plugin))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_compact_records_of_0_8_0_are_read_with_their_labels() {
    assert_records_open("0.8.0", "compact-sealed", |plugin| {
        compact(sealing(labelled(plugin)))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_records_of_0_9_0_are_read_with_their_labels() {
    assert_records_open("0.9.0", "records", labelled).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_records_of_0_9_0_are_read_with_their_labels() {
    assert_records_open("0.9.0", "sealed", |plugin| sealing(labelled(plugin))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_compact_records_of_0_9_0_are_read_with_their_labels() {
    assert_records_open("0.9.0", "compact", |plugin| compact(labelled(plugin))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_compact_records_of_0_9_0_are_read_with_their_labels() {
    assert_records_open("0.9.0", "compact-sealed", |plugin| {
        compact(sealing(labelled(plugin)))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_records_of_0_10_0_are_read_with_their_labels() {
    assert_records_open("0.10.0", "records", labelled).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_records_of_0_10_0_are_read_with_their_labels() {
    assert_records_open("0.10.0", "sealed", |plugin| sealing(labelled(plugin))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_compact_records_of_0_10_0_are_read_with_their_labels() {
    assert_records_open("0.10.0", "compact", |plugin| compact(labelled(plugin))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_compact_records_of_0_10_0_are_read_with_their_labels() {
    assert_records_open("0.10.0", "compact-sealed", |plugin| {
        compact(sealing(labelled(plugin)))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_records_of_0_11_0_are_read_with_their_labels() {
    assert_records_open("0.11.0", "records", labelled).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_records_of_0_11_0_are_read_with_their_labels() {
    assert_records_open("0.11.0", "sealed", |plugin| sealing(labelled(plugin))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_compact_records_of_0_11_0_are_read_with_their_labels() {
    assert_records_open("0.11.0", "compact", |plugin| compact(labelled(plugin))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_compact_records_of_0_11_0_are_read_with_their_labels() {
    assert_records_open("0.11.0", "compact-sealed", |plugin| {
        compact(sealing(labelled(plugin)))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_records_of_0_12_0_are_read_with_their_labels() {
    assert_records_open("0.12.0", "records", labelled).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_records_of_0_12_0_are_read_with_their_labels() {
    assert_records_open("0.12.0", "sealed", |plugin| sealing(labelled(plugin))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_compact_records_of_0_12_0_are_read_with_their_labels() {
    assert_records_open("0.12.0", "compact", |plugin| compact(labelled(plugin))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_compact_records_of_0_12_0_are_read_with_their_labels() {
    assert_records_open("0.12.0", "compact-sealed", |plugin| {
        compact(sealing(labelled(plugin)))
    })
    .await;
}

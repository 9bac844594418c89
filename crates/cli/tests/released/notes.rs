//! What 0.7.0 was the first to store: the note of `run` in Redis and in PostgreSQL, which lists the
//! configurations whose records may still exist. An SQLite file has that list in a table.
//!
//! A recorded store has two configurations. They differ only in the name of their rule, which says
//! how their instance has ended, and which a refusal repeats.
//!
//! Since 0.12.0, a store also keeps the changes of a scope that the user has accepted.

use std::path::PathBuf;
use std::time::SystemTime;

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tempfile::TempDir;
use testkit::cli::exit;
use testkit::cli::{Running, url};
use testkit::files::read;
use testkit::manifests::edit;
use testkit::*;

use crate::build::{Build, VERSIONS};
use crate::fixture::{Facts, SINCE_0_12_0, assert_kept, command, fixture, fixture_file};
use crate::{dump, serving};

/// The part of `VERSIONS` from 0.7.0 on.
const SINCE_0_7_0: std::ops::RangeFrom<usize> = 6..;

/// Each release has more facts than this. A fixture with fewer is incomplete.
const TOO_FEW_FACTS: usize = 10;
const FALLBACK: &str = "Envoy has the settings that were enforced last";
/// The rule of each recorded configuration, and the key of its payment.
const RULES: [&str; 2] = ["stopped", "killed"];
const CONFIG_FILE: &str = "plugin.json";
const NOTE_KEY: &str = "idem:run-configurations";
const SQLITE_FILE: &str = "records.db";
/// How long ago a restored note was written. The lease of the killed instance has ended since.
const NOTE_AGE_MS: u64 = 3_600_000;

/// A service, and the folder with its configuration.
struct RunSetup {
    service: FakeService,
    folder: TempDir,
}

/// The scope of both recorded configurations. A note has only a digest of its constant.
fn recorded_scope() -> Value {
    json!([{"header": "x-account-id"}, {"constant": "shop"}])
}

/// The scope that replaces the recorded one.
fn changed_scope() -> Value {
    json!([{"header": "x-account-id"}])
}

fn payment(key: &str) -> Request {
    Request::post("/pay").key(key).body("amount=1")
}

fn digest(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

impl RunSetup {
    async fn new() -> Self {
        Self {
            service: FakeService::start().await,
            folder: tempfile::tempdir().unwrap(),
        }
    }

    fn config_file(&self) -> PathBuf {
        self.folder.path().join(CONFIG_FILE)
    }

    /// Writes a configuration with one rule.
    fn configure(&self, rule: &str, scope: &Value) {
        let config = json!({"rules": [{"name": rule, "scope": scope}]});
        std::fs::write(self.config_file(), config.to_string()).unwrap();
    }

    fn run_line(&self, store: &str, upstream: &FakeService) -> String {
        format!(
            "run --config {:?} --upstream {} --listen 127.0.0.1:0 --store {store}",
            self.config_file(),
            url(upstream)
        )
    }

    async fn start(&self, build: Build, store: &str) -> Running {
        let line = self.run_line(store, &self.service);
        serving::start_run(build, self.folder.path(), &line).await
    }

    /// Pays once under each configuration.
    async fn record(&self, build: Build, store: &str) {
        for (index, rule) in RULES.into_iter().enumerate() {
            self.configure(rule, &recorded_scope());
            let mut run = self.start(build, store).await;
            assert!(run.ask(&payment(rule)).await.ran());

            let line = format!("list --state completed --json --store {store}");
            eventually("the response is stored", async || {
                command(build, self.folder.path(), &line).values().len() > index
            })
            .await;

            // Only an orderly stop moves SQLite's log into the file.
            if rule == "killed" && store != SQLITE_FILE {
                run.process.kill();
            } else {
                serving::stop(&mut run.process, "run", &mut Facts::new()).await;
            }
        }
    }

    /// Pays under the recorded scope, and then accepts the changed one. That start takes no payment,
    /// so the store keeps nothing of it but the acceptance.
    async fn record_acceptance(&self, build: Build, store: &str) {
        self.configure("pay", &recorded_scope());
        let mut run = self.start(build, store).await;
        assert!(run.ask(&payment("before")).await.ran());
        serving::stop(&mut run.process, "run", &mut Facts::new()).await;

        self.configure("pay", &changed_scope());
        let line = self.run_line(store, &self.service) + " --allow changed-scope";
        let mut run = serving::start_run(build, self.folder.path(), &line).await;
        serving::stop(&mut run.process, "run", &mut Facts::new()).await;
    }

    /// Asserts that today's `run` doesn't give Envoy this `scope` in front of `upstream`.
    async fn assert_scope_is_refused(&self, scope: &Value, store: &str, upstream: &FakeService) {
        self.configure("pay", scope);
        let mut run = serving::start(
            Build::Today,
            self.folder.path(),
            &self.run_line(store, upstream),
        );

        eventually("the start ends, or falls back", async || {
            run.exited().is_some() || run.output().contains(FALLBACK)
        })
        .await;
        assert!(run.output().contains("another scope"), "{}", run.output());
        if !run.output().contains(FALLBACK) {
            assert_eq!(
                run.exit_code().await,
                Some(exit::REFUSED),
                "{}",
                run.output()
            );
        }
        serving::stop(&mut run, "run", &mut Facts::new()).await;
    }

    /// Asserts that today's `run` starts with the changed scope in front of `upstream`, without
    /// `--allow`, and runs a payment once.
    async fn assert_changed_scope_is_accepted(&self, store: &str, upstream: &FakeService) {
        self.configure("pay", &changed_scope());
        let line = self.run_line(store, upstream);
        let mut run = serving::start_run(Build::Today, self.folder.path(), &line).await;

        assert!(run.ask(&payment("after")).await.ran());
        eventually("a retry is replayed", async || {
            run.ask(&payment("after")).await.is_replay()
        })
        .await;
        assert_eq!(upstream.executions_of("after"), 1);
        assert!(!run.output().contains(FALLBACK), "{}", run.output());
        serving::stop(&mut run.process, "run", &mut Facts::new()).await;
    }

    /// Moves a recorded note to the present, and gives it this setup's upstream and file. The note
    /// must have so many `configurations`.
    fn adopt(&self, note: &str, configurations: usize) -> String {
        let mut note: Value = serde_json::from_str(note).unwrap();
        let entries = note["entries"].as_array_mut().unwrap();
        assert_eq!(entries.len(), configurations);

        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis();
        let written = u64::try_from(now).unwrap() - NOTE_AGE_MS;
        let recorded = entries[0]["since"].as_u64().unwrap();
        // The first entry gets the age `NOTE_AGE_MS`, and all other times keep their distance from
        // it.
        let shift = |time: &mut Value| match time.as_u64().unwrap() {
            0 => {}
            millis => *time = json!(millis - recorded + written),
        };

        let machine = read("/proc/sys/kernel/hostname");
        let file = format!("{machine}{}", self.config_file().display());
        for entry in entries {
            entry["upstream"] = json!(digest(&url(&self.service)));
            entry["files"][0] = json!(digest(&file));

            for time in ["since", "seen", "expires"] {
                shift(&mut entry[time]);
            }
            let leases = entry["leases"].as_object_mut().unwrap();
            leases.values_mut().for_each(shift);

            if let Some(Value::Object(accepted)) = entry.get_mut("accepted") {
                accepted.values_mut().for_each(shift);
            }
        }
        note.to_string()
    }

    /// Starts with a changed scope. `run` must name each recorded configuration, and keep their scope.
    async fn observe_changed_scope(
        &self,
        build: Build,
        store: &str,
        upstream: &FakeService,
    ) -> Facts {
        self.configure("slip", &changed_scope());
        let line = self.run_line(store, upstream);

        // A shared store has only a digest of the recorded scope's constant, so no start can fall back.
        let (mut fallen_back, mut refused);
        let run = if store == SQLITE_FILE {
            fallen_back = serving::start_run(build, self.folder.path(), &line).await;
            let run = &mut fallen_back;
            run.wait_output(FALLBACK).await;
            for rule in RULES {
                assert!(run.ask(&payment(rule)).await.is_replay(), "{rule}");
                assert_eq!(upstream.executions_of(rule), 0, "{rule}");
            }
            &mut run.process
        } else {
            refused = serving::start(build, self.folder.path(), &line);
            let run = &mut refused;
            assert_eq!(
                run.exit_code().await,
                Some(exit::REFUSED),
                "{}",
                run.output()
            );
            run
        };

        for rule in RULES {
            let effect = format!("requests of rule {rule} would get another scope");
            assert_eq!(run.output().matches(&effect).count(), 1, "{}", run.output());
        }

        let mut facts = Facts::new();
        serving::stop(run, "another scope", &mut facts).await;
        facts
    }

    /// Starts with the last recorded configuration, which gets no warning and finds each payment.
    async fn observe_restart(&self, build: Build, store: &str) -> Facts {
        self.configure("killed", &recorded_scope());
        let mut run = self.start(build, store).await;
        for key in RULES {
            let retry = run.ask(&payment(key)).await;
            assert!(retry.is_replay(), "{key}: {retry:?}");
            assert_eq!(self.service.executions_of(key), 0, "{key}");
        }

        let mut facts = Facts::new();
        serving::stop(&mut run.process, "no change", &mut facts).await;
        assert_eq!(warnings_of(&run), [] as [String; 0]);
        facts
    }

    /// A shared store knows a service by its upstream, and also by its file.
    async fn observe_shared(&self, build: Build, store: &str) -> Facts {
        let other = Self::new().await;

        // The first start shares only the upstream with the note, and the second only the file.
        let mut facts = other
            .observe_changed_scope(build, store, &self.service)
            .await;
        facts.extend(
            self.observe_changed_scope(build, store, &other.service)
                .await,
        );
        facts.extend(self.observe_restart(build, store).await);
        facts
    }
}

/// The warnings about earlier configurations, and about a note that can't be read or written.
fn warnings_of(run: &Running) -> Vec<String> {
    let mut warnings = Vec::new();
    for event in run.events("warning") {
        let message = event["message"].as_str().unwrap();
        if message.contains("earlier configuration") || message.contains("can't be noted") {
            warnings.push(message.to_owned());
        }
    }
    warnings
}

#[tokio::test(flavor = "multi_thread")]
async fn the_released_note_in_redis_refuses_a_changed_scope() {
    let record = async |build| {
        let redis = Redis::start().await;
        let store = format!("redis://{}", redis.addr());
        RunSetup::new().await.record(build, &store).await;
        dump::take_with_ring(&redis).await
    };

    for version in &VERSIONS[SINCE_0_7_0] {
        let legacy = fixture(version, "notes", record).await;
        let observe = async |build| {
            let redis = Redis::start().await;
            dump::restore(&redis, &legacy, None).await;

            let setup = RunSetup::new().await;
            let note = setup.adopt(&redis.ask(&["HGET", NOTE_KEY, "note"]).await, RULES.len());
            redis.ask(&["HSET", NOTE_KEY, "note", &note]).await;

            let store = format!("redis://{}", redis.addr());
            setup.observe_shared(build, &store).await
        };
        assert!(assert_kept(version, "notes-read", observe).await > TOO_FEW_FACTS);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_released_configurations_in_a_file_refuse_a_changed_scope() {
    let record = async |build| {
        let setup = RunSetup::new().await;
        setup.record(build, SQLITE_FILE).await;
        std::fs::read(setup.folder.path().join(SQLITE_FILE)).unwrap()
    };

    for version in &VERSIONS[SINCE_0_7_0] {
        let legacy = fixture_file(version, "notes.sqlite", record).await;
        let observe = async |build| {
            let setup = RunSetup::new().await;
            dump::restore_sqlite(&legacy, &setup.folder.path().join(SQLITE_FILE));

            let mut facts = setup
                .observe_changed_scope(build, SQLITE_FILE, &setup.service)
                .await;
            facts.extend(setup.observe_restart(build, SQLITE_FILE).await);
            facts
        };
        assert!(assert_kept(version, "notes-sqlite-read", observe).await > TOO_FEW_FACTS);
    }
}

/// PostgreSQL has the same note in a row.
#[tokio::test(flavor = "multi_thread")]
async fn the_released_acceptance_in_redis_admits_its_scope_and_refuses_the_way_back() {
    let record = async |build| {
        let redis = Redis::start().await;
        let store = format!("redis://{}", redis.addr());
        RunSetup::new().await.record_acceptance(build, &store).await;
        dump::take_with_ring(&redis).await
    };

    for version in &VERSIONS[SINCE_0_12_0] {
        let legacy = fixture(version, "acceptance", record).await;
        let redis = Redis::start().await;
        let store = format!("redis://{}", redis.addr());
        dump::restore(&redis, &legacy, None).await;

        let recorded = RunSetup::new().await;
        let note = recorded.adopt(&redis.ask(&["HGET", NOTE_KEY, "note"]).await, 1);
        // A start from the note's own file would write the acceptance again.
        let (other_host, upstream) = (RunSetup::new().await, &recorded.service);

        // Nothing else in the note admits the scope.
        let without_acceptance = edit(&note, r#""accepted":"#, r#""ignored":"#);
        redis
            .ask(&["HSET", NOTE_KEY, "note", &without_acceptance])
            .await;
        other_host
            .assert_scope_is_refused(&changed_scope(), &store, upstream)
            .await;

        redis.ask(&["HSET", NOTE_KEY, "note", &note]).await;
        other_host
            .assert_changed_scope_is_accepted(&store, upstream)
            .await;

        // The time of the acceptance tells a return to the replaced scope from a plain restart.
        other_host
            .assert_scope_is_refused(&recorded_scope(), &store, upstream)
            .await;
    }
}

/// In a file, the acceptance is that the changed scope has run last.
#[tokio::test(flavor = "multi_thread")]
async fn the_released_acceptance_in_a_file_admits_only_its_scope() {
    let record = async |build| {
        let setup = RunSetup::new().await;
        setup.record_acceptance(build, SQLITE_FILE).await;
        std::fs::read(setup.folder.path().join(SQLITE_FILE)).unwrap()
    };

    for version in &VERSIONS[SINCE_0_12_0] {
        let legacy = fixture_file(version, "acceptance.sqlite", record).await;
        let setup = RunSetup::new().await;
        dump::restore_sqlite(&legacy, &setup.folder.path().join(SQLITE_FILE));

        let third_scope = json!([{"header": "x-tenant"}]);
        setup
            .assert_scope_is_refused(&third_scope, SQLITE_FILE, &setup.service)
            .await;
        setup
            .assert_changed_scope_is_accepted(SQLITE_FILE, &setup.service)
            .await;
    }
}

mod postgres {
    use super::*;

    /// Moves the lives of all rows to the present.
    const REVIVE: &str =
        "UPDATE idempotency_v1.records SET expires = extract(epoch FROM now() + '1h') * 1000";

    /// Rewrites the note, which is a row among the records, with `RunSetup::adopt`.
    fn adopt_note(server: &Postgres, setup: &RunSetup) {
        let recorded = server.sql(
            "SELECT convert_from(response, 'UTF8') FROM idempotency_v1.records WHERE key = 'run-configurations'",
        );
        let digits = hex::encode(setup.adopt(&recorded, RULES.len()));
        server.sql(&format!(
            "UPDATE idempotency_v1.records SET response = decode('{digits}', 'hex') WHERE key = 'run-configurations'"
        ));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_released_note_refuses_a_changed_scope() {
        let record = async |build| {
            let server = Postgres::start();
            RunSetup::new().await.record(build, &server.url()).await;
            server.dump().into_bytes()
        };

        for version in &VERSIONS[SINCE_0_7_0] {
            let dump = read(fixture_file(version, "notes.sql", record).await);
            let observe = async |build| {
                let server = Postgres::start();
                server.restore(&dump);
                server.sql(REVIVE);

                let setup = RunSetup::new().await;
                adopt_note(&server, &setup);
                setup.observe_shared(build, &server.url()).await
            };
            assert!(assert_kept(version, "notes-postgres-read", observe).await > TOO_FEW_FACTS);
        }
    }
}

//! How `list`, `inspect`, the console and `settle` find a record in Redis without waiting for a
//! scan.
//!
//! The ring is one hash in Redis, in which the filter lists the keys of the newest failed records.
//! It is only a hint: the record is the source of truth. Here the tests write the ring themselves.
//! Where SCAN is denied, a record can only have been found through the ring or by its full ID.
//!
//! Failed record number `n` has the label `secret-key-n`, and all have the request ID `req-7`.

use idempotency::store::redis::ring::CAPACITY;
use serde_json::{Value, json};
use testkit::cli::on_call::{OnCall, RELEASE};
use testkit::cli::settle::service::{Service, noticed, paid};
use testkit::cli::settle::settling::Settling;
use testkit::cli::settle::stock::Record;
use testkit::cli::{Cli, Config, Ended, run};
use testkit::exit;
use testkit::hints::{append, owner_of, ring_name};
use testkit::operator::{encoded, path_of};
use testkit::record::{PREFIX, claim_ref, name};
use testkit::redis_cluster::three_primaries;
use testkit::{RedisServer, eventually};

/// From 10,000 keys on, the commands print the ring's matches as "so far", before they scan.
const LARGE: u32 = 12_000;

/// The request ID of each failed record.
const REQUEST_ID: &str = "req-7";

/// One Redis, or the primaries of a cluster.
struct Servers(Vec<RedisServer>);

impl Servers {
    /// Starts a single Redis, and then a cluster of three.
    fn one_and_cluster() -> impl Iterator<Item = Self> {
        let one = || vec![RedisServer::start()];
        [one, three_primaries]
            .into_iter()
            .map(|start| Self(start()))
    }

    fn all(&self) -> Vec<&RedisServer> {
        self.0.iter().collect()
    }

    fn url(&self) -> String {
        self.0[0].url()
    }

    fn flags(&self) -> &'static [&'static str] {
        if self.0.len() > 1 {
            &["--cluster"]
        } else {
            &[]
        }
    }

    fn on_each(&self, command: &[&str]) {
        for redis in &self.0 {
            redis.command(command);
        }
    }

    fn deny_scans(&self) {
        self.on_each(&["ACL", "SETUSER", "default", "-scan"]);
    }

    /// Gives each server this many keys that are no records.
    fn fill(&self, keys: u32) {
        let script = "for n = 1, ARGV[1] do redis.call('SET', KEYS[1] .. n, '') end";

        for redis in &self.0 {
            // A cluster keeps all keys with the same `{tag}` on one server. This tag belongs to
            // `redis`.
            let tag = (0..)
                .map(|number| format!("other{number}"))
                .find(|tag| std::ptr::eq(owner_of(&self.all(), tag), redis))
                .unwrap();
            redis.command(&[
                "EVAL",
                script,
                "1",
                &format!("{{{tag}}}"),
                &keys.to_string(),
            ]);
        }
    }

    /// Stores a failed record that the ring doesn't name, and returns its key.
    fn fail_without_note(&self, number: u64) -> String {
        let record = Record::new(number);
        record.put(owner_of(&self.all(), &record.name()));
        record.name()
    }

    /// Stores a failed record, appends its key to the ring, and returns the key.
    fn fail_and_note(&self, number: u64) -> String {
        let key = self.fail_without_note(number);
        append(&self.all(), std::slice::from_ref(&key));
        key
    }

    /// Runs a command of Redis on the ring's own key.
    fn on_ring(&self, command: &str, arguments: &[&str]) {
        let ring = ring_name();
        owner_of(&self.all(), &ring).command(&[&[command, &ring], arguments].concat());
    }

    fn run(&self, arguments: &[&str]) -> Ended {
        run(&[arguments, &["--redis", &self.url()], self.flags()].concat())
    }

    /// Starts `settle`, which sends its questions to `service`.
    async fn settle(&self, config: &Config, service: &Service) -> Settling {
        Settling::start_with(&self.url(), config, service, |command| {
            command.args(self.flags());
        })
        .await
    }
}

/// The 64 digits of a key, without the prefix `idem:`.
fn record_id(key: &str) -> &str {
    &key[PREFIX.len()..]
}

/// Waits until `settle` has asked the service about each of the records with these numbers.
async fn wait_asked_about(service: &Service, numbers: impl IntoIterator<Item = u64>) {
    for number in numbers {
        service.wait_asked(number, 1).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn settle_asks_about_what_only_the_ring_names() {
    for servers in Servers::one_and_cluster() {
        // Two records fail before `settle` starts, and the ring names only the first.
        servers.deny_scans();
        servers.fail_and_note(1);
        servers.fail_without_note(2);
        let config = Config::payments(json!({}));
        let service = Service::start(|_, _| paid()).await;
        let settling = servers.settle(&config, &service).await;
        wait_asked_about(&service, [1]).await;

        // It also finds the records that are noted while it runs.
        for number in 3..9 {
            servers.fail_and_note(number);
        }
        wait_asked_about(&service, 3..9).await;

        // As after a restart of Redis, the ring is gone and the connections break. The new ring
        // counts from 0 again, and `settle` must not wait at its old position.
        servers.on_ring("DEL", &[]);
        servers.on_each(&["CLIENT", "KILL", "TYPE", "normal"]);
        servers.fail_and_note(9);

        // Each completed record has one audit line: 1, 3 to 8, and 9. Nothing leads to record 2.
        eventually("all are completed", async || {
            settling.events("audit").len() == 8
        })
        .await;
        assert!(service.about(2).is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_is_found_while_the_scans_are_under_way() {
    let servers = Servers(vec![RedisServer::start()]);
    // With so many keys, the scans of `settle` and of the console outlast the test.
    servers.fill(600_000);
    let config = Config::payments(json!({}));
    let service = Service::start(|_, _| noticed()).await;
    let settling = servers.settle(&config, &service).await;
    let operator = OnCall::start(&servers.url(), &[]).await;
    let search = format!("/search?q={}&poll", encoded(REQUEST_ID));

    operator.get(&search).await.expect(200, "Nothing so far");

    // The records fail after both scans have begun. The search lists them, and still says "so far".
    for number in 0..20 {
        servers.fail_and_note(number);
    }
    eventually("the search lists all", async || {
        operator.get(&search).await.records("matches").len() == 20
    })
    .await;
    operator
        .get(&search)
        .await
        .expect(200, "The matches so far");

    // `settle` asks about each, although its first scan hasn't ended: only then would it have this
    // metric.
    wait_asked_about(&service, 0..20).await;
    assert_eq!(settling.metric("open_records").await, None);
}

#[tokio::test]
async fn the_console_and_the_cli_show_what_only_the_ring_names() {
    for servers in Servers::one_and_cluster() {
        servers.fill(LARGE);
        servers.deny_scans();
        let keys: Vec<String> = (0..6).map(|number| servers.fail_and_note(number)).collect();
        let operator = OnCall::start(&servers.url(), servers.flags()).await;

        for (number, key) in keys.iter().enumerate() {
            let label = format!("secret-key-{number}");
            assert_eq!(operator.find(&label).await, *key);

            // The commands print the match on standard error, without its labels. Then the denied
            // scan fails, and gives the exit code.
            for command in ["list", "inspect"] {
                let ended = servers.run(&[command, "--find", &label]);
                let ended = ended.expect(exit::UNREACHABLE, &format!("so far: {key}"));
                assert_eq!(ended.err.matches("so far").count(), 1);
                assert!(ended.out.is_empty() && !ended.err.contains("secret"));
            }
        }

        // The matches from the ring obey `--state` too.
        for (state, shown) in [("failed", keys.len()), ("completed", 0)] {
            let ended = servers.run(&["list", "--state", state]);
            assert_eq!(ended.err.matches("so far").count(), shown);
        }
    }
}

/// The ring is intact and has lost no entry, but no proxy has noted the abandoned record.
#[test]
fn a_list_of_blocked_payments_says_why_it_scans_and_finds_what_the_ring_lacks() {
    const WHY: &str = "because Redis has no complete index of blocked payments";
    let servers = Servers(vec![RedisServer::start()]);
    let failed = servers.fail_and_note(1);
    let abandoned = servers.0[0].abandoned(2);
    let blocked = || servers.run(&["list", "--state", "failed,abandoned"]);
    assert!(!blocked().err.contains(WHY), "a small store");

    servers.fill(LARGE);
    let ended = blocked().expect(0, "2 of 2 records");
    assert!(ended.out.contains(&failed) && ended.out.contains(&abandoned));
    let (before_scan, _) = ended.err.split_once(WHY).unwrap();
    assert!(before_scan.contains(&failed) && !before_scan.contains(&abandoned));

    assert!(!servers.run(&["list"]).err.contains(WHY));
}

/// With scans allowed, a ring that is misleading, damaged or forbidden changes no result.
#[tokio::test(flavor = "multi_thread")]
async fn results_are_the_same_whatever_the_ring_is() {
    for servers in Servers::one_and_cluster() {
        servers.fill(LARGE);
        // Five failed records and a completed one. Without a ring, the readers give the expected
        // results.
        let failed: Vec<String> = (0..5)
            .map(|number| servers.fail_without_note(number))
            .collect();
        let completed = name(&claim_ref(50, 1));
        owner_of(&servers.all(), &completed).completed(50, b"paid");
        let expected = results(&servers).await;
        assert_eq!(expected["overview"].as_array().unwrap().len(), 5);

        append(&servers.all(), &misleading_entries(failed, completed));
        assert_eq!(results(&servers).await, expected, "full");

        // The field `n` counts the ring's entries, and is now no number.
        servers.on_ring("HSET", &["n", "many"]);
        assert_eq!(results(&servers).await, expected, "without a count");

        // The ring is a string instead of a hash.
        servers.on_ring("SET", &["text"]);
        assert_eq!(results(&servers).await, expected, "of another type");

        // The user may read only the keys of records, and not the ring.
        servers.on_each(&["ACL", "SETUSER", "default", "resetkeys", "~idem:[0-9a-f]*"]);
        assert_eq!(results(&servers).await, expected, "denied");
    }
}

/// More entries than the ring has room for. They name the completed record in place of the first
/// failed one, and the other failed ones twice: among the oldest entries that the ring keeps, and
/// among its newest. All the rest name no record.
fn misleading_entries(failed: Vec<String>, completed: String) -> Vec<String> {
    let mut entries = failed;
    entries[0] = completed;
    entries.extend(["", "open", "\u{e9}", &"0".repeat(64), &"z".repeat(64)].map(str::to_owned));

    // The ring drops its oldest entries. From position 100 on, the first copy is safe from that.
    let mut full = vec!["x".to_owned(); CAPACITY as usize];
    full.splice(100..100, entries.clone());
    full.extend(entries);
    full
}

/// What `list` and the console show of the five failed records. `settle` must ask about each.
async fn results(servers: &Servers) -> Value {
    let config = Config::payments(json!({}));
    let service = Service::start(|_, _| noticed()).await;
    let settling = servers.settle(&config, &service).await;
    let operator = OnCall::start(&servers.url(), servers.flags()).await;

    let mut lists = Vec::new();
    for filter in [
        ["--state", "failed"],
        ["--find", REQUEST_ID],
        ["--find", "none"],
    ] {
        let ended = servers.run(&[&["list"], &filter[..]].concat());
        let words = ended.out.split_whitespace();
        let keys: Vec<&str> = words.filter(|word| word.starts_with(PREFIX)).collect();
        // The progress line, "… of about N keys", is left out, because it counts the ring's key
        // too.
        let totals: Vec<&str> = ended
            .err
            .lines()
            .filter(|line| line.contains(" records") && !line.contains("about"))
            .collect();
        lists.push(json!([ended.code, keys, totals]));
    }

    let overview = operator.overview().await;
    let overview = overview.expect(200, "5 failed 0 abandoned 0 running 1 completed");
    let found = operator.search(REQUEST_ID).await;
    let missing = operator.search("order=none").await;

    settling.wait_metric("open_records", 5).await;
    wait_asked_about(&service, 0..5).await;

    json!({
        "lists": lists,
        "overview": overview.records("unknown"),
        "found": found.records("matches"),
        "missing": missing.part("matches"),
    })
}

/// The ring names none of these records, so each is found only by its 64 digits.
#[tokio::test]
async fn a_full_record_id_needs_no_scan() {
    for servers in Servers::one_and_cluster() {
        servers.deny_scans();
        let [key, second, third] = &[0, 1, 2].map(|number| servers.fail_without_note(number));
        let bare = record_id(key);
        let config = Config::payments(json!({}));

        // The console leads straight to the record: from a 424's body on one line or several, or
        // from the bare digits.
        let operator = OnCall::start(&servers.url(), servers.flags()).await;
        let short_id = &bare[..8];
        let instance = format!("urn:envoy-idempotency:records/{short_id}");
        let refusal = json!({"status": 424, "instance": instance, "record": bare});
        for pasted in [refusal.to_string(), format!("{refusal:#}"), bare.to_owned()] {
            let page = operator
                .get(&format!("/search?q={}", encoded(&pasted)))
                .await;
            assert_eq!(page.response.header("location"), Some(&*path_of(key)));
        }

        assert_the_commands_take_all_digits(&servers, &config, key, &refusal);
        assert_a_batch_takes_all_digits(&servers, second, third);
    }
}

fn assert_a_batch_takes_all_digits(servers: &Servers, second: &str, third: &str) {
    let lines = format!("{} {}\n", record_id(second), record_id(third));
    let url = servers.url();
    let forget = [&["forget", "-", "--yes", "--redis", &url], servers.flags()].concat();
    Cli::new(&forget)
        .input(lines.as_bytes())
        .run()
        .expect(0, "2 of 2 records changed");
}

/// They take a 424's body, the bare digits, and the digits as they are copied out of the JSON.
/// The last command releases the record.
fn assert_the_commands_take_all_digits(
    servers: &Servers,
    config: &Config,
    key: &str,
    refusal: &Value,
) {
    let bare = record_id(key);

    for pasted in [refusal.to_string(), format!("{refusal:#}")] {
        servers.run(&["inspect", &pasted]).expect(0, key);
    }
    servers.run(&["list", bare]).expect(0, key);
    servers
        .run(&["list", &"0".repeat(64)])
        .expect(exit::FINDINGS, "no record");
    servers
        .run(&["inspect", &format!("\"{bare}\",")])
        .expect(0, key);
    servers
        .run(&[
            "resolve",
            bare,
            "--release",
            "--yes",
            "--config",
            &config.file(),
        ])
        .expect(0, "Released");
}

/// A key that is just the digits wins over the same digits with the default prefix.
#[test]
fn a_full_record_id_finds_its_record_under_an_empty_prefix() {
    let redis = RedisServer::start();
    let key = redis.failed(1);
    redis.command(&["COPY", &key, record_id(&key)]);

    let ended = run(&[
        "inspect",
        "--json",
        "--redis",
        &redis.url(),
        record_id(&key),
    ]);
    assert_eq!(ended.json()["redis_key"], record_id(&key));
}

/// The reason `forgotten` says that the key is older than the store's memory. After a release, a
/// retry with that key is refused again, so the command and the console must say so.
#[tokio::test]
async fn the_release_of_a_forgotten_key_asks_for_a_new_one() {
    const ADVICE: &str = "the client needs a new key";
    let redis = RedisServer::start();
    let [in_cli, in_console, usual] = [1, 2, 3].map(|number| redis.failed(number));
    for key in [&in_cli, &in_console] {
        redis.set_fields(key, &[("reason", "forgotten")]);
    }

    let release = |key| {
        run(&[
            "resolve",
            "--release",
            "--yes",
            "--redis",
            &redis.url(),
            key,
        ])
    };

    // Only the forgotten key gets the advice.
    let ended = release(&in_cli);
    assert!(ended.out.contains(ADVICE) && ended.err.contains(ADVICE));
    assert!(!release(&usual).expect(0, "runs").err.contains(ADVICE));

    // The console warns on the record's page, in the preview, and after the release.
    let operator = OnCall::start(&redis.url(), &[]).await;
    let page = operator.get(&path_of(&in_console)).await;
    page.expect(200, "by its key")
        .expect(200, "is refused again");
    let form = operator.form(&in_console, &RELEASE).await;
    let preview = operator.submit(&form).await.expect(200, ADVICE);
    operator.submit(&preview.form()).await.expect(200, ADVICE);
}

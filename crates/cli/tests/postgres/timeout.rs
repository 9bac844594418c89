//! The store's timeout that `protect` and `run` choose. No case needs a server.

use serde_json::{Value, json};
use testkit::cli::{Running, run_in, url};
use testkit::files::read;
use testkit::merge::parse_yaml;
use testkit::scratch::Scratch;
use testkit::{
    FakeService, PATIENCE, Port, Protocol, Request, deep_merge, new_payment, poll_until, send_once,
};

use super::shop::{BOOTSTRAP, SETTINGS};

const POSTGRES: &str = "postgres://shop@127.0.0.1:1/shop";
const REDIS: &str = "redis://127.0.0.1:1";
const RULES: &str = "
    defaults: { scope: shared, execution: detached, on_abandoned: retain }
    rules: [{ name: payments, match: { path: { prefix: /payments } } }]";

/// Further settings, and the timeout that they give a database. The filter's own default applies
/// where there is none.
#[rustfmt::skip]
const CASES: [(&str, Option<&str>); 10] = [
    ("{}", Some("4s")),
    ("defaults: { lock_ttl: 16s }", Some("4s")),
    ("defaults: { lock_ttl: 15s }", Some("3s")),
    ("defaults: { lock_ttl: 5s }", Some("1s")),
    ("defaults: { lock_ttl: 3s }", None),
    ("defaults: { in_flight: wait, wait_timeout: 2500ms }", Some("2s")),
    ("defaults: { in_flight: wait, wait_timeout: 500ms }", None),
    ("on_store_error: allow", Some("1s")),
    ("store: { redis: { timeout: 700ms } }", Some("700ms")),
    ("{ on_store_error: allow, store: { redis: { timeout: 3s } } }", Some("3s")),
];

fn settings_with(more: &str) -> Value {
    let mut settings = parse_yaml(RULES);
    deep_merge(&mut settings, &parse_yaml(more));
    settings
}

/// Finds the filter's configuration, which is a text with JSON, and returns its store's timeout.
fn timeout_in(envoy_configuration: Value) -> Option<String> {
    let mut pending = vec![envoy_configuration];

    while let Some(value) = pending.pop() {
        match value {
            Value::String(text) if text.contains("\"rules\"") => {
                let plugin = parse_yaml(&text);
                let timeout = plugin["store"]["redis"]["timeout"].as_str();
                return timeout.map(str::to_owned);
            }
            Value::Array(items) => pending.extend(items),
            Value::Object(members) => pending.extend(members.into_values()),
            Value::String(_) | Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
    panic!("Envoy has no filter");
}

/// Runs `protect` with this section `envoy`, and asserts that it says nothing of the timeout.
fn timeout_of_protect(mut section: Value, more: &str) -> Option<String> {
    let mut settings = settings_with(more);
    section["file"] = json!("envoy.yaml");
    settings["envoy"] = section;
    let settings = settings.to_string();
    let folder = Scratch::with_files(&[("envoy.yaml", BOOTSTRAP), (SETTINGS, &settings)]);

    let ended = run_in(folder.path(), &["protect", "--offline"]).expect(0, "wrote protected.yaml");

    assert!(!ended.err.contains("redis.timeout"), "{ended:?}");
    timeout_in(parse_yaml(&read(folder.path().join("protected.yaml"))))
}

#[test]
fn protect_gives_a_database_four_seconds_or_what_the_settings_allow() {
    for (more, expected) in CASES {
        let timeout = timeout_of_protect(json!({"store": POSTGRES}), more);

        assert_eq!(timeout.as_deref(), expected, "{more}");
    }
}

#[test]
fn protect_gives_redis_one_second_also_behind_a_store_service() {
    for section in [
        json!({"store": REDIS}),
        json!({"store": REDIS, "store_service": "127.0.0.1:2"}),
    ] {
        let timeout = timeout_of_protect(section.clone(), "{}");

        assert_eq!(timeout.as_deref(), Some("1s"), "{section}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn run_chooses_the_same_at_its_start_and_at_each_reload() {
    let service = FakeService::start().await;
    let folder = Scratch::new();
    let admin = Port::new();
    let file = folder.put(SETTINGS, &settings_with("{}").to_string());
    let options = [
        "--json".to_owned(),
        format!("--config={file}"),
        format!("--admin={}", admin.addr()),
        format!("--store={}", folder.path().join("records.db").display()),
    ];
    let running = Running::start(&url(&service), &options.each_ref().map(String::as_str)).await;
    let (key, payment) = new_payment("/payments");
    let first = running.ask(&payment).await;
    assert_eq!(timeout_of_envoy(&admin).await.as_deref(), Some("4s"));

    // Each reload takes Envoy a while, so this leaves out the cases that only differ in a number.
    for (more, expected) in [CASES[3], CASES[5], CASES[7], CASES[8], CASES[0]] {
        reload(&running, &folder, more).await;

        assert_eq!(
            timeout_of_envoy(&admin).await.as_deref(),
            expected,
            "{more}"
        );
        assert!(running.ask(&payment).await.replays(&first), "{more}");
    }

    assert_eq!(service.executions_of(&key), 1);
    assert!(!running.output().contains("redis.timeout"));
}

async fn reload(running: &Running, folder: &Scratch, more: &str) {
    let before = running.events("reloaded").len();
    let draft = folder.put("draft", &settings_with(more).to_string());
    std::fs::rename(draft, folder.path().join(SETTINGS)).unwrap();

    // With `on_store_error: allow`, retries can run again.
    let protect = ["protect", SETTINGS, "--allow=changed-policy", "--json"];
    let reload = testkit::cli::run_in(folder.path(), &protect)
        .expect(0, "")
        .json()["reload"]
        .take();
    assert!(
        reload == "applied" || reload == "unchanged",
        "{more}: {reload}"
    );
    poll_until(PATIENCE, "the reload", async || {
        running.events("reloaded").get(before).cloned()
    })
    .await;
}

async fn timeout_of_envoy(admin: &Port) -> Option<String> {
    let request = Request::get("/config_dump");
    let dump = send_once(admin.addr(), Protocol::Http1, &request).await;

    timeout_in(dump.unwrap().json())
}

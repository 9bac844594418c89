//! What `run` does with a scope and no other option.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use serde_json::json;
use testkit::cli::{Cli, Running, run, url};
use testkit::files::read;
use testkit::merge::parse_yaml;
use testkit::process::STATE_HOME;
use testkit::scratch::Scratch;
use testkit::{FakeService, Request, exit, new_payment, refusal, unique_key};

const SCOPE: &str = "--scope=header:x-account-id";

async fn start(service: &FakeService, state: &Scratch, options: &[&str]) -> Running {
    Running::start_with(&url(service), options, |command| {
        command
            .env(STATE_HOME, state.path())
            .current_dir(state.path());
    })
    .await
}

async fn stop(mut running: Running) {
    running.signal(libc::SIGTERM);
    assert_eq!(running.exit_code().await, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_records_outlast_a_restart_and_each_upstream_has_its_own() {
    let (shop, bank) = (FakeService::start().await, FakeService::start().await);
    let state = Scratch::new();
    let (key, payment) = new_payment("/payments");

    let running = start(&shop, &state, &[SCOPE]).await;
    let first = running.ask(&payment).await;
    let folder = state.path().join("idempotency");
    let file = folder.join(format!("records_127.0.0.1_{}.db", shop.addr().port()));
    running.wait_output(file.to_str().unwrap()).await;
    assert_eq!(
        folder.metadata().unwrap().permissions().mode() & 0o777,
        0o700
    );
    stop(running).await;

    let restarted = start(&shop, &state, &[SCOPE]).await;
    assert!(restarted.ask(&payment).await.replays(&first));

    let other = start(&bank, &state, &[SCOPE]).await;
    assert!(other.ask(&payment).await.ran());
    assert_eq!((shop.executions_of(&key), bank.executions_of(&key)), (1, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn localhost_and_its_address_share_their_records() {
    let (service, state) = (FakeService::start().await, Scratch::new());
    let (key, payment) = new_payment("/payments");

    for host in ["127.0.0.1", "localhost"] {
        let upstream = format!("http://{host}:{}", service.addr().port());
        let running = Running::start_with(&upstream, &[SCOPE], |command| {
            command.env(STATE_HOME, state.path());
        })
        .await;
        assert_eq!(running.ask(&payment).await.status, 200);
        stop(running).await;
    }

    assert_eq!(service.executions_of(&key), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn init_keeps_the_records_of_the_flags() {
    let (service, state) = (FakeService::start().await, Scratch::new());
    let options = [SCOPE, "--path=/payments"];
    let (key, payment) = new_payment("/payments");
    let payment = payment.json(&json!({"amount": 1200}));
    let (odd_key, odd_payment) = new_payment("//payments");

    let running = start(&service, &state, &options).await;
    let first = running.ask(&payment).await;
    assert!(running.ask(&odd_payment).await.ran());
    stop(running).await;

    let upstream = url(&service);
    let init = |more: &[&str]| {
        Cli::new(&[&["init", "--upstream", &upstream], &options[..], more].concat())
            .env(STATE_HOME, state.path())
            .current_dir(state.path())
            .run()
    };
    init(&[]).expect(0, "`run` has kept this upstream's records there");

    let running = start(&service, &state, &["--config=idempotency.yaml"]).await;
    assert!(running.ask(&payment).await.replays(&first));
    // The flags normalize a path, and the file doesn't.
    assert_eq!(running.ask(&odd_payment).await.status, 422);
    assert_eq!(
        (service.executions_of(&key), service.executions_of(&odd_key)),
        (1, 1)
    );

    // Between two files with records, only the user can choose.
    state.put("records.db", "");
    init(&["--force"]).expect(4, "pass --store with the one");
    init(&["--force", "--store=records.db"]).expect(0, "wrote");
}

#[test]
fn init_gives_shadow_the_url_of_the_metrics() {
    for (option, port) in [
        ("--listen=0", 9090),
        ("--admin-listen=127.0.0.1:9091", 9091),
    ] {
        let folder = Scratch::new();

        Cli::new(&[
            "init",
            "--upstream=127.0.0.1:1",
            "--mode=shadow",
            SCOPE,
            option,
        ])
        .current_dir(folder.path())
        .run()
        .expect(
            0,
            &format!("`idempotency shadow http://127.0.0.1:{port}/metrics`"),
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_names_no_store_keeps_its_records_too() {
    let (service, state) = (FakeService::start().await, Scratch::new());
    let file = state.put(
        "rules.yaml",
        "rules: [{ name: a, scope: [{ header: x-account-id }] }]",
    );
    let (key, payment) = new_payment("/payments");

    for _ in 0..2 {
        let running = start(&service, &state, &["--config", &file]).await;
        assert_eq!(running.ask(&payment).await.status, 200);
        stop(running).await;
    }

    assert_eq!(service.executions_of(&key), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_that_was_asked_for_needs_no_state_folder() {
    let (service, state) = (FakeService::start().await, Scratch::new());
    let file = state.put(
        "rules.yaml",
        "store: { shared_data: {} }\nrules: [{ name: a, scope: shared }]",
    );

    for options in [&[SCOPE, "--store=embedded"], &["--config", &file]] {
        let running = start(&service, &state, options).await;
        running.wait_output("records are in memory").await;

        let (key, payment) = new_payment("/payments");
        let first = running.ask(&payment).await;
        assert!(running.ask(&payment).await.replays(&first));
        assert_eq!(service.executions_of(&key), 1);
    }

    assert!(!state.path().join("embedded").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_sqlite_file_with_the_name_embedded_keeps_its_records() {
    let (service, state) = (FakeService::start().await, Scratch::new());
    let (key, payment) = new_payment("/payments");

    for store in ["--store=./embedded", "--store=embedded"] {
        let running = start(&service, &state, &[SCOPE, store]).await;
        assert_eq!(running.ask(&payment).await.status, 200);
        stop(running).await;
    }

    assert_eq!(service.executions_of(&key), 1);
}

#[test]
fn run_does_not_fall_back_to_memory_without_a_state_folder() {
    let scratch = Scratch::new();

    Cli::new(&["run", "--upstream=127.0.0.1:1", "--listen=0", SCOPE])
        .env(STATE_HOME, scratch.put("not-a-folder", ""))
        .run()
        .expect(exit::USAGE, "pass --store with a file");
}

#[test]
fn init_has_no_default_scope() {
    for options in [
        &[][..],
        &["--upstream=127.0.0.1:1"],
        &["--recipe=stripe", "--recipe=checkout"],
    ] {
        let ended = run(&[&["init", "-"], options].concat()).expect(exit::USAGE, "needs --scope");
        assert_eq!(ended.out, "");
    }
}

/// The configuration that the Envoy of this `run` has.
fn plugin(running: &Running) -> serde_json::Value {
    let folder = running.folder().unwrap();
    let file = parse_yaml(&read(Path::new(&folder).join("filter-1.json")));
    let config = &file["resources"][0]["typed_config"]["config"];
    parse_yaml(config["configuration"]["value"].as_str().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_flags_give_the_settings_of_init_but_for_the_fingerprint() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let options = [SCOPE, "--path=/payments"];
    let from_flags = Running::start(&url(&service), &options).await;
    let from_file = Running::init(scratch.path(), &url(&service), &options).await;

    let (of_flags, mut of_file) = (plugin(&from_flags), plugin(&from_file));
    assert_eq!(of_flags["defaults"]["execute_timeout"], "2m");
    assert_eq!(
        of_file["defaults"]["fingerprint"]["body"],
        json!({"as": "value"})
    );
    of_file["defaults"]["fingerprint"] = json!({"authority": "host"});
    assert_eq!(of_flags["defaults"], of_file["defaults"]);
    assert_eq!(of_flags["rules"], of_file["rules"]);

    for running in [&from_flags, &from_file] {
        assert_put_and_delete_run_once_with_a_key(running, &service).await;
        assert_put_without_a_key_has_no_limit(running).await;
    }
}

async fn assert_put_and_delete_run_once_with_a_key(running: &Running, service: &FakeService) {
    for method in ["PUT", "DELETE"] {
        let (key, payment) = new_payment("/payments/1");
        let request = payment.method(method);

        let first = running.ask(&request).await;
        assert!(running.ask(&request).await.replays(&first), "{first:?}");
        assert_eq!(service.executions_of(&key), 1);
    }
}

async fn assert_put_without_a_key_has_no_limit(running: &Running) {
    let upload = Request::new("PUT", "/payments/1").body(vec![b'a'; 3 << 20]);

    assert!(
        running
            .ask(&upload.clone().without("x-account-id"))
            .await
            .ran()
    );
    let with_key = running
        .ask(&upload.account("alice").key(unique_key()))
        .await;
    assert_eq!(with_key.kind(), refusal(413, "payload-too-large"));
}

/// `--timeout` only shortens the test: it is the client's limit, and not the payment's.
#[tokio::test(flavor = "multi_thread")]
async fn a_payment_that_outlasts_its_client_is_replayed() {
    let service = FakeService::start().await;
    let running = Running::start(&url(&service), &[SCOPE, "--timeout=500ms"]).await;
    let barrier = service.hold("/payments");
    let (key, payment) = new_payment("/payments");

    assert_eq!(
        running.ask(&payment).await.kind(),
        refusal(504, "in-flight")
    );
    barrier.open();

    assert!(running.ask(&payment).await.is_replay());
    assert_eq!(service.executions_of(&key), 1);
}

/// The file has the rule that flags made in 0.11.0, as far as it decides the key and the fingerprint.
#[tokio::test(flavor = "multi_thread")]
async fn the_flags_replay_a_record_with_a_fingerprint_of_bytes_and_of_a_normalized_path() {
    let (service, state) = (FakeService::start().await, Scratch::new());
    let file = state.put(
        "rules.yaml",
        "rules: [{ name: default, scope: [{ header: x-account-id }], fingerprint: { authority: host } }]",
    );
    let (key, payment) = new_payment("//payments");
    let payment = payment.json(&json!({"amount": 1200}));

    let earlier = start(&service, &state, &["--config", &file, "--store=records.db"]).await;
    let first = earlier.ask(&payment).await;
    stop(earlier).await;

    let running = start(&service, &state, &[SCOPE, "--store=records.db"]).await;
    assert!(running.ask(&payment).await.replays(&first));
    assert_eq!(service.executions_of(&key), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_shopify_event_runs_once_although_its_sender_leaves_and_changes_the_body() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let running = Running::init(scratch.path(), &url(&service), &["--recipe=shopify"]).await;
    let barrier = service.hold("/webhooks");
    let key = unique_key();
    let event = Request::post("/webhooks/shopify")
        .key(&key)
        .header("x-shopify-webhook-id", &key);

    let large = event.clone().json(&json!({"note": "a".repeat(15 << 20)}));
    running.begin(&service, &large).await.abort();
    // An answer of 2xx would lose the event if the running handler fails.
    let changed = event.json(&json!({"note": "b"}));
    assert_eq!(running.ask(&changed).await.status, 503);

    barrier.open();
    testkit::eventually("the redelivery gets the response", async || {
        running.ask(&changed).await.is_replay()
    })
    .await;
    assert_eq!(service.executions_of(&key), 1);
}

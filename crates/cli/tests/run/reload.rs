//! `run --config` follows its file.
//!
//! It answers each change with the event `reloaded` or `reload_failed`. The records are in Envoy's
//! memory.

use serde_json::Value;
use testkit::cli::{Running, url};
use testkit::scratch::Scratch;
use testkit::{Client, FakeService, PATIENCE, Protocol, Request, new_payment, poll_until, refusal};

/// The file at the start. The command adds `store`, `execute_cluster` and `execute_timeout`.
const FIRST: &str = "\
defaults: { scope: [{ header: x-account-id }], execution: detached, in_flight: wait }
rules:
- { name: pay, match: { path: { prefix: /pay } } }
";

/// Changes the file, and returns the next event of this name.
async fn event_after(running: &Running, event: &str, change: impl FnOnce()) -> Value {
    let before = running.events(event).len();
    change();
    poll_until(PATIENCE, event, async || {
        running.events(event).get(before).cloned()
    })
    .await
}

/// Changes the file, and expects that the reload fails with an error that contains `reason`.
async fn assert_reload_fails(running: &Running, reason: &str, change: impl FnOnce()) {
    let failed = event_after(running, "reload_failed", change).await;
    assert!(
        failed["error"].as_str().unwrap().contains(reason),
        "{failed}"
    );
}

/// One `run` goes through good and bad reloads. A completed payment and three running ones must
/// survive them all.
#[tokio::test(flavor = "multi_thread")]
async fn a_change_loses_no_record_and_no_execution_and_a_wrong_one_changes_nothing() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let file = scratch.put("idempotency.yaml", FIRST);
    let mut running = Running::start(
        &url(&service),
        &["--config", &file, "--store=embedded", "--json"],
    )
    .await;
    // An atomic change of the file, by a rename.
    let replace = |text: &str| std::fs::rename(scratch.put("draft", text), &file).unwrap();

    // At first no rule covers `/refund`, so it needs no key. This connection stays open through all
    // reloads.
    let mut connection = Client::connect(running.addr, Protocol::Http1).await;
    let (done_key, done) = new_payment("/pay");
    let first = connection.send(&done).await.unwrap();
    assert!(first.ran());
    let uncovered = connection.send(&Request::post("/refund")).await.unwrap();
    assert!(uncovered.ran());

    // The rule `refund` is added, removed and added again. Before each reload a payment begins,
    // which the service holds and whose client leaves.
    let second = format!("{FIRST}- {{ name: refund, execute_timeout: 45s }}\n");
    let barrier = service.hold("/pay/slow");
    let mut left = Vec::new();
    for text in [&second, FIRST, &second] {
        let (key, slow) = new_payment("/pay/slow");
        running.begin(&service, &slow).await.abort();
        left.push((key, slow));
        if text == FIRST {
            assert_reload_fails(&running, "rule refund: it is no longer enforced", || {
                replace(text)
            })
            .await;
            assert_eq!(running.ask(&Request::post("/refund")).await.status, 400);
            let accept = || testkit::cli::run(&["protect", &file, "--allow", "changed-coverage"]);
            event_after(&running, "reloaded", || {
                drop(accept().expect(0, "the change is live"))
            })
            .await;
        } else {
            event_after(&running, "reloaded", || replace(text)).await;
        }
    }
    let keyless = connection.send(&Request::post("/refund")).await.unwrap();
    assert_eq!(
        keyless.kind(),
        refusal(400, "missing-key"),
        "an open connection has the new rule"
    );

    assert_refund_has_its_time_limit(&running, &service).await;

    assert_wrong_files_are_refused(&running, &file, &second).await;
    assert_a_missing_module_keeps_the_rules(&running, &file, &second).await;

    // All records and executions have survived.
    barrier.open();
    for (key, slow) in &left {
        assert!(running.ask(slow).await.is_replay());
        assert_eq!(service.executions_of(key), 1);
    }
    assert!(running.ask(&done).await.replays(&first));
    assert_eq!(service.executions_of(&done_key), 1);

    assert_all_warnings_are_about_rules(&running);

    // A stop removes the folder with Envoy's files.
    running.signal(libc::SIGQUIT);
    assert_eq!(
        (running.exit_code().await, running.folder()),
        (Some(0), None)
    );
}

/// Envoy's route has the `execute_timeout` of the rule `refund`: 45 s, less 100 ms.
async fn assert_refund_has_its_time_limit(running: &Running, service: &FakeService) {
    assert!(running.ask(&new_payment("/refund").1).await.ran());
    let seen = service.requests().pop().unwrap();
    assert_eq!(seen.header("x-envoy-expected-rq-timeout-ms"), Some("44900"));
}

/// Wrong edits of the text `valid` are refused, and so is a missing file.
async fn assert_wrong_files_are_refused(running: &Running, file: &str, valid: &str) {
    // The text ends inside the braces of its first line.
    let truncated = valid[..40].to_owned();
    #[rustfmt::skip]
    let rows = [
        (valid.replace("in_flight", "in_fligth"), "line 1: defaults.in_fligth: unknown field"),
        (valid.replace("x-account-id", "x-tenant"), "rule pay would get another scope"),
        (truncated, "idempotency.yaml"),
        (format!("{valid}store: {{ shared_data: {{}} }}"), "max_records would lose the records"),
        (format!("{valid}store: {{ redis: {{}} }}"), "add --redis URL"),
        (valid.replace("45s", "45s, max_request_body_bytes: 4000000"), "restart this command"),
    ];
    for (text, reason) in rows {
        assert_reload_fails(running, reason, || std::fs::write(file, &text).unwrap()).await;
    }

    event_after(running, "reload_failed", || {
        std::fs::remove_file(file).unwrap()
    })
    .await;
}

/// The edit of `valid` is safe, but Envoy would reject it because the filter's module is missing.
async fn assert_a_missing_module_keeps_the_rules(running: &Running, file: &str, valid: &str) {
    let module = running.folder().unwrap().join("idempotency.wasm");
    std::fs::rename(&module, module.with_extension("away")).unwrap();
    assert_reload_fails(running, "the module has changed", || {
        std::fs::write(file, valid.replace("45s", "45s, missing_key: pass")).unwrap()
    })
    .await;
    std::fs::rename(module.with_extension("away"), &module).unwrap();

    // This demand for a key comes from the previous rules.
    assert_eq!(running.ask(&Request::post("/refund")).await.status, 400);
}

fn assert_all_warnings_are_about_rules(running: &Running) {
    let is_about_a_rule =
        |warning: &Value| warning["message"].as_str().unwrap().starts_with("rule ");
    assert!(
        running.events("warning").iter().all(is_about_a_rule),
        "a warning is not about a rule"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn sighup_reloads_the_file_but_nothing_does_during_a_drain() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let file = scratch.put("idempotency.yaml", FIRST);
    let running = Running::start(
        &url(&service),
        &["--config", &file, "--store=embedded", "--json"],
    )
    .await;
    let (key, payment) = new_payment("/pay");
    let first = running.ask(&payment).await;

    event_after(&running, "reloaded", || running.signal(libc::SIGHUP)).await;
    assert!(running.ask(&payment).await.replays(&first));
    assert_eq!(service.executions_of(&key), 1);

    let admin = running.folder().unwrap().join("admin.sock");
    testkit::cli::run(&["drain", &format!("unix:{}", admin.display())]).expect(0, "");
    let edit = || std::fs::write(&file, format!("{FIRST}- {{ name: refund }}\n")).unwrap();
    assert_reload_fails(&running, "being drained", edit).await;
    assert_reload_fails(&running, "being drained", || running.signal(libc::SIGHUP)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_that_was_off_comes_back_only_with_its_store_keys() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let file = scratch.put("idempotency.yaml", FIRST);
    let running = Running::start(
        &url(&service),
        &["--config", &file, "--store=embedded", "--json"],
    )
    .await;
    let write = |text: &str| std::fs::write(&file, text).unwrap();
    let (key, payment) = new_payment("/pay");
    let first = running.ask(&payment).await;

    event_after(&running, "reloaded", || {
        write(&FIRST.replace("name: pay,", "name: pay, mode: off,"))
    })
    .await;

    // While the rule is off, its records still exist, so a change that would lose them is refused.
    for (text, reason) in [
        (
            FIRST.replace("name: pay,", "name: pay, namespace: new,"),
            "another namespace",
        ),
        (
            format!("{FIRST}store: {{ shared_data: {{}} }}"),
            "would lose the records",
        ),
    ] {
        assert_reload_fails(&running, reason, || write(&text)).await;
    }

    // With its original settings, the rule finds its record again.
    event_after(&running, "reloaded", || write(FIRST)).await;
    assert!(running.ask(&payment).await.replays(&first));
    assert_eq!(service.executions_of(&key), 1);
}

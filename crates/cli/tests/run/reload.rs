//! `run --config` follows its file.
//!
//! It answers each change with the event `reloaded` or `reload_failed`. The records are in Envoy's
//! memory.

use serde_json::Value;
use testkit::cli::{Running, url};
use testkit::scratch::Scratch;
use testkit::{Client, Origin, PATIENCE, Protocol, Request, new_payment, poll_until, refusal};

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

#[tokio::test(flavor = "multi_thread")]
async fn a_change_loses_no_record_and_no_execution_and_a_wrong_one_changes_nothing() {
    let (origin, scratch) = (Origin::start().await, Scratch::new());
    let file = scratch.put("idempotency.yaml", FIRST);
    let mut running = Running::start(&url(&origin), &["--config", &file, "--json"]).await;
    // The file is changed in place, or by a rename.
    let write = |text: &str| std::fs::write(&file, text).unwrap();
    let replace = |text: &str| std::fs::rename(scratch.put("draft", text), &file).unwrap();

    // At first no rule covers `/refund`, so it needs no key. This connection stays open through all
    // reloads.
    let mut connection = Client::connect(running.addr, Protocol::Http1).await;
    let (done_key, done) = new_payment("/pay");
    let first = connection.send(&done).await.unwrap();
    assert!(
        first.ran()
            && connection
                .send(&Request::post("/refund"))
                .await
                .unwrap()
                .ran()
    );

    // The rule `refund` is added, removed and added again. Before each reload a payment begins,
    // which the service holds and whose client leaves.
    let second = format!("{FIRST}- {{ name: refund, execute_timeout: 45s }}\n");
    let barrier = origin.hold("/pay/slow");
    let mut left = Vec::new();
    for text in [&second, FIRST, &second] {
        let (key, slow) = new_payment("/pay/slow");
        running.begin(&origin, &slow).await.abort();
        left.push((key, slow));
        event_after(&running, "reloaded", || replace(text)).await;
    }
    let keyless = connection.send(&Request::post("/refund")).await.unwrap();
    assert_eq!(
        keyless.kind(),
        refusal(400, "missing-key"),
        "an open connection has the new rule"
    );

    // The route has the new rule's time limit too: 45 s, less 100 ms.
    assert!(running.ask(&new_payment("/refund").1).await.ran());
    assert_eq!(
        origin
            .requests()
            .last()
            .unwrap()
            .header("x-envoy-expected-rq-timeout-ms"),
        Some("44900")
    );

    // The second reload, which removed the rule `refund`, has printed a warning.
    running
        .wait_output("rule refund: it is no longer enforced")
        .await;

    // Each of these files is refused, and so is a missing one.
    #[rustfmt::skip]
    let rows = [
        (second.replace("in_flight", "in_fligth"), "line 1: defaults.in_fligth: unknown field"),
        (second.replace("x-account-id", "x-tenant"), "rule pay would get another scope"),
        (second[..40].to_owned(), "idempotency.yaml"),
        (format!("{second}store: {{ shared_data: {{}} }}"), "max_records would lose the records"),
        (format!("{second}store: {{ redis: {{}} }}"), "add --redis URL"),
        (second.replace("45s", "45s, max_request_body_bytes: 4000000"), "restart the command"),
    ];
    for (text, reason) in rows {
        let failed = event_after(&running, "reload_failed", || write(&text)).await;
        assert!(
            failed["error"].as_str().unwrap().contains(reason),
            "{failed}"
        );
    }
    event_after(&running, "reload_failed", || {
        std::fs::remove_file(&file).unwrap()
    })
    .await;

    // Only Envoy can notice that its module is gone.
    let module = running.folder().unwrap().join("idempotency.wasm");
    std::fs::rename(&module, module.with_extension("away")).unwrap();
    let failed = event_after(&running, "reload_failed", || write(FIRST)).await;
    assert!(
        failed["error"]
            .as_str()
            .unwrap()
            .contains("Envoy rejected it"),
        "{failed}"
    );
    std::fs::rename(module.with_extension("away"), &module).unwrap();
    assert_eq!(running.ask(&Request::post("/refund")).await.status, 400);

    // All records and executions have survived.
    barrier.open();
    for (key, slow) in &left {
        assert!(running.ask(slow).await.is_replay());
        assert_eq!(origin.executions_of(key), 1);
    }
    assert!(running.ask(&done).await.replays(&first));
    assert_eq!(origin.executions_of(&done_key), 1);

    let is_about_a_rule =
        |warning: &Value| warning["message"].as_str().unwrap().starts_with("rule ");
    assert!(
        running.events("warning").iter().all(is_about_a_rule),
        "Envoy's log adds no noise"
    );

    // A stop removes the folder with Envoy's files.
    running.signal(libc::SIGQUIT);
    assert_eq!(
        (running.exit_code().await, running.folder()),
        (Some(0), None)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_that_was_off_comes_back_only_with_its_store_keys() {
    let (origin, scratch) = (Origin::start().await, Scratch::new());
    let file = scratch.put("idempotency.yaml", FIRST);
    let running = Running::start(&url(&origin), &["--config", &file, "--json"]).await;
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
        let failed = event_after(&running, "reload_failed", || write(&text)).await;
        assert!(
            failed["error"].as_str().unwrap().contains(reason),
            "{failed}"
        );
    }
    event_after(&running, "reloaded", || write(FIRST)).await;
    assert!(running.ask(&payment).await.replays(&first));
    assert_eq!(origin.executions_of(&key), 1);
}

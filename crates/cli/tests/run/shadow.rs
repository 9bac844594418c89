//! `run` with a rule in shadow mode: its log, and its records once the rule is enforced.
//!
//! In shadow mode every request runs, and the filter only records what it would have done.

use std::time::Duration;

use serde_json::Value;
use testkit::cli::{Running, run, url};
use testkit::exit;
use testkit::scratch::Scratch;
use testkit::{Behaviour, FakeService, Operator, Redis, Reply, eventually, new_payment};

const RULES: &str = "\
defaults: { scope: [{ header: x-account-id }], labels: [key] }
rules:
- { name: pay, match: { path: { prefix: /pay } }, mode: shadow }
";

#[tokio::test(flavor = "multi_thread")]
async fn the_log_names_a_status_whose_retry_succeeded_and_no_time_limit_is_added() {
    let service = FakeService::start().await;
    let scratch = Scratch::new();
    let options = format!(
        "run: {{ upstream: '{}', listen: 0, timeout: 1s, transparent: true }}\n",
        url(&service)
    );
    scratch.put("idempotency.yaml", &(options + RULES));
    let running = Running::start_in(scratch.path()).await;

    // The service answers 409 first, and 201 to each retry. The 409 takes longer than the
    // `timeout` of 1 s, which must not apply in shadow mode.
    let conflict = Reply::status(409).after(Duration::from_millis(1500));
    let success = Reply::status(201).after(Duration::from_millis(300));
    service.on("/pay", Behaviour::Sequence(vec![conflict, success]));
    let (key, payment) = new_payment("/pay");
    assert_eq!(running.ask(&payment).await.status, 409);

    // The record is written after the response, so an early retry finds it still in flight and is
    // not compared with the first answer.
    let mut tries = 1;
    eventually("a retry is compared", async || {
        assert_eq!(running.ask(&payment).await.status, 201);
        tries += 1;
        running.output().contains("shadow.other_status")
    })
    .await;
    assert_eq!(service.executions_of(&key), tries);

    assert_log_names_the_first_status(&running).await;
}

/// `run` gives advice, and the retry's line names the 409 and the record of the first request.
async fn assert_log_names_the_first_status(running: &Running) {
    running.wait_output("status 409. If such a request").await;
    let requests = running.events("request");
    assert_eq!(requests[0]["outcome"], "shadow.executed");
    let retry = requests
        .iter()
        .find(|request| request["outcome"] == "shadow.other_status")
        .unwrap();
    assert_eq!(retry["first_status"], "409");
    assert_eq!(retry["record"], requests[0]["record"]);
    assert_eq!(running.events("uncovered"), [] as [Value; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_needs_no_decision_in_redis() {
    for format in ["hash", "compact"] {
        let redis = Redis::start().await;
        let rules = format!("store: {{ redis: {{ format: {format}, timeout: 8s }} }}\n{RULES}");
        assert_needs_no_decision(&format!("redis://{}", redis.addr()), &rules).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_needs_no_decision_in_a_database() {
    let scratch = Scratch::new();
    let file = scratch.path().join("records.db");
    assert_needs_no_decision(file.to_str().unwrap(), RULES).await;
}

/// Lets a request fail in shadow mode, enforces the rule, and tries to decide on its record.
async fn assert_needs_no_decision(store: &str, rules: &str) {
    let service = FakeService::start().await;
    service.respond("/pay", Reply::status(500));
    let scratch = Scratch::new();
    let file = scratch.put("idempotency.yaml", rules);
    let place = ["--config", &file, "--store", store, "--json"];
    let running = Running::start(&url(&service), &[&place[..], &["--console"]].concat()).await;

    let (key, payment) = new_payment("/pay");
    assert_eq!(running.ask(&payment).await.status, 500);
    eventually("the failure is stored", async || {
        let table = run(&["list", "--config", &file, "--store", store]);
        table.out.contains("shadow (enforced: failed status)")
    })
    .await;
    std::fs::write(&file, rules.replace("shadow", "enforce")).unwrap();
    running.wait_output("reloaded").await;

    let name = assert_listed_only_as_a_shadow_record(&place);
    assert_resolve_refuses(&name, &place);
    assert_console_offers_only_forget(&running, &name).await;

    // The record doesn't block its key either: the retry runs again.
    assert_eq!(running.ask(&payment).await.status, 500);
    assert_eq!(service.executions_of(&key), 2);
    run(&[&["forget", name.as_str(), "--yes"], &place[..]].concat()).expect(0, "forgotten");
}

/// `place` has the arguments that lead to the store. Returns the name of its one record.
fn assert_listed_only_as_a_shadow_record(place: &[&str]) -> String {
    let open = run(&[&["list", "--state", "failed,abandoned"][..], place].concat());
    assert_eq!(open.expect(0, "").lines(), [] as [Value; 0]);
    let shadows = run(&[&["list", "--state", "shadow"][..], place].concat());
    let [record] = <[_; 1]>::try_from(shadows.expect(0, "").lines()).unwrap();
    assert_eq!(record["rule"], "pay");
    assert_eq!(record["trace_id"], Value::Null);
    record["redis_key"].as_str().unwrap().to_owned()
}

fn assert_resolve_refuses(name: &str, place: &[&str]) {
    for decision in ["--status=201", "--release"] {
        run(&[&["resolve", name, decision, "--yes"][..], place].concat())
            .expect(exit::REFUSED, "a record of shadow mode");
    }
}

async fn assert_console_offers_only_forget(running: &Running, name: &str) {
    let console = &running.events("listening")[0]["console"];
    let operator = Operator::sign_in(console.as_str().unwrap()).await;
    let record_id = name.trim_start_matches("idem:");
    let page = operator.get(&format!("/records/{record_id}")).await;
    assert_eq!(page.expect(200, "Shadow mode").actions(), ["forget"]);
}

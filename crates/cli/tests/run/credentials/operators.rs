//! Marks and hidden keys, as the commands for records see them.

use std::time::Duration;

use serde_json::Value;
use testkit::cli::run_in;
use testkit::credentials::{assert_other_credential, with_token};
use testkit::scratch::Scratch;
use testkit::{FakeService, Redis, Reply, Request, new_payment};

use super::{sqlite_in, start_on};

/// The records that `list` prints with these arguments.
fn list(scratch: &Scratch, store: &str, arguments: &[&str]) -> Vec<Value> {
    let line = [&["list", "--json", "--store", store], arguments].concat();
    run_in(scratch.path(), &line).lines()
}

/// Returns the ID of the only record.
fn only_record(scratch: &Scratch, store: &str) -> String {
    let records = list(scratch, store, &[]);
    assert_eq!(records.len(), 1, "{records:?}");
    assert!(!records[0].to_string().contains("mark"), "{records:?}");
    records[0]["redis_key"].as_str().unwrap()["idem:".len()..].to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_record_lets_a_new_token_pay_once() {
    let (redis, scratch) = (Redis::start().await, Scratch::new());

    for store in [sqlite_in(&scratch), redis.blocking().url()] {
        let service = FakeService::start().await;
        let running = start_on(&store, &service).await;
        let (key, payment) = new_payment("/pay");

        service.respond("/pay", Reply::status(500));
        assert_eq!(running.ask(&with_token(&payment, "old")).await.status, 500);
        assert_other_credential(&running.ask(&with_token(&payment, "new")).await, 500);

        let record = only_record(&scratch, &store);
        run_in(
            scratch.path(),
            &["resolve", &record, "--release", "--yes", "--store", &store],
        )
        .expect(0, "Released");
        assert_eq!(redis.ask(&["KEYS", "idem:m:*"]).await.trim(), "");

        service.respond("/pay", Reply::status(201));
        assert_eq!(running.ask(&with_token(&payment, "new")).await.status, 201);
        assert_other_credential(&running.ask(&with_token(&payment, "old")).await, 201);
        assert_eq!(service.executions_of(&key), 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resolution_lengthens_the_life_of_the_mark() {
    let (redis, scratch) = (Redis::start().await, Scratch::new());
    let (service, store) = (FakeService::start().await, redis.blocking().url());
    let running = start_on(&store, &service).await;
    let (key, payment) = new_payment("/pay");
    service.respond("/pay", Reply::status(500));
    running.ask(&with_token(&payment, "old")).await;

    // Most of a day has passed.
    let record = only_record(&scratch, &store);
    let mark = redis.ask(&["KEYS", "idem:m:*"]).await.trim().to_owned();
    for name in [&format!("idem:{record}"), &mark] {
        redis.ask(&["EXPIRE", name, "600"]).await;
    }

    let rules = "rules: [{ name: default, scope: [{ authorization: true }] }]";
    let rules = scratch.put("rules.yaml", rules);
    let resolve = [
        "resolve", &record, "--status", "201", "--yes", "--store", &store, "--config", &rules,
    ];
    run_in(scratch.path(), &resolve).expect(0, "Resolved");

    let life = Duration::from_secs(redis.ask(&["TTL", &mark]).await.parse().unwrap());
    assert!(
        (Duration::from_hours(24)..Duration::from_hours(25)).contains(&life),
        "{life:?}"
    );
    assert_other_credential(&running.ask(&with_token(&payment, "new")).await, 201);
    assert_eq!(service.executions_of(&key), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_key_of_a_basic_credential_is_found_but_not_stored() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let store = sqlite_in(&scratch);
    let running = start_on(&store, &service).await;
    service.respond("/pay", Reply::status(500));

    let (key, payment) = new_payment("/pay");
    let other = Request::post("/pay").key("order-42");
    for request in [payment, other] {
        running
            .ask(&request.header("authorization", "Basic YWxpY2U6cHc="))
            .await;
    }

    let (start, end) = key.split_at(key.len() - 8);
    for clue in [&key, &format!("key={key}"), end] {
        let found = list(&scratch, &store, &["--find", clue]);
        assert_eq!(found.len(), 1, "{clue}");
        assert!(found[0].to_string().contains(end) && !found[0].to_string().contains(start));
    }
    assert_eq!(list(&scratch, &store, &["--find", "key=order-42"]).len(), 1);
    run_in(
        scratch.path(),
        &["list", "--find", "key=order-43", "--store", &store],
    )
    .expect(1, "");
}

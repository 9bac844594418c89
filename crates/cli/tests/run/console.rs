//! `run --console`: the console knows the running Envoy, and prints through the command.

use std::time::Duration;

use testkit::cli::{Running, url};
use testkit::scratch::Scratch;
use testkit::{FakeService, Operator, Redis, Reply, Request, eventually, new_payment, refusal};

const FIRST: &str = "\
store: { redis: { key_prefix: 'shop:', timeout: 8s } }
defaults: { scope: [{ header: x-account-id }], execution: detached }
rules:
- { name: pay, match: { path: { prefix: /pay } } }
";

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_request_is_resolved_under_the_rule_that_envoy_runs_with() {
    let (service, redis, scratch) = (
        FakeService::start().await,
        Redis::start().await,
        Scratch::new(),
    );
    service.respond("/refund", Reply::status(500));
    let (address, file) = (
        format!("redis://{}", redis.addr()),
        scratch.put("idempotency.yaml", FIRST),
    );
    let arguments = [
        "--config",
        &file,
        "--redis",
        &address,
        "--console",
        "--json",
    ];
    let mut running = Running::start(&url(&service), &arguments).await;
    let operator =
        Operator::sign_in(running.events("listening")[0]["console"].as_str().unwrap()).await;

    add_a_rule_and_then_spoil_the_file(&running, &file).await;

    let (key, refund) = new_payment("/refund");
    assert_eq!(running.ask(&refund).await.status, 500);
    let refused = running.ask(&refund).await;
    assert_eq!(refused.kind(), refusal(424, "failed"));

    // The operator pastes the 424 into the console, and resolves its record.
    let record = operator.find(&refused.text()).await;
    let answer = [
        ("action", "resolve"),
        ("by", "ada"),
        ("note", "booked"),
        ("status", "201"),
        ("body", "refunded"),
    ];
    operator.change(&record, &answer).await.expect(200, "Done");

    // The audit line names the rule.
    let [audit] = <[_; 1]>::try_from(running.events("audit"))
        .expect("one audit line is printed before the console answers");
    assert_eq!(
        [&audit["by"], &audit["note"], &audit["rule"]],
        ["ada", "booked", "refund"]
    );

    assert_record_lives_for_two_days(&redis, audit["redis_key"].as_str().unwrap()).await;
    assert_retries_are_replayed_and_charted(&running, &operator, &refund).await;
    assert_eq!(service.executions_of(&key), 1);

    running.signal(libc::SIGINT);
    assert_eq!(running.exit_code().await, Some(0));
}

/// A reload adds the rule `refund`, with a `record_ttl` of 2 days. The next edit, to 9 days, is
/// refused because it also changes the scope. So the rule that Envoy runs with is neither in the
/// file of the start nor in the present one.
async fn add_a_rule_and_then_spoil_the_file(running: &Running, file: &str) {
    let second = format!("{FIRST}- {{ name: refund, record_ttl: 2d }}\n");
    std::fs::write(file, &second).unwrap();
    running.wait_output("reloaded").await;
    std::fs::write(
        file,
        second
            .replace("2d", "9d")
            .replace("x-account-id", "x-tenant"),
    )
    .unwrap();
    running.wait_output("reload_failed").await;
}

/// Two days are 172,800 s. Up to an hour of them may have passed.
async fn assert_record_lives_for_two_days(redis: &Redis, redis_key: &str) {
    let seconds: u32 = redis.ask(&["TTL", redis_key]).await.trim().parse().unwrap();
    assert!((169_200..=172_800).contains(&seconds), "{seconds}");
}

/// Retries get the operator's answer, and the console's chart counts them.
async fn assert_retries_are_replayed_and_charted(
    running: &Running,
    operator: &Operator,
    refund: &Request,
) {
    eventually("the chart has a replay", async || {
        let retry = running.ask(refund).await;
        assert_eq!((retry.status, retry.text().as_str()), (201, "refunded"));
        // The pause spares Redis, which each page scans: the chart changes only every few seconds.
        tokio::time::sleep(Duration::from_millis(200)).await;
        let chart = operator.get("/").await.part("traffic");
        chart.contains("replays: ") && !chart.contains("replays: 0")
    })
    .await;
}

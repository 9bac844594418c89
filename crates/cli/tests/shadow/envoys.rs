//! `idempotency shadow` reads a proxy's counters, and says whether its rules can be enforced. On
//! real Envoys, it passes only on evidence.

use serde_json::{Value, json};
use testkit::*;

const H1: Protocol = Protocol::Http1;
const NO_EVIDENCE: &str = "NO EVIDENCE: no request was claimed";

/// Waits until the report has each of the `expected` parts, and asserts that it has them for each
/// form of the address.
async fn assert_reports(envoy: &Envoy, code: i32, expected: &[&str]) {
    let has_all = |report: &str| expected.iter().all(|part| report.contains(part));
    eventually(&expected.join(", "), async || {
        has_all(&shadow(envoy, "").out)
    })
    .await;

    for path in ["", "/stats/prometheus", "/stats"] {
        let report = shadow(envoy, path).expect(code, "").out;
        assert!(has_all(&report), "{path}: {report}");
    }
}

fn shadow(envoy: &Envoy, path: &str) -> cli::Ended {
    cli::run(&["shadow", &format!("http://{}{path}", envoy.admin_addr())])
}

fn in_shadow() -> Value {
    plugin_with(json!({"mode": "shadow"}))
}

/// Sends a new payment, and returns its status and how often it ran.
async fn pay(envoy: &Envoy, service: &FakeService, path: &str) -> (u16, usize) {
    let (key, request) = new_payment(path);
    let response = ask(envoy, H1, &request).await;
    (response.status, service.executions_of(&key))
}

/// Sends the header at which the module `Wasm::TestHooks` crashes.
async fn crash_vm(envoy: &Envoy) {
    let trapping = new_payment("/pay").1.header("x-test-fault", "trap");
    let _ = send_once(envoy.addr(), H1, &trapping).await;
}

mod also_native {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn no_traffic_is_no_evidence_and_a_retry_that_hides_a_500_is_named() {
        let retrying = json!({
            "match": {"prefix": "/"},
            "route": {"cluster": "origin", "retry_policy": {"retry_on": "5xx"}},
        });
        let builder = Envoy::builder().plugin(in_shadow()).routes(vec![retrying]);
        let (envoy, service) = builder.with_service().await;
        assert_reports(&envoy, exit::FINDINGS, &[NO_EVIDENCE]).await;

        assert_eq!(pay(&envoy, &service, "/pay").await, (200, 1));
        assert_reports(&envoy, 0, &["PASS: 1 claimed"]).await;

        // Envoy's retry policy runs this payment twice.
        let replies = vec![Reply::status(500), Reply::status(201)];
        service.on("/flaky", Behaviour::Sequence(replies));
        assert_eq!(pay(&envoy, &service, "/flaky").await, (201, 2));
        let expected = ["shadow.several_attempts 1", "NOT YET: 2 claimed"];
        assert_reports(&envoy, exit::FINDINGS, &expected).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_redis_that_refuses_the_filter_or_has_gone_fails_the_check() {
        let (redis, service) = tokio::join!(Redis::start(), FakeService::start());
        redis.command("ACL SETUSER default -eval -evalsha").await;
        let relay = Relay::to(redis.addr()).await;
        let builder = Envoy::builder()
            .workers(1)
            .plugin(on_redis(in_shadow(), Pace::STEADY))
            .service_addr(service.addr());
        let envoy = linked(builder, relay.addr(), Pace::STEADY).start().await;

        // Redis refuses the filter's scripts, so the payment runs unchecked.
        assert_eq!(pay(&envoy, &service, "/pay").await, (200, 1));
        let refused = ["store_errors 1", "shadow.unchecked 1", NO_EVIDENCE];
        assert_reports(&envoy, exit::FINDINGS, &refused).await;

        redis.command("ACL SETUSER default +eval +evalsha").await;
        eventually("a claim", async || {
            pay(&envoy, &service, "/pay").await;
            envoy.metric("shadow.executed").await > 0
        })
        .await;

        // Now the filter has claimed a key, so the check has evidence. It must still fail once
        // Redis is gone.
        let unchecked = envoy.metric("shadow.unchecked").await;
        relay.cut();
        assert_eq!(pay(&envoy, &service, "/pay").await, (200, 1));
        envoy
            .wait_metric("shadow.unchecked", unchecked + 1, PATIENCE)
            .await;
        shadow(&envoy, "").expect(exit::FINDINGS, "NOT YET");
    }

    /// Envoy hides the counter `store_errors`, and the one rule covers `/pay` but not `/other`.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_hidden_counter_and_a_key_that_no_rule_covers_fail_the_check() {
        let hidden = json!({"exclusion_list": {"patterns": [{"suffix": ".store_errors"}]}});
        let (envoy, service) = Envoy::builder()
            .plugin(json!({"store": in_shadow()["store"], "rules": [rule_for("pay", json!({"mode": "shadow"}))]}))
            .bootstrap_patch(json!({"stats_config": {"stats_matcher": hidden}}))
            .with_service()
            .await;

        for path in ["/pay", "/other"] {
            assert_eq!(pay(&envoy, &service, path).await, (200, 1));
        }
        let expected = [
            "store_errors",
            "bypassed.key_ignored 1",
            "NOT YET: 1 claimed",
        ];
        assert_reports(&envoy, exit::FINDINGS, &expected).await;
    }
}

mod wasm_only {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_crashed_vm_fails_the_check() {
        let builder = Envoy::builder().workers(1).wasm(Wasm::TestHooks);
        let (envoy, service) = builder.plugin(in_shadow()).with_service().await;
        assert_eq!(pay(&envoy, &service, "/pay").await, (200, 1));

        crash_vm(&envoy).await;
        // Envoy notices the crash with the next request.
        let _ = send_once(envoy.addr(), H1, &new_payment("/pay").1).await;

        assert_reports(
            &envoy,
            exit::FINDINGS,
            &["the filter has crashed", "NOT YET"],
        )
        .await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_crash_under_fail_closed_shows_only_where_the_runbook_says() {
        let (envoy, service) = Envoy::builder()
            .workers(1)
            .wasm(Wasm::TestHooks)
            .plugin(in_shadow())
            .main(|main| main.filter_mut().patch = json!({"failure_policy": "FAIL_CLOSED"}))
            .access_log_format("%RESPONSE_CODE_DETAILS%\n")
            .with_service()
            .await;
        assert_eq!(pay(&envoy, &service, "/pay").await, (200, 1));

        crash_vm(&envoy).await;

        // The Envoy refuses payments, but its counters still pass. Only its access log has the
        // crash.
        assert_eq!(pay(&envoy, &service, "/pay").await, (503, 0));
        shadow(&envoy, "").expect(0, "PASS");
        eventually("the access log names the crash", async || {
            envoy
                .access_log_lines()
                .concat()
                .contains("wasm_fail_stream")
        })
        .await;
    }
}

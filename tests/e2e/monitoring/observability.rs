//! What operators look at: the dashboard, the alert rules and the access log, on a real Envoy and a
//! real Prometheus.
//!
//! Prometheus is preloaded with scrapes of Envoy's `/stats/prometheus`, under made-up times and
//! instance names. The rule `payments` covers each POST.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::{Duration, Instant};

use idempotency::metrics::{Counter, Gauge, Histogram};
use serde_json::{Value, json};

use testkit::envoy::config::{cluster, repository};
use testkit::process::run;
use testkit::prometheus::{History, Prometheus, tools};
use testkit::*;

fn read(path: &str) -> String {
    std::fs::read_to_string(repository().join(path))
        .unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Every query of the dashboard as (panel, legend, expression).
fn queries() -> Vec<(String, String, String)> {
    let dashboard: Value = serde_json::from_str(&read("observability/dashboard.json")).unwrap();
    let mut found = vec![];
    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().into_iter().flatten() {
            let text = |value: &Value| value.as_str().unwrap().to_owned();
            found.push((
                text(&panel["title"]),
                text(&target["legendFormat"]),
                text(&target["expr"]),
            ));
        }
    }
    // The exact number does not matter. This fails if the search above misses most queries.
    assert!(found.len() > 60, "{}", found.len());
    found
}

/// Substitutes Grafana's variables.
fn filled_in(expr: &str, window: &str) -> String {
    expr.replace("$__rate_interval", window)
        .replace("$__range", window)
        .replace("$job", "envoy")
        .replace("$instance", ".+")
        .replace("$rule", ".+")
}

/// Extracts the filter's metric names from an expression.
fn names_in(expr: &str) -> BTreeSet<String> {
    expr.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
        .filter(|word| word.starts_with("idempotency_") || word.starts_with("envoy_"))
        .map(str::to_owned)
        .collect()
}

/// Returns the names of the series in a scrape.
fn names_scraped(scrape: &str) -> BTreeSet<String> {
    scrape
        .lines()
        .filter(|line| !line.starts_with('#'))
        .map(|line| line.split('{').next().unwrap().to_owned())
        .collect()
}

/// Starts Redis, the service, and an Envoy that forwards requests unprotected while Redis is down.
async fn world() -> (Redis, FakeService, Envoy) {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let mut plugin = on_redis(
        plugin_with(json!({"on_abandoned": "takeover"})),
        Pace::PATIENT,
    );
    plugin["on_store_error"] = json!("allow");
    plugin["metrics"] = json!({"per_rule": true});
    let builder = Envoy::builder()
        .workers(2)
        .plugin(plugin)
        .service_addr(service.addr())
        .bootstrap_patch(documents_of("observability/by-rule.yaml").remove(0))
        // Histograms show what was recorded before the last flush.
        .bootstrap_patch(json!({"stats_flush_interval": "0.2s"}));
    let envoy = linked(builder, redis.addr(), Pace::PATIENT).start().await;
    (redis, service, envoy)
}

fn pay(path: &str, key: &str) -> Request {
    Request::post(path).key(key).body("amount=1")
}

async fn scrape(envoy: &Envoy) -> String {
    envoy.admin_get("/stats/prometheus").await
}

/// Returns the value of the scrape's line for `series`, which includes the labels.
fn value_of(scrape: &str, series: &str) -> Option<f64> {
    let line = scrape.lines().find(|line| {
        line.strip_prefix(series)
            .is_some_and(|rest| rest.starts_with(' '))
    })?;
    line.rsplit_once(' ')?.1.parse().ok()
}

/// The names of the records in Redis.
async fn record_names(redis: &Redis) -> BTreeSet<String> {
    let reply = redis.command("KEYS idem:[0-9a-f]*").await;
    reply
        .lines()
        .filter(|line| line.starts_with("idem:"))
        .map(str::to_owned)
        .collect()
}

/// Waits for `in_flight` records beside the `known` ones, and ends their leases, as if their worker
/// had died long ago. Returns the names of all records.
async fn abandon(redis: &Redis, in_flight: usize, known: &BTreeSet<String>) -> BTreeSet<String> {
    let keys = poll_until(PATIENCE, "the claims in Redis", async || {
        let keys = record_names(redis).await;
        (keys.len() == known.len() + in_flight).then_some(keys)
    })
    .await;
    for key in keys.difference(known) {
        let reply = redis.command(&format!("HSET {key} lease_until 1")).await;
        assert!(reply.starts_with(":0"), "{reply}");
    }
    keys
}

/// The made-up time of the first scrape, in Unix seconds.
const START: u64 = 1_700_000_000;
/// In the middle of the load, while requests are held.
const HELD: u64 = START + 150;
const END: u64 = START + 300;
/// Covers all scrapes, even if a range excludes its start. Counters begin at 0, so nothing is
/// extrapolated and a rate times this window equals the count.
const WINDOW: u64 = END - START + 1;

#[test]
fn each_alert_fires_exactly_when_expected() {
    let promtool = tools().join("promtool");
    run(Command::new(&promtool)
        .args(["check", "rules", "--lint-fatal", "alerts.yaml"])
        .current_dir(repository().join("observability")));
    run(Command::new(&promtool)
        .args(["test", "rules", "alerts_test.yaml"])
        .current_dir(repository().join("observability")));
}

#[test]
fn each_alert_has_a_test_that_fires_and_one_that_stays_quiet() {
    let (rules, tests) = (
        read("observability/alerts.yaml"),
        read("observability/alerts_test.yaml"),
    );
    for alert in rules
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "))
    {
        for kind in ["fires", "stays quiet"] {
            assert!(
                tests.contains(&format!("- name: {alert} {kind}\n")),
                "{alert} {kind}"
            );
        }
    }
}

/// `HOST=native` skips these tests. With the native module:
///
/// - `%RESPONSE_CODE_DETAILS%` of a replay and of a detached response is empty; the filter state
///   has the outcome.
/// - A bug costs one request, not one worker's VM; it is counted as `panics`.
/// - `allow_on_headers_stop_iteration`, remote code and capabilities are not needed.
mod wasm_only {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_access_log_says_what_the_filter_did() {
        let service = FakeService::start().await;
        service.on("/fails", Behaviour::Respond(Reply::status(500)));

        // The shipped bootstrap runs inline here, with the shipped access log.
        let mut bootstrap = shipped("envoy/embedded.yaml", &[("payments", &[service.addr()])]);
        replace_text(&mut bootstrap, "\"detached\"", "\"inline\"");
        let manager = "/static_resources/listeners/0/filter_chains/0/filters/0/typed_config";
        bootstrap.pointer_mut(manager).unwrap()["access_log"] =
            documents_of("observability/access-log.yaml").remove(0);
        let envoy = Envoy::shipped(bootstrap).start().await;

        let (paid, failed) = (unique_key(), unique_key());
        let asked = [
            // A payment, its retry, and its key with another query.
            pay("/pay?card=1234", &paid),
            pay("/pay?card=1234", &paid),
            pay("/pay?card=9999", &paid),
            // A payment that fails, one without a key, and a method that no rule covers.
            pay("/fails", &failed),
            Request::post("/pay").body("x"),
            Request::get("/pay"),
        ];
        for request in &asked {
            ask(&envoy, Protocol::Http1, request).await;
        }
        let lines: Vec<Value> = poll_until(PATIENCE, "a line for each request", async || {
            let lines: Vec<Value> = envoy
                .log_text()
                .lines()
                .filter_map(|line| serde_json::from_str(line).ok())
                .collect();
            (lines.len() >= asked.len()).then_some(lines)
        })
        .await;

        assert_lines_describe_the_requests(&lines);
        assert_eq!(service.executions_of(&paid), 1);

        // The log contains no key, caller or query.
        for secret in [paid.as_str(), failed.as_str(), "alice", "1234"] {
            assert!(
                !lines.iter().any(|line| line.to_string().contains(secret)),
                "{secret}: {lines:?}"
            );
        }
    }

    /// `lines` has one line for each request of the test above, in the same order.
    fn assert_lines_describe_the_requests(lines: &[Value]) {
        // The log names a record by its short ID, after `key=`.
        let key = lines[0]["idempotency"]
            .as_str()
            .and_then(|line| line.rsplit_once("key="))
            .expect("a key")
            .1
            .to_owned();
        assert!(
            key.len() == 8 && key.bytes().all(|byte| byte.is_ascii_hexdigit()),
            "{key}"
        );

        let expected = [
            json!({"status": 200, "details": "via_upstream", "replayed": null, "refusal": null,
               "idempotency": format!("executed rule=payments attempt=1 key={key}"), "path": "/pay"}),
            json!({"status": 200, "details": "idempotency_replayed", "replayed": "true", "refusal": null,
               "idempotency": format!("replayed rule=payments attempt=0 key={key}")}),
            json!({"status": 422, "details": "idempotency_mismatch", "replayed": null, "refusal": "mismatch",
               "idempotency": format!("mismatch rule=payments attempt=0 key={key}")}),
            json!({"status": 500, "details": "via_upstream", "refusal": null, "upstream_attempts": 1}),
            json!({"status": 400, "details": "idempotency_missing_key", "refusal": "missing-key",
               "idempotency": "refused.missing-key rule=payments attempt=0 key=-"}),
            json!({"status": 200, "details": "via_upstream", "idempotency": null, "method": "GET"}),
        ];
        for (line, expected) in lines.iter().zip(&expected) {
            for (field, value) in expected.as_object().unwrap() {
                assert_eq!(&line[field], value, "{field} of {line}");
            }
        }
        let failure = lines[3]["idempotency"].as_str().unwrap();
        assert!(
            failure.starts_with("failed.status rule=payments attempt=1 key="),
            "{failure}"
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_vm_that_traps_shows_in_the_metrics_that_the_alert_watches() {
        let service = FakeService::start().await;
        let envoy = Envoy::builder()
            .workers(1)
            .wasm(Wasm::TestHooks)
            .plugin(plugin_with(json!({})))
            .service_addr(service.addr())
            .start()
            .await;
        let reloads = "envoy_wasm_idempotency_vm_reload_success{}";
        assert_eq!(value_of(&scrape(&envoy).await, reloads), Some(0.0));

        // The build with test hooks traps on this header. Envoy reloads the VM for a later request.
        let trapped = Request::post("/pay")
            .key(unique_key())
            .header("x-test-fault", "trap");
        let _ = send_once(envoy.addr(), Protocol::Http1, &trapped).await;
        poll_until(PATIENCE, "a reload that is counted", async || {
            let _ = send_once(envoy.addr(), Protocol::Http1, &pay("/pay", &unique_key())).await;
            (value_of(&scrape(&envoy).await, reloads) >= Some(1.0)).then_some(())
        })
        .await;
    }

    /// Sends traffic whose counts are known, and scrapes Envoy before, during and after it. Then
    /// asks Prometheus about those scrapes. All checks share one Envoy and one Prometheus.
    #[tokio::test(flavor = "multi_thread")]
    async fn every_query_of_the_dashboard_tells_what_happened() {
        let (mut redis, service, envoy) = world().await;
        let mut history = History::default();
        let idle = scrape(&envoy).await;
        history.add(&idle, "a", START);
        // An idle second Envoy checks that queries aggregate over instances.
        for at in [START, HELD, END] {
            history.add(&idle, "b", at);
        }

        let first_replies = run_replay_and_refuse_payments(&envoy).await;
        fail_and_release_payments(&envoy, &service).await;
        let barrier = Barrier::new();
        let at_held =
            scrape_while_four_are_held(&envoy, &service, &redis, &barrier, first_replies).await;
        history.add(&at_held, "a", HELD);
        redis.kill();
        pay_without_redis(&envoy).await;
        let at_end = scrape_after_flush(&envoy, &at_held).await;
        history.add(&at_end, "a", END);

        let forwarded = service.executions(|_| true);
        let unprotected =
            service.executions(|seen| seen.header("idempotency-protection") == Some("none"));
        // The paid, failed, released, held and unprotected executions.
        assert_eq!((forwarded, unprotected), (7 + 4 + 1 + 4 + 3, 3));
        // At least the three claims and the three completions without Redis have failed. The
        // outbox's retries add more.
        let errors =
            value_of(&at_end, "idempotency_store_errors{}").expect("store_errors") as usize;
        assert!(errors >= 6, "{errors}");

        let expected = expected_counts(forwarded, unprotected, errors);
        let prometheus = Prometheus::start(&history, &[envoy.admin_addr()]).await;
        let queries = queries();
        assert_queries_give(&prometheus, &queries, &expected, &barrier).await;
        assert_live_scrape_counts(&prometheus, forwarded).await;
        assert_alert_rules_are_healthy(&prometheus).await;
        assert_scrape_has_what_is_queried(&prometheus, &queries, &at_end).await;
        assert_scrape_declares_each_metric(&at_end);
    }

    async fn status_of(envoy: &Envoy, request: &Request) -> u16 {
        ask(envoy, Protocol::Http1, request).await.status
    }

    /// Returns a time at which Redis had already replied to the filter.
    async fn run_replay_and_refuse_payments(envoy: &Envoy) -> Instant {
        // 7 payments run.
        let keys: Vec<String> = (0..7).map(|_| unique_key()).collect();
        for key in &keys {
            assert_eq!(status_of(envoy, &pay("/pay", key)).await, 200);
        }
        let answered = Instant::now();

        // 11 retries are replayed, 3 have another body, and 6 requests have no key.
        for nth in 0..11 {
            assert_eq!(status_of(envoy, &pay("/pay", &keys[nth % 7])).await, 200);
        }
        for key in &keys[..3] {
            assert_eq!(
                status_of(envoy, &pay("/pay", key).body("amount=2")).await,
                422
            );
        }
        for _ in 0..6 {
            assert_eq!(
                status_of(envoy, &Request::post("/pay").body("amount=1")).await,
                400
            );
        }
        answered
    }

    /// 4 payments fail and their retries get 424. 1 is released by a 503.
    async fn fail_and_release_payments(envoy: &Envoy, service: &FakeService) {
        service.on("/fails", Behaviour::Respond(Reply::status(500)));
        service.on("/busy", Behaviour::Respond(Reply::status(503)));
        for _ in 0..4 {
            let key = unique_key();
            assert_eq!(
                (
                    status_of(envoy, &pay("/fails", &key)).await,
                    status_of(envoy, &pay("/fails", &key)).await
                ),
                (500, 424)
            );
        }
        assert_eq!(status_of(envoy, &pay("/busy", &unique_key())).await, 503);
    }

    /// Holds 4 executions at `barrier`: that of the key `lost`, whose lease is ended by hand, its
    /// takeover, and two others. Takes a scrape, and then lets them finish.
    async fn scrape_while_four_are_held(
        envoy: &Envoy,
        service: &FakeService,
        redis: &Redis,
        barrier: &Barrier,
        first_replies: Instant,
    ) -> String {
        service.on("/held", Behaviour::BarrierEcho(barrier.clone()));
        let known = record_names(redis).await;
        let (lost, held) = (unique_key(), [unique_key(), unique_key()]);
        let addr = envoy.addr();
        let start = |key: &str| tokio::spawn(burst(addr, Protocol::Http1, vec![pay("/held", key)]));
        let mut running = vec![start(&lost)];
        barrier.wait_arrived(1, PATIENCE).await;
        abandon(redis, 1, &known).await;

        // With an 8 s store timeout, takeovers start 5.5 s after Redis first replies.
        tokio::time::sleep_until((first_replies + Duration::from_secs(6)).into()).await;
        // The lease has expired, so the second request takes over and the first completion is
        // stale.
        running.push(start(&lost));
        running.extend(held.iter().map(|key| start(key)));
        barrier.wait_arrived(4, PATIENCE).await;

        // 5 duplicates find their keys in flight.
        for nth in 0..5 {
            assert_eq!(status_of(envoy, &pay("/held", &held[nth % 2])).await, 409);
        }

        let at_held = scrape(envoy).await;
        barrier.open();
        for task in running {
            assert_eq!(task.await.unwrap().remove(0).unwrap().status, 200);
        }
        at_held
    }

    /// 3 payments run unprotected, and their results wait in the outbox.
    async fn pay_without_redis(envoy: &Envoy) {
        let addr = envoy.addr();
        for _ in 0..3 {
            let answer = send_once(addr, Protocol::Http1, &pay("/pay", &unique_key()))
                .await
                .unwrap();
            assert_eq!(
                (answer.status, answer.header("idempotency-protection")),
                (200, Some("none"))
            );
        }
        envoy.wait_metric("outbox", 3, PATIENCE).await;
    }

    /// Returns the first scrape whose histogram has all store operations since `at_held`.
    async fn scrape_after_flush(envoy: &Envoy, at_held: &str) -> String {
        let before = value_of(at_held, "idempotency_store_ms_count{}").expect("store_ms");
        poll_until(PATIENCE, "the histograms' flush", async || {
            let scrape = scrape(envoy).await;
            // Four completions, and three claims that failed.
            value_of(&scrape, "idempotency_store_ms_count{}")
                .is_some_and(|count| count >= before + 7.0)
                .then_some(scrape)
        })
        .await
    }

    /// What a query of the dashboard must give at the end of the traffic.
    struct Expected {
        panel: &'static str,
        legend: &'static str,
        /// The query's value times this factor is `count`.
        factor: u64,
        count: usize,
    }

    impl Expected {
        /// A panel that shows one total, and whose legend is its title.
        fn total(panel: &'static str, count: usize) -> Self {
            Self {
                panel,
                legend: panel,
                factor: 1,
                count,
            }
        }

        /// A query that gives a rate per second.
        fn rate(panel: &'static str, legend: &'static str, count: usize) -> Self {
            Self {
                panel,
                legend,
                factor: WINDOW,
                count,
            }
        }
    }

    /// The counts of the traffic that the functions above send.
    fn expected_counts(forwarded: usize, unprotected: usize, errors: usize) -> Vec<Expected> {
        vec![
            Expected::total("Executed", forwarded),
            Expected::total("Replayed", 11),
            Expected::total("Unprotected", unprotected),
            Expected::total("Failed records", 4),
            Expected::total("Taken over", 1),
            Expected::total("Outbox", 3),
            Expected::total("Redis evicts", 0),
            Expected::rate("Outcomes", "executed", forwarded),
            Expected::rate("Outcomes", "replayed", 11),
            Expected::rate("Outcomes", "409 in flight", 5),
            Expected::rate("Outcomes", "422 mismatch", 3),
            Expected::rate("Outcomes", "424 failed", 4),
            Expected::rate(
                "Requests by rule",
                "{{rule}}",
                // The executions, the replays, and the refusals with 409, 422, 424 and 400.
                forwarded + 11 + 5 + 3 + 4 + 6,
            ),
            Expected::rate("Refused before any claim", "no key", 6),
            Expected::rate("Failed records by reason", "status", 4),
            Expected::rate("Abandoned and lost claims", "taken over", 1),
            Expected::rate("Abandoned and lost claims", "stale writes", 1),
            Expected::rate("Abandoned and lost claims", "claims lost", 1),
            Expected::rate("Claims given back", "status says not processed", 1),
            Expected::rate("Unprotected requests", "store down", unprotected),
            Expected::rate("Store errors", "no answer", errors),
            Expected::rate("Outbox flow", "queued", 3),
        ]
    }

    /// Each query gives a finite value, and those in `expected` give their counts.
    async fn assert_queries_give(
        prometheus: &Prometheus,
        queries: &[(String, String, String)],
        expected: &[Expected],
        barrier: &Barrier,
    ) {
        let mut left: BTreeMap<(&str, &str), (u64, usize)> = expected
            .iter()
            .map(|row| ((row.panel, row.legend), (row.factor, row.count)))
            .collect();
        for (panel, legend, expr) in queries {
            let expr = filled_in(expr, &format!("{WINDOW}s"));
            let series = prometheus.query(&expr, Some(END)).await;
            let by_envoy = legend == "{{instance}}";
            // A query gives a series for each of the two Envoys, one for each outcome, or a single
            // one.
            let is_right = match legend.as_str() {
                "{{instance}}" => series.len() == 2,
                "{{outcome}}" => series.len() > 4,
                _ => series.len() == 1,
            };
            assert!(is_right, "{panel}, {legend}: {expr} gave {series:?}");

            let value = series[0].1;
            assert!(value.is_finite(), "{panel}, {legend}: {expr} gave {value}");
            if let Some((factor, count)) = left.remove(&(panel.as_str(), legend.as_str())) {
                let counted = value * factor as f64;
                assert!(
                    (counted - count as f64).abs() < 1e-6,
                    "{panel}, {legend}: {counted}, not {count}"
                );
            }

            // At the time `HELD`, these gauges show the four held executions, all on Envoy `a`.
            for gauge in ["In flight", "Claims held"] {
                if panel == gauge {
                    let held = prometheus.query(&expr, Some(HELD)).await;
                    assert_eq!((held[0].1, barrier.arrived()), (4.0, 4), "{gauge}");
                    assert!(
                        !by_envoy || (&held[0].0["instance"], held[1].1) == (&"a".to_owned(), 0.0),
                        "{held:?}"
                    );
                }
            }
        }
        assert!(left.is_empty(), "the dashboard has no {left:?}");
    }

    /// Prometheus itself can scrape the Envoy, and finds there as many executions as the service
    /// saw.
    async fn assert_live_scrape_counts(prometheus: &Prometheus, forwarded: usize) {
        poll_until(PATIENCE, "a live scrape", async || {
            let up = prometheus
                .query(
                    "up{job=\"live\"} == 1 and on (instance) idempotency_executed",
                    None,
                )
                .await;
            (up.len() == 1).then_some(())
        })
        .await;
        let live = prometheus
            .query("idempotency_executed{job=\"live\"}", None)
            .await;
        assert_eq!(live[0].1, forwarded as f64);
    }

    /// Each alert is evaluated without an error. At least 18 must be there, so that an empty list
    /// doesn't pass.
    async fn assert_alert_rules_are_healthy(prometheus: &Prometheus) {
        poll_until(PATIENCE, "all alert rules evaluated", async || {
            let data = prometheus.get("/api/v1/rules").await;
            let rules = data["groups"][0]["rules"].as_array().unwrap().clone();
            let bad: Vec<&Value> = rules
                .iter()
                .filter(|rule| rule["health"] == "err")
                .collect();
            assert!(bad.is_empty(), "{bad:?}");
            (rules.len() >= 18 && rules.iter().all(|rule| rule["health"] == "ok")).then_some(())
        })
        .await;
    }

    /// The scrape has every metric that the dashboard's queries and the alerts use.
    async fn assert_scrape_has_what_is_queried(
        prometheus: &Prometheus,
        queries: &[(String, String, String)],
        scrape: &str,
    ) {
        let scraped = names_scraped(scrape);
        let mut asked: BTreeSet<String> = queries
            .iter()
            .flat_map(|(_, _, expr)| names_in(expr))
            .collect();
        let rules = prometheus.get("/api/v1/rules").await;
        for rule in rules["groups"][0]["rules"].as_array().unwrap() {
            asked.extend(names_in(rule["query"].as_str().unwrap()));
        }

        assert!(
            asked.remove("idempotency_panics"),
            "an alert or a panel must use this metric, which only the native module has"
        );
        let absent: Vec<_> = asked.difference(&scraped).collect();
        assert!(
            absent.is_empty(),
            "not in Envoy's /stats/prometheus: {absent:?}"
        );
    }

    /// The scrape declares each metric of the filter with its type.
    fn assert_scrape_declares_each_metric(scrape: &str) {
        let types = |kind: &str, names: Vec<&'static str>| {
            for name in names {
                let line = format!("# TYPE idempotency_{} {kind}\n", name.replace('.', "_"));
                assert!(scrape.contains(&line), "{line}");
            }
        };
        types(
            "counter",
            Counter::ALL.iter().map(|each| each.name()).collect(),
        );
        types("gauge", Gauge::ALL.iter().map(|each| each.name()).collect());
        types(
            "histogram",
            Histogram::ALL.iter().map(|each| each.name()).collect(),
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_failed_module_download_shows_in_the_metrics_of_the_absent_filter_alert() {
        let service = FakeService::start().await;
        // Envoy is to fetch the module from a port on which nothing listens.
        let nowhere = Port::new();
        let remote = json!({
            "http_uri": {"uri": "http://modules.example/idempotency.wasm", "cluster": "modules", "timeout": "1s"},
            "sha256": "00",
            "retry_policy": {"num_retries": 0},
        });
        let envoy = Envoy::builder()
            .workers(1)
            .plugin(plugin_with(json!({})))
            .main(|main| {
                main.filter_mut().patch =
                    json!({"vm_config": {"code": {"local": null, "remote": remote}}})
            })
            .extra_cluster(cluster("modules", nowhere.addr(), false))
            .service_addr(service.addr())
            .start()
            .await;
        envoy
            .wait_stat("wasm.remote_load_fetch_failures", 1, PATIENCE)
            .await;

        let answer = send_once(envoy.addr(), Protocol::Http1, &pay("/pay", &unique_key()))
            .await
            .unwrap();
        assert_eq!((answer.status, service.executions(|_| true)), (503, 0));

        // The alert's query finds this Envoy in its scrape.
        let mut history = History::default();
        history.add(&scrape(&envoy).await, "a", START);
        let prometheus = Prometheus::start(&history, &[]).await;
        let rules = prometheus.get("/api/v1/rules").await;
        let rules = rules["groups"][0]["rules"].as_array().unwrap();
        let absent = rules
            .iter()
            .find(|rule| rule["name"] == "IdempotencyFilterAbsent")
            .unwrap();
        let fires = prometheus
            .query(absent["query"].as_str().unwrap(), Some(START))
            .await;
        assert_eq!(fires.len(), 1, "{fires:?}");
    }
}

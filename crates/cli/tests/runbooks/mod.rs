//! Exercises the runbooks. Each test injects a fault, waits for its alert in a real Prometheus,
//! checks the runbook's first command, fixes the fault, and expects the alert to clear under
//! continued traffic.

mod capacity;
mod decision;
mod inline;
mod mesh_names;
mod pause;
mod postgres;
mod settings;
mod settle;

use std::collections::BTreeSet;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use testkit::cli::Cli;
use testkit::envoy::config::FilterSpec;
use testkit::files::read;
use testkit::prometheus::{History, Prometheus};
use testkit::*;

/// An alert, and the exit code and a part of the output of its runbook's first command during the
/// fault.
#[derive(Clone, Copy, Debug)]
pub struct AlertCase {
    name: &'static str,
    exit_code: i32,
    output: &'static str,
}

impl AlertCase {
    fn check_runbook(self, envoy: &Envoy, redis: &Redis) {
        run_first_command(self.name, envoy, redis, self.exit_code, self.output);
    }
}

/// The alerts' lookback window in these tests.
const WINDOW: Duration = Duration::from_secs(6);

/// Faults of requests and of the configuration.
#[rustfmt::skip]
const REQUEST_ALERTS: [AlertCase; 9] = [
    decision::ALERT,
    // A retry has taken the record over by then. `take_over_a_running_payment` checks the output.
    AlertCase { name: "IdempotencyAbandonedRecords", exit_code: 0, output: "" },
    AlertCase { name: "IdempotencyClaimsLost", exit_code: 0, output: "ATTEMPT" },
    AlertCase { name: "IdempotencyFailedRecordsRising", exit_code: 0, output: "failed status" },
    AlertCase { name: "IdempotencyMismatches", exit_code: 0, output: "a body of 1 bytes" },
    AlertCase { name: "IdempotencyCallersUnknown", exit_code: 1, output: "x-account-id" },
    AlertCase { name: "IdempotencyRouteMisconfigured", exit_code: 1, output: "route-rule" },
    AlertCase { name: "IdempotencyKeysIgnored", exit_code: 1, output: "rule" },
    AlertCase { name: "IdempotencyBodyNotReadable", exit_code: 1, output: "stop-iteration" },
];

/// Redis is down.
#[rustfmt::skip]
const OUTAGE_ALERTS: [AlertCase; 2] = [
    AlertCase { name: "IdempotencyUnprotectedRequests", exit_code: 3, output: "nothing accepts connections there" },
    AlertCase { name: "IdempotencyStoreUnreachable", exit_code: 3, output: "nothing accepts connections there" },
];

/// Faults in Envoy's own process.
#[rustfmt::skip]
const PROCESS_ALERTS: [AlertCase; 7] = [
    AlertCase { name: "IdempotencyStoreFull", exit_code: 0, output: "idempotency_store_full{} " },
    AlertCase { name: "IdempotencyRecordsEvicted", exit_code: 0, output: "new keys per second" },
    AlertCase { name: "IdempotencyExecutionUnavailable", exit_code: 1, output: "execute-cluster" },
    AlertCase { name: "IdempotencyVmFailed", exit_code: 0, output: "vm_reload_success: 1" },
    AlertCase { name: "IdempotencyFilterAbsent", exit_code: 0, output: "remote_load_fetch_failures: 1" },
    AlertCase { name: "IdempotencyInternalErrors", exit_code: 0, output: "found 1 filter" },
    AlertCase { name: "IdempotencyOverShare", exit_code: 0, output: "payments" },
];

/// Redis is slow or set to evict, duplicates pile up, or a record can't be decrypted.
#[rustfmt::skip]
const REDIS_ALERTS: [AlertCase; 4] = [
    // A pause doesn't count as a slow command, so the slow log may be empty.
    AlertCase { name: "IdempotencyStoreSlow", exit_code: 0, output: "" },
    AlertCase { name: "IdempotencyConflictStorm", exit_code: 0, output: "payments" },
    AlertCase { name: "IdempotencyRedisEvicts", exit_code: 0, output: "maxmemory_policy:allkeys-lru" },
    AlertCase { name: "IdempotencyRecordsUnreadable", exit_code: 0, output: "completed" },
];

/// Redis can lose records, and does.
#[rustfmt::skip]
const LOST_RECORD_ALERTS: [AlertCase; 2] = [
    AlertCase { name: "IdempotencyRedisCanLoseRecords", exit_code: 0, output: "aof_enabled:0" },
    AlertCase { name: "IdempotencyRedisLostRecords", exit_code: 0, output: "uptime_in_seconds" },
];

/// Results can't be written.
#[rustfmt::skip]
const LOST_WRITE_ALERTS: [AlertCase; 2] = [
    AlertCase { name: "IdempotencyOutboxFilling", exit_code: 3, output: "no answer within" },
    // The records may have expired by then, so the list may be empty.
    AlertCase { name: "IdempotencyWritesLost", exit_code: 0, output: "" },
];

/// This runbook's command needs a cluster, so `make cluster-test` exercises it.
#[rustfmt::skip]
const BACKSTOP_ALERTS: [AlertCase; 1] = [AlertCase { name: "IdempotencyBackstopRefuses", exit_code: 0, output: "" }];

#[test]
fn each_alert_has_a_test_case() {
    let rules = read("observability/alerts.yaml");
    let alerts: BTreeSet<&str> = rules
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "))
        .collect();
    let cases = [
        &REQUEST_ALERTS[..],
        &OUTAGE_ALERTS,
        &PROCESS_ALERTS,
        &REDIS_ALERTS,
        &LOST_RECORD_ALERTS,
        &LOST_WRITE_ALERTS,
        &BACKSTOP_ALERTS,
        &[
            inline::ALERT,
            pause::ALERT,
            postgres::ALERT,
            settings::ALERT,
        ],
        &settle::ALERTS,
        &capacity::ALERTS,
    ]
    .concat();
    let tested: BTreeSet<_> = cases.iter().map(|case| case.name).collect();
    assert_eq!(tested, alerts);
}

/// The alert rules with seconds in place of minutes.
fn fast_alert_rules(directory: &std::path::Path) -> std::path::PathBuf {
    let mut rules = read("observability/alerts.yaml");
    for window in ["1m", "3m", "5m", "7m", "10m", "15m"] {
        rules = rules
            .replace(&format!("[{window}]"), &format!("[{WINDOW:?}]"))
            .replace(&format!("offset {window}"), &format!("offset {WINDOW:?}"));
    }
    rules = rules.replace("interval: 15s", "interval: 250ms");
    rules = rules.replace("uptime < 900", &format!("uptime < {}", WINDOW.as_secs()));
    let lines: Vec<&str> = rules
        .lines()
        .filter(|line| !line.trim_start().starts_with("for: "))
        .collect();
    let path = directory.join("alerts.yaml");
    std::fs::write(&path, lines.join("\n")).unwrap();
    path
}

/// The text under the alert's heading, on the page that its `runbook_url` names.
fn runbook(alert: &str) -> String {
    let rules = read("observability/alerts.yaml");
    let (_, rule) = rules.split_once(&format!("- alert: {alert}\n")).unwrap();
    let (_, url) = rule.split_once("runbook_url: ").unwrap();

    let page = read(url.split_once('#').unwrap().0);
    let (_, rest) = page.split_once(&format!("\n## {alert}\n")).unwrap();
    rest.split("\n## ").next().unwrap().to_owned()
}

/// The first block of shell commands in an alert's runbook.
fn first_command(alert: &str) -> String {
    runbook(alert)
        .split("```sh\n")
        .nth(1)
        .unwrap()
        .split("```")
        .next()
        .unwrap()
        .to_owned()
}

/// A `PATH` on which a shell finds the `idempotency` under test.
fn path_with_command() -> String {
    let folder = std::path::Path::new(Cli::path()).parent().unwrap();
    format!("{}:{}", folder.display(), env!("PATH"))
}

/// Runs the first command of an alert's runbook, and checks its exit code and output.
fn run_first_command(alert: &str, envoy: &Envoy, redis: &Redis, code: i32, expected: &str) {
    let command = first_command(alert)
        .replace("127.0.0.1:9901", &envoy.admin_addr().to_string())
        .replace("idempotency.yaml", "envoy.yaml");
    let folder = tempfile::tempdir().unwrap();
    std::fs::copy(envoy.configuration(), folder.path().join("envoy.yaml")).unwrap();
    let path = path_with_command();
    let output = Command::new("sh")
        .args(["-c", &command])
        .env("PATH", path)
        .env("IDEMPOTENCY_REDIS_URL", format!("redis://{}", redis.addr()))
        .current_dir(folder.path())
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(
        output.status.code() == Some(code) && printed.contains(expected),
        "{alert}: {command}{expected:?} is not in\n{printed}"
    );
}

/// A Prometheus that has scraped each Envoy before any fault.
async fn start_prometheus(envoys: &[&Envoy]) -> Prometheus {
    let live: Vec<_> = envoys.iter().map(|envoy| envoy.admin_addr()).collect();
    let prometheus = Prometheus::with_rules(
        &History::default(),
        &live,
        &fast_alert_rules(envoys[0].dir()),
    )
    .await;
    poll_until(PATIENCE, "the first scrapes", async || {
        has_scraped_all(&prometheus).await.then_some(())
    })
    .await;
    prometheus
}

/// Without two samples of an Envoy in the window, no alert on a counter can fire.
async fn has_scraped_all(prometheus: &Prometheus) -> bool {
    let targets = prometheus.get("/api/v1/targets").await["activeTargets"]
        .as_array()
        .unwrap()
        .len();
    let seen = prometheus
        .query(&format!("sum_over_time(up[{WINDOW:?}]) >= 2"), None)
        .await
        .len();
    seen > 0 && seen == targets
}

/// Waits until each alert has fired, though not necessarily at the same time.
async fn wait_until_fired(prometheus: &Prometheus, alerts: &[AlertCase]) {
    let (began, mut silent) = (Instant::now(), alerts.to_vec());
    poll_until(PATIENCE * 2, "the alerts fire", async || {
        let firing = prometheus.firing().await;
        silent.retain(|alert| !firing.contains(alert.name));
        assert!(began.elapsed() < PATIENCE, "these don't fire: {silent:?}");
        silent.is_empty().then_some(())
    })
    .await;
}

/// Repeats `traffic` until none of the alerts fires. It runs for at least a whole window, so that a
/// fault that is still there keeps its alert firing.
async fn wait_until_cleared(
    prometheus: &Prometheus,
    alerts: &[AlertCase],
    traffic: impl AsyncFn(),
) {
    let began = Instant::now();
    let mut pace = tokio::time::interval(Duration::from_millis(100));
    loop {
        pace.tick().await;
        traffic().await;
        let mut firing = prometheus.firing().await;
        firing.retain(|name| alerts.iter().any(|alert| alert.name == name));
        if began.elapsed() > WINDOW && firing.is_empty() && has_scraped_all(prometheus).await {
            return;
        }
        assert!(began.elapsed() < PATIENCE, "these don't end: {firing:?}");
    }
}

async fn response_status(envoy: &Envoy, request: &Request) -> u16 {
    ask(envoy, Protocol::Http1, request).await.status
}

/// Sends a request with a new key, and its retry.
async fn assert_runs_once(envoy: &Envoy, service: &FakeService, method: &str, path: &str) {
    let key = unique_key();
    let request = Request::new(method, path)
        .key(&key)
        .account("alice")
        .body("amount=1");
    for is_replay in [false, true] {
        let answer = ask(envoy, Protocol::Http1, &request).await;
        assert_eq!(
            (answer.status, answer.is_replay()),
            (200, is_replay),
            "{method} {path}: {answer:?}"
        );
    }
    assert_eq!(service.executions_of(&key), 1, "{method} {path}");
}

/// Puts a copy of the first rule in front of it, for this path and with these settings.
fn add_rule(plugin: &mut Value, path: &str, settings: &Value) {
    let mut rule = plugin["rules"][0].clone();
    rule["match"]["path"]["prefix"] = json!(path);
    deep_merge(&mut rule, settings);
    plugin["rules"].as_array_mut().unwrap().insert(0, rule);
}

/// Pushes a change of the filter's configuration.
async fn reconfigure(envoy: &mut Envoy, change: impl FnOnce(&mut Value)) {
    envoy
        .reload(|main| change(&mut main.filter_mut().plugin))
        .await
        .unwrap();
}

fn pay(path: &str, key: &str) -> Request {
    Request::post(path).key(key).body("amount=1")
}

/// Exercises `REQUEST_ALERTS` and then `OUTAGE_ALERTS`, on the same Envoy, Redis and Prometheus.
#[tokio::test(flavor = "multi_thread")]
async fn request_and_outage_alerts_fire_are_diagnosed_and_clear() {
    let (mut redis, service) = (Redis::start().await, FakeService::start().await);
    let mut plugin = on_redis(
        plugin_with(json!({"on_abandoned": "takeover"})),
        Pace::STEADY,
    );
    plugin["on_store_error"] = json!("allow");
    plugin["store"]["redis"]["format"] = json!("compact");
    // This route names a rule, `orders`, that the configuration lacks.
    let route = |path: &str, rule: &str| {
        json!({"name": rule, "match": {"prefix": path}, "route": {"cluster": "origin"},
               "metadata": {"filter_metadata": {"idempotency": {"rule": rule}}}})
    };
    let routes: Vec<Value> = [route("/renamed", "orders")]
        .into_iter()
        .chain(default_routes())
        .collect();
    let builder = Envoy::builder()
        .workers(2)
        .plugin(plugin)
        .service_addr(service.addr())
        .routes(routes);
    let mut envoy = linked(builder, redis.addr(), Pace::STEADY).start().await;

    // `bodyless` lacks the setting that lets the filter hold a request's headers while it waits for
    // the body, so it never gets a body.
    let mut bodyless = Envoy::builder()
        .workers(1)
        .plugin(plugin_with(json!({"body_timeout": "200ms"})))
        .main(|main| main.filter_mut().headers_stop_iteration = false)
        .service_addr(service.addr())
        .start()
        .await;
    let prometheus = start_prometheus(&[&envoy, &bodyless]).await;

    service.respond("/fails", Reply::status(500));
    let running = take_over_a_running_payment(&envoy, &redis, &service).await;

    // Further faults, often enough for the alerts on rates: failures, a reused key, and no caller.
    let status = async |request: Request| response_status(&envoy, &request).await;
    let reused = unique_key();
    assert_eq!(status(pay("/pay", &reused)).await, 200);
    let failed: Vec<String> = (0..15).map(|_| unique_key()).collect();
    for key in &failed {
        assert_eq!(status(pay("/fails", key)).await, 500);
        assert_eq!(status(pay("/pay", &reused).body("amount=2")).await, 422);
        assert_eq!(
            status(pay("/pay", &unique_key()).without("x-account-id")).await,
            400
        );
    }

    // And once each: the route without its rule, a key on a method that no rule covers, and the
    // unreadable body.
    assert_eq!(status(pay("/renamed", &unique_key())).await, 500);
    assert_eq!(
        status(
            Request::new("PUT", "/pay")
                .key(unique_key())
                .body("amount=1")
        )
        .await,
        200
    );
    assert_eq!(
        response_status(&bodyless, &pay("/pay", &unique_key())).await,
        408
    );
    for task in running {
        assert_eq!(task.await.unwrap().status, 200);
    }

    wait_until_fired(&prometheus, &REQUEST_ALERTS).await;
    for alert in REQUEST_ALERTS {
        let affected = if alert.name == "IdempotencyBodyNotReadable" {
            &bodyless
        } else {
            &envoy
        };
        alert.check_runbook(affected, &redis);
    }

    release_the_failed_records(&redis);
    service.respond("/fails", Reply::ok("repaired"));
    for key in &failed {
        assert_eq!(
            (status(pay("/fails", key)).await, service.executions_of(key)),
            (200, 2)
        );
    }

    fix_configurations(&mut envoy, &mut bodyless).await;
    // The clients now send their account, and a new key for each operation.
    wait_until_cleared(&prometheus, &REQUEST_ALERTS, async || {
        for (method, path) in [
            ("POST", "/held"),
            ("POST", "/fails"),
            ("POST", "/renamed"),
            ("PUT", "/pay"),
        ] {
            assert_runs_once(&envoy, &service, method, path).await;
        }
        assert_runs_once(&bodyless, &service, "POST", "/pay").await;
    })
    .await;

    exercise_outage(&mut redis, &envoy, &service, &prometheus).await;
}

/// Ends the lease of a running payment, so that its record looks abandoned and a retry takes it
/// over. Returns the two clients.
async fn take_over_a_running_payment(
    envoy: &Envoy,
    redis: &Redis,
    service: &FakeService,
) -> Vec<tokio::task::JoinHandle<Response>> {
    let (lost, barrier) = (unique_key(), Barrier::new());
    service.on("/held", Behaviour::BarrierEcho(barrier.clone()));
    let addr = envoy.addr();
    // An Envoy that has just started takes nothing over yet: its client gets 409 and tries again.
    let start = |key: &str| {
        let request = pay("/held", key);
        tokio::spawn(async move {
            loop {
                let answer = send_once(addr, Protocol::Http1, &request).await.unwrap();
                if answer.status != 409 {
                    return answer;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        })
    };

    let mut running = vec![start(&lost)];
    barrier.wait_arrived(1, PATIENCE).await;

    let keys = redis.ask(&["KEYS", "idem:[0-9a-f]*"]).await;
    let record = keys
        .lines()
        .find(|line| line.starts_with("idem:"))
        .unwrap()
        .to_owned();
    redis.blocking().end_lease(&record);
    run_first_command("IdempotencyAbandonedRecords", envoy, redis, 0, "abandoned");

    running.push(start(&lost));
    barrier.wait_arrived(2, PATIENCE).await;
    barrier.open();
    running
}

/// Covers PUT, lengthens the lease, adds the missing rule `orders`, and gives `bodyless` the
/// default filter.
async fn fix_configurations(envoy: &mut Envoy, bodyless: &mut Envoy) {
    reconfigure(envoy, |plugin| {
        deep_merge(
            &mut plugin["rules"][0],
            &json!({"match": {"methods": ["POST", "PUT"]}, "lock_ttl": "120s"}),
        );
        add_rule(plugin, "/renamed", &json!({"name": "orders"}));
    })
    .await;
    bodyless
        .reload(|main| *main.filter_mut() = FilterSpec::new("idempotency", default_plugin()))
        .await
        .unwrap();
}

/// Releases the 15 failed records with `list` and `resolve`, so that their retries run.
fn release_the_failed_records(redis: &Redis) {
    let resolve = "idempotency list --state failed --json | idempotency resolve --release --redis-key - --yes";
    let path = path_with_command();
    let url = format!("redis://{}", redis.addr());
    let resolved = Command::new("sh")
        .args(["-c", resolve])
        .env("PATH", path)
        .env("IDEMPOTENCY_REDIS_URL", url)
        .output();
    assert!(
        String::from_utf8_lossy(&resolved.unwrap().stderr).contains("15 of 15 records changed")
    );
}

/// Kills and restarts Redis. Under `on_store_error: allow`, payments run unprotected meanwhile.
async fn exercise_outage(
    redis: &mut Redis,
    envoy: &Envoy,
    service: &FakeService,
    prometheus: &Prometheus,
) {
    let new_payment = async || {
        assert_eq!(
            response_status(envoy, &pay("/pay", &unique_key())).await,
            200
        );
    };
    redis.kill();
    // The alerts' window still has the earlier requests that reached Redis, so it takes many
    // failures to outweigh them.
    let unprotected = (0..60).map(|_| pay("/pay", &unique_key())).collect();
    for answer in burst(envoy.addr(), Protocol::Http1, unprotected).await {
        assert_eq!(answer.unwrap().status, 200);
    }
    wait_until_fired(prometheus, &OUTAGE_ALERTS).await;
    for alert in OUTAGE_ALERTS {
        alert.check_runbook(envoy, redis);
    }
    redis.restart().await;
    wait_until_cleared(prometheus, &OUTAGE_ALERTS, new_payment).await;
    assert_runs_once(envoy, service, "POST", "/pay").await;
    run_first_command("IdempotencyStoreUnreachable", envoy, redis, 0, "RECORDS");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_alert_fires_for_the_native_module() {
    let (envoy, _service) = Envoy::builder()
        .native(true)
        .workers(1)
        .with_service()
        .await;
    let prometheus = start_prometheus(&[&envoy]).await;
    assert_eq!(
        response_status(&envoy, &Request::new("PUT", "/pay").key(unique_key())).await,
        200
    );
    poll_until(PATIENCE, "the alert", async || {
        prometheus.firing().await.take("IdempotencyKeysIgnored")
    })
    .await;
}

fn with_test_hooks(service: &FakeService, plugin: Value) -> testkit::envoy::Builder {
    // Histograms show what was recorded before the last flush.
    let flush = json!({"stats_flush_interval": "0.2s"});
    let builder = Envoy::builder()
        .workers(1)
        .wasm(Wasm::TestHooks)
        .plugin(plugin);
    builder.service_addr(service.addr()).bootstrap_patch(flush)
}

/// Exercises `PROCESS_ALERTS`. Four Envoys with different faults share one Prometheus.
#[tokio::test(flavor = "multi_thread")]
async fn process_alerts_fire_are_diagnosed_and_clear() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    // Four Envoys: `full` has a small table that rejects and a misspelt `execute_cluster`,
    // `evicting` a small table that evicts, `shared` a small quota in Redis, and `absent` a module
    // that can't be fetched.
    let small = |when_full: &str| json!({"max_records": 64, "max_bytes": 1_048_576, "when_full": when_full});
    let mut full = plugin_with(json!({}));
    full["store"]["shared_data"] = small("reject");
    full["execute_cluster"] = json!("idempotency-exceute");
    add_rule(
        &mut full,
        "/detached",
        &json!({"name": "detached", "execution": "detached", "execute_timeout": "20s"}),
    );
    let mut evicting = plugin_with(json!({}));
    evicting["store"]["shared_data"] = small("evict_completed");
    let mut shared = on_redis(plugin_with(json!({})), Pace::STEADY);
    shared["store"]["redis"]["max_records"] = json!(40);

    let nowhere = json!({"code": {"local": null, "remote": {
        "http_uri": {"uri": "http://modules.example/idempotency.wasm", "cluster": "origin", "timeout": "1s"},
        "sha256": "00", "retry_policy": {"num_retries": 0}}}});
    let absent = Envoy::builder()
        .workers(1)
        .plugin(plugin_with(json!({})))
        .service_addr(service.addr());
    let absent = absent.main(|main| main.filter_mut().patch = json!({"vm_config": nowhere}));
    let (mut full, mut evicting, mut shared, mut absent) = tokio::join!(
        with_execution(with_test_hooks(&service, full), &default_routes()).start(),
        with_test_hooks(&service, evicting).start(),
        linked(
            with_test_hooks(&service, shared),
            redis.addr(),
            Pace::STEADY
        )
        .start(),
        absent.start()
    );
    let prometheus = start_prometheus(&[&full, &evicting, &shared, &absent]).await;

    let detached = ask(&full, Protocol::Http1, &pay("/detached", &unique_key())).await;
    assert_eq!(detached.kind(), refusal(503, "execution-unavailable"));
    // Many callers together fill the table of `full`. One caller alone fills its share of Redis.
    let pay_until_status = async |envoy: &Envoy, status: u16, account: &dyn Fn(usize) -> String| {
        for nth in 0..400 {
            let request = pay("/pay", &unique_key()).account(account(nth));
            let answer = response_status(envoy, &request).await;
            if answer == status {
                return;
            }
            assert!([200, 429].contains(&answer), "{answer}");
        }
        panic!("never a {status}");
    };
    pay_until_status(&full, 503, &|nth| format!("caller-{nth}")).await;
    pay_until_status(&shared, 429, &|_| "alice".to_owned()).await;

    cause_evictions(&evicting).await;
    cause_internal_error_and_crash(&evicting, &full).await;

    wait_until_fired(&prometheus, &PROCESS_ALERTS).await;
    for alert in PROCESS_ALERTS {
        let affected = match alert.name {
            "IdempotencyFilterAbsent" => &absent,
            "IdempotencyOverShare" => &shared,
            "IdempotencyRecordsEvicted" | "IdempotencyInternalErrors" => &evicting,
            _ => &full,
        };
        alert.check_runbook(affected, &redis);
    }

    // Fix each fault.
    absent
        .reload(|main| main.filter_mut().patch = json!({}))
        .await
        .unwrap();
    let enlarge =
        |plugin: &mut Value| plugin["store"]["shared_data"] = json!({"namespace": "larger"});
    reconfigure(&mut evicting, enlarge).await;
    reconfigure(&mut full, |plugin| {
        enlarge(plugin);
        plugin["execute_cluster"] = json!("idempotency-execute");
    })
    .await;
    reconfigure(&mut shared, |plugin| {
        plugin["store"]["redis"]["max_records"] = json!(100_000)
    })
    .await;
    // The trap and the internal error were injected by a header, which no request has any more.
    wait_until_cleared(&prometheus, &PROCESS_ALERTS, async || {
        for envoy in [&full, &evicting, &shared, &absent] {
            assert_runs_once(envoy, &service, "POST", "/pay").await;
        }
        assert_runs_once(&full, &service, "POST", "/detached").await;
    })
    .await;
}

/// Sends more payments than the table's 64 records.
async fn cause_evictions(evicting: &Envoy) {
    for _ in 0..100 {
        let request = pay("/pay", &unique_key());
        assert_eq!(response_status(evicting, &request).await, 200);
    }
}

/// The header `x-test-fault` causes an internal error in `evicting`, and a crash of the VM in
/// `full`.
async fn cause_internal_error_and_crash(evicting: &Envoy, full: &Envoy) {
    let fault = |fault: &str| pay("/pay", &unique_key()).header("x-test-fault", fault);
    assert_ne!(response_status(evicting, &fault("unreadable")).await, 200);
    let _ = send_once(full.addr(), Protocol::Http1, &fault("trap")).await;
    // The next request triggers the VM reload.
    let _ = send_once(full.addr(), Protocol::Http1, &pay("/pay", &unique_key())).await;
}

/// Exercises `REDIS_ALERTS`, `LOST_WRITE_ALERTS` and `LOST_RECORD_ALERTS`, on the same Envoy, Redis
/// and Prometheus.
#[tokio::test(flavor = "multi_thread")]
async fn redis_alerts_fire_are_diagnosed_and_clear() {
    let (redis, service) = (Redis::without_aof().await, FakeService::start().await);
    // A configuration that encrypts with this key, and knows no other.
    let protected = |key: &str| {
        let mut plugin = on_redis(default_plugin(), Pace::STEADY);
        // A result that Redis rejects is dropped after 12 s.
        add_rule(
            &mut plugin,
            "/held",
            &json!({"name": "slow-payments", "lock_ttl": "5s", "record_ttl": "12s", "on_abandoned": "takeover"}),
        );
        plugin["protect"] = json!({"keys": [{"id": key, "env": format!("KEY_{key}")}], "seal_with": key, "hash_key_env": "KEY_0"});
        plugin
    };
    let builder = ["0", "1", "2"]
        .into_iter()
        .fold(with_test_hooks(&service, protected("1")), |builder, id| {
            builder.vm_env(&format!("KEY_{id}"), &id.repeat(64))
        });
    let mut envoy = linked(builder, redis.addr(), Pace::STEADY).start().await;
    let prometheus = start_prometheus(&[&envoy]).await;
    let status = async |request: Request| response_status(&envoy, &request).await;

    pay_while_redis_pauses_and_may_evict(&envoy, &redis).await;
    // Each alert is awaited right after its fault, because it could end again during the later
    // steps.
    let [slow_store, conflicts, evicts, unreadable] = REDIS_ALERTS;
    wait_until_fired(&prometheus, &[slow_store]).await;

    // Two hundred duplicates of a running payment are a storm of conflicts.
    let barrier = service.hold("/held");
    let held = pay("/held", &unique_key());
    let running = tokio::spawn(burst(envoy.addr(), Protocol::Http1, vec![held.clone()]));
    barrier.wait_arrived(1, PATIENCE).await;
    for _ in 0..200 {
        assert_eq!(status(held.clone()).await, 409);
    }
    conflicts.check_runbook(&envoy, &redis);
    wait_until_fired(&prometheus, &[conflicts]).await;
    let sealed = pay("/pay", &unique_key());
    assert_eq!(status(sealed.clone()).await, 200);
    barrier.open();
    assert_eq!(running.await.unwrap().remove(0).unwrap().status, 200);
    // The encryption key is replaced instead of added, so the response of `sealed` can't be
    // decrypted any more.
    envoy.reload_listener(protected("2")).await.unwrap();
    let refused = ask(&envoy, Protocol::Http1, &sealed).await;
    assert_eq!(refused.kind(), refusal(409, "response-not-kept"));
    wait_until_fired(&prometheus, &[evicts, unreadable]).await;
    for alert in [slow_store, evicts, unreadable] {
        alert.check_runbook(&envoy, &redis);
    }

    // The old key comes back, and Redis no longer evicts.
    let old_key = protected("1")["protect"]["keys"][0].take();
    reconfigure(&mut envoy, |plugin| {
        plugin["protect"]["keys"]
            .as_array_mut()
            .unwrap()
            .push(old_key)
    })
    .await;
    redis
        .ask(&["CONFIG", "SET", "maxmemory-policy", "noeviction"])
        .await;
    // Redis has no pauses any more, and the service answers at once.
    let traffic = async || {
        assert!(ask(&envoy, Protocol::Http1, &sealed).await.is_replay());
        assert_runs_once(&envoy, &service, "POST", "/held").await;
    };
    wait_until_cleared(&prometheus, &REDIS_ALERTS, &traffic).await;

    exercise_lost_writes(&envoy, &redis, &service, &prometheus, &sealed, &traffic).await;
    exercise_lost_records(&envoy, &redis, &service, &prometheus).await;
}

/// Sets Redis to evict, and pauses it for 200 ms again and again while payments run. All must
/// succeed.
async fn pay_while_redis_pauses_and_may_evict(envoy: &Envoy, redis: &Redis) {
    redis.ask(&["CONFIG", "SET", "maxmemory", "1gb"]).await;
    redis
        .ask(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"])
        .await;
    let slow = (0..120).map(|_| pay("/pay", &unique_key())).collect();
    let pauses = async {
        loop {
            redis.ask(&["CLIENT", "PAUSE", "200"]).await;
            // Redis answers when the pause is over. A command that sat through two pauses could
            // time out.
            redis.ask(&["PING"]).await;
        }
    };
    tokio::select! {
        answers = burst(envoy.addr(), Protocol::Http1, slow) => {
            assert!(answers.into_iter().all(|answer| answer.unwrap().status == 200));
        }
        () = pauses => {}
    }
}

/// Freezes Redis while 60 payments run, so their results are queued and then dropped. A replay of
/// `sealed`, an earlier payment, shows that Redis is back.
async fn exercise_lost_writes(
    envoy: &Envoy,
    redis: &Redis,
    service: &FakeService,
    prometheus: &Prometheus,
    sealed: &Request,
    traffic: impl AsyncFn(),
) {
    let barrier = service.hold("/held");
    let held = (0..60).map(|_| pay("/held", &unique_key())).collect();
    let running = tokio::spawn(burst(envoy.addr(), Protocol::Http1, held));
    barrier.wait_arrived(60, PATIENCE).await;

    redis.pause();
    barrier.open();

    wait_until_fired(prometheus, &LOST_WRITE_ALERTS).await;
    let [outbox_filling, writes_lost] = LOST_WRITE_ALERTS;
    outbox_filling.check_runbook(envoy, redis);

    redis.resume();
    writes_lost.check_runbook(envoy, redis);
    poll_until(PATIENCE, "the link is back", async || {
        ask(envoy, Protocol::Http1, sealed)
            .await
            .is_replay()
            .then_some(())
    })
    .await;

    wait_until_cleared(prometheus, &LOST_WRITE_ALERTS, traffic).await;
    assert!(
        running
            .await
            .unwrap()
            .into_iter()
            .all(|answer| answer.unwrap().status == 200)
    );
}

/// Empties Redis, which has had no append-only file from its start, and then turns that file on.
async fn exercise_lost_records(
    envoy: &Envoy,
    redis: &Redis,
    service: &FakeService,
    prometheus: &Prometheus,
) {
    poll_until(PATIENCE, "the loss is noticed", async || {
        assert_runs_once(envoy, service, "POST", "/pay").await;
        redis.ask(&["FLUSHALL"]).await;
        (envoy.metric("redis.losses").await > 0).then_some(())
    })
    .await;
    wait_until_fired(prometheus, &LOST_RECORD_ALERTS).await;
    for alert in LOST_RECORD_ALERTS {
        alert.check_runbook(envoy, redis);
    }
    redis.ask(&["CONFIG", "SET", "appendonly", "yes"]).await;
    wait_until_cleared(prometheus, &LOST_RECORD_ALERTS, async || {
        assert_runs_once(envoy, service, "POST", "/pay").await
    })
    .await;
}

//! Exercises the runbooks. Each test injects a fault, waits for its alert in a real Prometheus, checks the runbook's first
//! command, fixes the fault, and expects the alert to clear under continued traffic.
//!
//! To *play* an alert is to do all that for it. The tables group the alerts by the stage of a test
//! that plays them.

mod capacity;
mod decision;
mod mesh_names;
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

/// An alert, its runbook, and the exit code and output of the runbook's first command during the fault.
type Played = (&'static str, &'static str, i32, &'static str);

/// The alerts' lookback window in these tests.
const WINDOW: Duration = Duration::from_secs(6);

/// Faults of requests and of the configuration.
#[rustfmt::skip]
const REQUESTS: [Played; 9] = [
    decision::ALERT,
    // A retry has taken the record over by then. `take_over_a_running_payment` checks the output.
    ("IdempotencyAbandonedRecords", "abandoned-records", 0, ""),
    ("IdempotencyClaimsLost", "claims-lost", 0, "ATTEMPT"),
    ("IdempotencyFailedRecordsRising", "failed-records", 0, "failed status"),
    ("IdempotencyMismatches", "mismatches", 0, "a body of 1 bytes"),
    ("IdempotencyCallersUnknown", "callers-unknown", 1, "x-account-id"),
    ("IdempotencyRouteMisconfigured", "route-misconfigured", 1, "route-rule"),
    ("IdempotencyKeysIgnored", "keys-ignored", 1, "rule"),
    ("IdempotencyBodyNotReadable", "body-not-readable", 1, "stop-iteration"),
];

/// Redis is down.
#[rustfmt::skip]
const OUTAGE: [Played; 2] = [
    ("IdempotencyUnprotectedRequests", "unprotected-requests", 3, "nothing accepts connections there"),
    ("IdempotencyStoreUnreachable", "store-unreachable", 3, "nothing accepts connections there"),
];

/// Faults in Envoy's own process.
#[rustfmt::skip]
const PROCESS: [Played; 7] = [
    ("IdempotencyStoreFull", "store-full", 0, "idempotency_store_full{} "),
    ("IdempotencyRecordsEvicted", "records-evicted", 0, "new keys per second"),
    ("IdempotencyExecutionUnavailable", "execution-unavailable", 1, "execute-cluster"),
    ("IdempotencyVmFailed", "vm-failed", 0, "vm_reload_success: 1"),
    ("IdempotencyFilterAbsent", "vm-failed", 0, "remote_load_fetch_failures: 1"),
    ("IdempotencyInternalErrors", "internal-errors", 0, "found 1 filter"),
    ("IdempotencyOverShare", "over-share", 0, "payments"),
];

/// Redis is slow or set to evict, duplicates pile up, or a record can't be decrypted.
#[rustfmt::skip]
const REDIS: [Played; 4] = [
    // A pause is no slow command, so the slow log may be empty.
    ("IdempotencyStoreSlow", "store-slow", 0, ""),
    ("IdempotencyConflictStorm", "conflict-storm", 0, "payments"),
    ("IdempotencyRedisEvicts", "redis-evicts", 0, "maxmemory_policy:allkeys-lru"),
    ("IdempotencyRecordsUnreadable", "records-unreadable", 0, "completed"),
];

/// Redis can lose records, and does.
#[rustfmt::skip]
const LOSSES: [Played; 2] = [
    ("IdempotencyRedisCanLoseRecords", "redis-loses-records", 0, "aof_enabled:0"),
    ("IdempotencyRedisLostRecords", "redis-loses-records", 0, "uptime_in_seconds"),
];

/// Results can't be written.
const WRITES: [Played; 2] = [
    (
        "IdempotencyOutboxFilling",
        "outbox-filling",
        3,
        "no answer within",
    ),
    // The records may have expired by then, so the list may be empty.
    ("IdempotencyWritesLost", "writes-lost", 0, ""),
];

/// Its command needs a cluster, so `make cluster-test` plays it.
const BACKSTOP: [Played; 1] = [("IdempotencyBackstopRefuses", "backstop", 0, "")];

#[test]
fn each_alert_is_played() {
    let rules = read("observability/alerts.yaml");
    let field = |name: &'static str| {
        rules
            .lines()
            .filter_map(move |line| line.trim().strip_prefix(name))
    };
    let runbooks = field("runbook_url: docs/runbooks/").map(|page| page.trim_end_matches(".md"));
    let alerts: BTreeSet<(&str, &str)> = field("- alert: ").zip(runbooks).collect();
    let played = [
        &REQUESTS[..],
        &OUTAGE,
        &PROCESS,
        &REDIS,
        &LOSSES,
        &WRITES,
        &BACKSTOP,
        &settle::ALERTS,
        &capacity::ALERTS,
    ]
    .concat();
    assert_eq!(
        played
            .iter()
            .map(|&(alert, runbook, ..)| (alert, runbook))
            .collect::<BTreeSet<_>>(),
        alerts
    );
}

/// The alert rules with seconds in place of minutes.
fn hasty_rules(directory: &std::path::Path) -> std::path::PathBuf {
    let mut rules = read("observability/alerts.yaml");
    for window in ["5m", "10m", "15m"] {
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

/// The first block of shell commands in a runbook.
fn first_command(runbook: &str) -> String {
    let page = read(format!("docs/runbooks/{runbook}.md"));
    page.split("```sh\n")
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

/// Runs a runbook's first command and checks its exit code and output.
fn run_first_command(runbook: &str, envoy: &Envoy, redis: &Redis, code: i32, says: &str) {
    let command = first_command(runbook).replace("127.0.0.1:9901", &envoy.admin_addr().to_string());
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
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(
        output.status.code() == Some(code) && said.contains(says),
        "{runbook}: {command}{says:?} is not in\n{said}"
    );
}

/// A Prometheus that has scraped each Envoy before any fault.
async fn watch(envoys: &[&Envoy]) -> Prometheus {
    let live: Vec<_> = envoys.iter().map(|envoy| envoy.admin_addr()).collect();
    let prometheus =
        Prometheus::with_rules(&History::default(), &live, &hasty_rules(envoys[0].dir())).await;
    poll_until(PATIENCE, "the first scrapes", async || {
        sees_all(&prometheus).await.then_some(())
    })
    .await;
    prometheus
}

/// Without two samples of an Envoy in the window, no alert on a counter can fire.
async fn sees_all(prometheus: &Prometheus) -> bool {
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
async fn all_fire(prometheus: &Prometheus, alerts: &[Played]) {
    let (began, mut silent) = (Instant::now(), alerts.to_vec());
    poll_until(PATIENCE * 2, "the alerts fire", async || {
        let firing = prometheus.firing().await;
        silent.retain(|&(alert, ..)| !firing.contains(alert));
        assert!(began.elapsed() < PATIENCE, "these don't fire: {silent:?}");
        silent.is_empty().then_some(())
    })
    .await;
}

/// Repeats `traffic` until it has filled a whole window and none of the alerts fires: a fault that is still there keeps its alert.
async fn all_end(prometheus: &Prometheus, alerts: &[Played], traffic: impl AsyncFn()) {
    let (began, mut pace) = (
        Instant::now(),
        tokio::time::interval(Duration::from_millis(100)),
    );
    loop {
        pace.tick().await;
        traffic().await;
        let mut firing = prometheus.firing().await;
        firing.retain(|name| alerts.iter().any(|&(alert, ..)| alert == name));
        if began.elapsed() > WINDOW && firing.is_empty() && sees_all(prometheus).await {
            return;
        }
        assert!(began.elapsed() < PATIENCE, "these don't end: {firing:?}");
    }
}

/// Sends a request with a new key, and its retry.
async fn runs_once(envoy: &Envoy, service: &FakeService, method: &str, path: &str) {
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

/// Plays `REQUESTS` and then `OUTAGE`, on the same Envoy, Redis and Prometheus.
#[tokio::test(flavor = "multi_thread")]
async fn each_alert_leads_to_a_command_that_says_what_is_wrong_and_ends_with_its_fault() {
    let (mut redis, service) = (Redis::start().await, FakeService::start().await);
    let mut plugin = on_redis(plugin_with(json!({})), Pace::STEADY);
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

    // `deaf` lacks the setting that lets the filter hold a request's headers while it waits for
    // the body, so it never gets a body.
    let mut deaf = Envoy::builder()
        .workers(1)
        .plugin(plugin_with(json!({"body_timeout": "200ms"})))
        .main(|main| main.filter_mut().headers_stop_iteration = false)
        .service_addr(service.addr())
        .start()
        .await;
    let prometheus = watch(&[&envoy, &deaf]).await;

    service.respond("/fails", Reply::status(500));
    let running = take_over_a_running_payment(&envoy, &redis, &service).await;

    // Further faults, often enough for the alerts on rates: failures, a reused key, and no caller.
    let ask = async |request: Request| testkit::ask(&envoy, Protocol::Http1, &request).await.status;
    let reused = unique_key();
    assert_eq!(ask(pay("/pay", &reused)).await, 200);
    let failed: Vec<String> = (0..15).map(|_| unique_key()).collect();
    for key in &failed {
        assert_eq!(ask(pay("/fails", key)).await, 500);
        assert_eq!(ask(pay("/pay", &reused).body("amount=2")).await, 422);
        assert_eq!(
            ask(pay("/pay", &unique_key()).without("x-account-id")).await,
            400
        );
    }

    // And once each: the route without its rule, a key on a method that no rule covers, and the
    // unreadable body.
    assert_eq!(ask(pay("/renamed", &unique_key())).await, 500);
    assert_eq!(
        ask(Request::new("PUT", "/pay")
            .key(unique_key())
            .body("amount=1"))
        .await,
        200
    );
    assert_eq!(
        testkit::ask(&deaf, Protocol::Http1, &pay("/pay", &unique_key()))
            .await
            .status,
        408
    );
    for task in running {
        assert_eq!(task.await.unwrap().status, 200);
    }

    all_fire(&prometheus, &REQUESTS).await;
    for (_, runbook, code, says) in REQUESTS {
        let affected = if runbook == "body-not-readable" {
            &deaf
        } else {
            &envoy
        };
        run_first_command(runbook, affected, &redis, code, says);
    }

    release_the_failed_records(&redis);
    service.respond("/fails", Reply::ok("repaired"));
    for key in &failed {
        assert_eq!(
            (ask(pay("/fails", key)).await, service.executions_of(key)),
            (200, 2)
        );
    }

    mend_configurations(&mut envoy, &mut deaf).await;
    // The clients now send their account, and a new key for each operation.
    all_end(&prometheus, &REQUESTS, async || {
        for (method, path) in [
            ("POST", "/held"),
            ("POST", "/fails"),
            ("POST", "/renamed"),
            ("PUT", "/pay"),
        ] {
            runs_once(&envoy, &service, method, path).await;
        }
        runs_once(&deaf, &service, "POST", "/pay").await;
    })
    .await;

    play_outage(&mut redis, &envoy, &service, &prometheus).await;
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
    run_first_command("abandoned-records", envoy, redis, 0, "abandoned");

    running.push(start(&lost));
    barrier.wait_arrived(2, PATIENCE).await;
    barrier.open();
    running
}

/// Covers PUT, lengthens the lease, adds the missing rule `orders`, and gives `deaf` the default
/// filter.
async fn mend_configurations(envoy: &mut Envoy, deaf: &mut Envoy) {
    reconfigure(envoy, |plugin| {
        deep_merge(
            &mut plugin["rules"][0],
            &json!({"match": {"methods": ["POST", "PUT"]}, "lock_ttl": "120s"}),
        );
        add_rule(plugin, "/renamed", &json!({"name": "orders"}));
    })
    .await;
    deaf.reload(|main| *main.filter_mut() = FilterSpec::new("idempotency", default_plugin()))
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
async fn play_outage(
    redis: &mut Redis,
    envoy: &Envoy,
    service: &FakeService,
    prometheus: &Prometheus,
) {
    let new_payment = async || {
        assert_eq!(
            testkit::ask(envoy, Protocol::Http1, &pay("/pay", &unique_key()))
                .await
                .status,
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
    all_fire(prometheus, &OUTAGE).await;
    for (_, runbook, code, says) in OUTAGE {
        run_first_command(runbook, envoy, redis, code, says);
    }
    redis.restart().await;
    all_end(prometheus, &OUTAGE, new_payment).await;
    runs_once(envoy, service, "POST", "/pay").await;
    run_first_command("store-unreachable", envoy, redis, 0, "RECORDS");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_alert_fires_for_the_native_module() {
    let (envoy, _service) = Envoy::builder()
        .native(true)
        .workers(1)
        .with_service()
        .await;
    let prometheus = watch(&[&envoy]).await;
    assert_eq!(
        ask(
            &envoy,
            Protocol::Http1,
            &Request::new("PUT", "/pay").key(unique_key())
        )
        .await
        .status,
        200
    );
    poll_until(PATIENCE, "the alert", async || {
        prometheus.firing().await.take("IdempotencyKeysIgnored")
    })
    .await;
}

/// An Envoy whose filter lets tests cause faults.
fn faulty(service: &FakeService, plugin: Value) -> testkit::envoy::Builder {
    // Histograms show what was recorded before the last flush.
    let flush = json!({"stats_flush_interval": "0.2s"});
    let builder = Envoy::builder()
        .workers(1)
        .wasm(Wasm::TestHooks)
        .plugin(plugin);
    builder.service_addr(service.addr()).bootstrap_patch(flush)
}

/// Plays `PROCESS`. Four Envoys with different faults share one Prometheus.
#[tokio::test(flavor = "multi_thread")]
async fn the_alerts_on_envoys_own_process_lead_to_their_commands() {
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
        with_execution(faulty(&service, full), &default_routes()).start(),
        faulty(&service, evicting).start(),
        linked(faulty(&service, shared), redis.addr(), Pace::STEADY).start(),
        absent.start()
    );
    let prometheus = watch(&[&full, &evicting, &shared, &absent]).await;

    let detached = testkit::ask(&full, Protocol::Http1, &pay("/detached", &unique_key())).await;
    assert_eq!(detached.kind(), refusal(503, "execution-unavailable"));
    // Many callers together fill the table of `full`. One caller alone fills its share of Redis.
    let pay_until_status = async |envoy: &Envoy, status: u16, account: &dyn Fn(usize) -> String| {
        for nth in 0..400 {
            let request = pay("/pay", &unique_key()).account(account(nth));
            let answer = testkit::ask(envoy, Protocol::Http1, &request).await.status;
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

    all_fire(&prometheus, &PROCESS).await;
    for (alert, runbook, code, says) in PROCESS {
        let affected = match alert {
            "IdempotencyFilterAbsent" => &absent,
            "IdempotencyOverShare" => &shared,
            "IdempotencyRecordsEvicted" | "IdempotencyInternalErrors" => &evicting,
            _ => &full,
        };
        run_first_command(runbook, affected, &redis, code, says);
    }

    // Each fault is mended.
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
    all_end(&prometheus, &PROCESS, async || {
        for envoy in [&full, &evicting, &shared, &absent] {
            runs_once(envoy, &service, "POST", "/pay").await;
        }
        runs_once(&full, &service, "POST", "/detached").await;
    })
    .await;
}

/// Sends more payments than the table's 64 records.
async fn cause_evictions(evicting: &Envoy) {
    for _ in 0..100 {
        let request = pay("/pay", &unique_key());
        assert_eq!(
            testkit::ask(evicting, Protocol::Http1, &request)
                .await
                .status,
            200
        );
    }
}

/// The header `x-test-fault` causes an internal error in `evicting`, and a crash of the VM in
/// `full`.
async fn cause_internal_error_and_crash(evicting: &Envoy, full: &Envoy) {
    let fault = |fault: &str| pay("/pay", &unique_key()).header("x-test-fault", fault);
    assert_ne!(
        testkit::ask(evicting, Protocol::Http1, &fault("unreadable"))
            .await
            .status,
        200
    );
    let _ = send_once(full.addr(), Protocol::Http1, &fault("trap")).await;
    // The next request triggers the VM reload.
    let _ = send_once(full.addr(), Protocol::Http1, &pay("/pay", &unique_key())).await;
}

/// Plays `REDIS`, `WRITES` and `LOSSES`, on the same Envoy, Redis and Prometheus.
#[tokio::test(flavor = "multi_thread")]
async fn the_alerts_on_redis_lead_to_their_commands() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    // A configuration that encrypts with this key, and knows no other.
    let protected = |key: &str| {
        let mut plugin = on_redis(default_plugin(), Pace::STEADY);
        // A result that Redis rejects is dropped after 12 s.
        add_rule(
            &mut plugin,
            "/held",
            &json!({"name": "slow-payments", "lock_ttl": "5s", "record_ttl": "12s"}),
        );
        plugin["protect"] = json!({"keys": [{"id": key, "env": format!("KEY_{key}")}], "seal_with": key, "hash_key_env": "KEY_0"});
        plugin
    };
    let builder = ["0", "1", "2"]
        .into_iter()
        .fold(faulty(&service, protected("1")), |builder, id| {
            builder.vm_env(&format!("KEY_{id}"), &id.repeat(64))
        });
    let mut envoy = linked(builder, redis.addr(), Pace::STEADY).start().await;
    let prometheus = watch(&[&envoy]).await;
    let ask = async |request: Request| testkit::ask(&envoy, Protocol::Http1, &request).await.status;

    pay_while_redis_pauses_and_may_evict(&envoy, &redis).await;
    // Each alert is awaited right after its fault, because it could end again during the later
    // steps.
    let [slow_store, conflicts, evicts, unreadable] = REDIS;
    all_fire(&prometheus, &[slow_store]).await;

    // Two hundred duplicates of a running payment are a storm of conflicts.
    let barrier = service.hold("/held");
    let held = pay("/held", &unique_key());
    let running = tokio::spawn(burst(envoy.addr(), Protocol::Http1, vec![held.clone()]));
    barrier.wait_arrived(1, PATIENCE).await;
    for _ in 0..200 {
        assert_eq!(ask(held.clone()).await, 409);
    }
    run_first_command("conflict-storm", &envoy, &redis, 0, "payments");
    all_fire(&prometheus, &[conflicts]).await;
    let sealed = pay("/pay", &unique_key());
    assert_eq!(ask(sealed.clone()).await, 200);
    barrier.open();
    assert_eq!(running.await.unwrap().remove(0).unwrap().status, 200);
    // The encryption key is replaced instead of added, so the response of `sealed` can't be
    // decrypted any more.
    envoy.reload_listener(protected("2")).await.unwrap();
    let refused = testkit::ask(&envoy, Protocol::Http1, &sealed).await;
    assert_eq!(refused.kind(), refusal(409, "response-not-kept"));
    all_fire(&prometheus, &[evicts, unreadable]).await;
    for (_, runbook, code, says) in REDIS
        .into_iter()
        .filter(|&(_, runbook, ..)| runbook != "conflict-storm")
    {
        run_first_command(runbook, &envoy, &redis, code, says);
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
        assert!(
            testkit::ask(&envoy, Protocol::Http1, &sealed)
                .await
                .is_replay()
        );
        runs_once(&envoy, &service, "POST", "/held").await;
    };
    all_end(&prometheus, &REDIS, &traffic).await;

    play_lost_writes(&envoy, &redis, &service, &prometheus, &sealed, &traffic).await;
    play_lost_records(&envoy, &redis, &service, &prometheus).await;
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
            // Redis answers when the pause is over. A command that sat through two pauses could time out.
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
async fn play_lost_writes(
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

    all_fire(prometheus, &WRITES).await;
    let [(.., says_of_outbox), (.., says_of_loss)] = WRITES;
    run_first_command("outbox-filling", envoy, redis, 3, says_of_outbox);

    redis.resume();
    run_first_command("writes-lost", envoy, redis, 0, says_of_loss);
    poll_until(PATIENCE, "the link is back", async || {
        testkit::ask(envoy, Protocol::Http1, sealed)
            .await
            .is_replay()
            .then_some(())
    })
    .await;

    all_end(prometheus, &WRITES, traffic).await;
    assert!(
        running
            .await
            .unwrap()
            .into_iter()
            .all(|answer| answer.unwrap().status == 200)
    );
}

/// Empties Redis, which has had no append-only file from its start, and then turns that file on.
async fn play_lost_records(
    envoy: &Envoy,
    redis: &Redis,
    service: &FakeService,
    prometheus: &Prometheus,
) {
    poll_until(PATIENCE, "the loss is noticed", async || {
        runs_once(envoy, service, "POST", "/pay").await;
        redis.ask(&["FLUSHALL"]).await;
        (envoy.metric("redis.losses").await > 0).then_some(())
    })
    .await;
    all_fire(prometheus, &LOSSES).await;
    for (_, runbook, code, says) in LOSSES {
        run_first_command(runbook, envoy, redis, code, says);
    }
    redis.ask(&["CONFIG", "SET", "appendonly", "yes"]).await;
    all_end(prometheus, &LOSSES, async || {
        runs_once(envoy, service, "POST", "/pay").await
    })
    .await;
}

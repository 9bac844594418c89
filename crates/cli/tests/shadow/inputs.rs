//! `idempotency shadow` with the metric names of each set-up, with several proxies, and with inputs
//! that aren't one proxy's metrics.
//!
//! The exit code is 0 for a pass, 1 for a failed check, and 3 for an unreadable input.

use serde_json::json;
use testkit::cli::{self, Cli, Ended};
use testkit::exit;
use testkit::files::read;
use testkit::{FakeService, Port, Reply};

/// The filter's counters that the manual lists.
fn documented_counters() -> Vec<String> {
    let page = read("docs/reference/checks.md");
    // The names are in backticks, in the paragraph below the mark.
    let (_, rest) = page.split_once("<!-- shadow: counters -->\n").unwrap();
    let (list, _) = rest.split_once("\n\n").unwrap();
    let names: Vec<String> = list
        .split('`')
        .skip(1)
        .step_by(2)
        .map(str::to_owned)
        .collect();

    assert_eq!(names.len(), 13, "{names:?}");
    names
}

/// The metrics of a proxy that passes, with each line in the form of `template`.
fn metrics_like(template: &str) -> String {
    let zeros = documented_counters().into_iter().map(|name| (name, "0"));
    zeros
        .chain([("shadow.executed".to_owned(), "7")])
        .map(|(name, value)| {
            template
                .replace("NAME", &name.replace('.', "_"))
                .replace("VALUE", value)
        })
        .collect()
}

fn passing() -> String {
    metrics_like("idempotency_NAME{} VALUE\n")
}

/// `passing()`, with 0 in place of its 7 claimed requests.
fn without_claims() -> String {
    passing().replace(" 7", " 0")
}

/// Runs the command on these metrics, with `--json`.
fn shadow(metrics: &str) -> Ended {
    Cli::new(&["shadow", "-", "--json"])
        .input(metrics.as_bytes())
        .run()
}

fn as_text(metrics: &str) -> Ended {
    Cli::new(&["shadow", "-"]).input(metrics.as_bytes()).run()
}

#[test]
fn shadow_reads_the_metric_names_and_formats_of_all_set_ups() {
    for template in [
        "# TYPE idempotency_NAME counter\nidempotency_NAME{} VALUE\n",
        "idempotency_NAME VALUE\r\n",
        "idempotency_NAME VALUE\r",
        "idempotency_NAME_total{pod=\"a} 9\"} VALUE.0 1700000000000\n",
        "idempotency_NAME_total VALUE # {trace_id=\"a\"} 1.0\n",
        "idempotency_NAME_total{path=\"\\\"} 9\"} VALUE # {trace_id=\"a\"} 1.0\n",
        "envoy_wasmcustom_idempotency_NAME{} VALUE\n",
        "envoy_dynamicmodulescustom_idempotency_NAME{} VALUE\n",
    ] {
        // The input also begins with a byte order mark, which must be ignored.
        let report = shadow(&format!("\u{feff}{}", metrics_like(template)))
            .expect(0, "")
            .json();
        assert_eq!(report["proxies"][0]["claimed"], 7, "{template}");
    }
}

#[test]
fn each_documented_counter_fails_the_check_unless_present_and_zero() {
    for name in documented_counters() {
        assert_count_is_named(&name);
        assert_count_can_be_accepted(&name);
        assert_absent_or_invalid_count_is_missing(&name);
    }
}

/// The line of the counter `name` in the metrics.
fn sample(name: &str, value: &str) -> String {
    format!("idempotency_{}{{}} {value}", name.replace('.', "_"))
}

/// The report on `passing()` with `line` in place of the counter `name`. The check must fail.
fn failing_report(name: &str, line: &str) -> serde_json::Value {
    let metrics = passing().replace(&sample(name, "0"), line);
    shadow(&metrics).expect(exit::FINDINGS, "not_yet").json()["proxies"][0].take()
}

/// A counter above 0 is named, with what it would mean under `enforce`.
fn assert_count_is_named(name: &str) {
    let counted = &failing_report(name, &sample(name, "3"))["counters"][0];
    assert_eq!(
        [&counted["name"], &counted["value"]],
        [&json!(name), &json!(3)]
    );
    assert!(
        counted["under_enforce"]
            .as_str()
            .unwrap()
            .contains("Once you enforce")
    );
}

fn assert_count_can_be_accepted(name: &str) {
    let accepting = Cli::new(&["shadow", "-", "--accept", name]);
    let risen = passing().replace(&sample(name, "0"), &sample(name, "3"));
    let accepted = accepting.input(risen.as_bytes()).run();
    accepted
        .expect(0, &format!("accepted: {name} 3: "))
        .expect(0, "apart from the counters that you accepted");
}

fn assert_absent_or_invalid_count_is_missing(name: &str) {
    for line in [String::new(), sample(name, "NaN"), sample(name, "-1")] {
        let missing = failing_report(name, &line)["missing"].to_string();
        assert!(missing.contains(name), "{line}: {missing}");
    }
}

#[test]
fn a_pass_and_retries_of_failed_requests_lead_to_the_page_on_restarts() {
    const PAGE: &str = "docs/operate/restart.md";

    // Standard output still ends with the verdict.
    let passed = as_text(&passing()).expect(0, PAGE);
    let verdict = "PASS: 7 claimed, and nothing was seen that would make enforcing unsafe\n";
    assert!(passed.out.ends_with(verdict), "{}", passed.out);

    let with_failures = passing().replace("failed_replies{} 0", "failed_replies{} 3");
    as_text(&with_failures).expect(exit::FINDINGS, PAGE);
}

#[test]
fn a_crash_of_another_plugin_counts_only_if_that_may_be_the_filter() {
    // The crashed plugin is named `shop`. It may be the filter, until a plugin named `idempotency`
    // shows up.
    let metrics = passing().replace(
        "idempotency_panics{} 0",
        "envoy_wasm_shop_vm_reload_success{} 1",
    );
    shadow(&metrics).expect(exit::FINDINGS, "wasm_shop_vm_reload_success");

    shadow(&(metrics + "envoy_wasm_idempotency_vm_reload_success{} 0\n")).expect(0, "pass");
}

#[test]
fn the_time_at_which_a_counter_was_created_is_no_crash() {
    let reloads = "envoy_wasm_idempotency_vm_reload_success_total 0\n\
        envoy_wasm_idempotency_vm_reload_success_created 1.7e9\n# EOF\n";
    let metrics =
        metrics_like("idempotency_NAME_total VALUE\nidempotency_NAME_created 1.7e9\n") + reloads;

    shadow(&metrics).expect(0, "pass");
    shadow(&metrics.replace("success_total 0", "success_total 1"))
        .expect(exit::FINDINGS, "has crashed");
}

#[test]
fn the_report_shows_duplicates_requests_without_a_key_and_uptime() {
    let metrics = passing()
        + "idempotency_shadow_replayed 11\nidempotency_shadow_conflicts 2\n\
           idempotency_shadow_no_key 20\nenvoy_server_uptime{} 42\n";

    let report = &shadow(&metrics).expect(0, "").json()["proxies"][0];
    // The duplicates are the 11 replays and the 2 conflicts.
    assert_eq!(report["duplicates"], 13);
    assert_eq!(report["without_key"], 20);
    assert_eq!(report["uptime_seconds"], 42);

    let with_marks = metrics.clone() + "idempotency_shadow_other_credential 4\n";
    assert_eq!(shadow(&with_marks).json()["proxies"][0]["duplicates"], 17);

    as_text(&metrics)
        .expect(0, "time observed: 42")
        .expect(0, "would have stopped: 13.")
        .expect(0, "without a key: 20.");
}

#[test]
fn a_number_that_the_verdict_does_not_need_is_unknown_if_the_metrics_lack_it() {
    let metrics = passing();

    let report = &shadow(&metrics).expect(0, "pass").json()["proxies"][0];
    assert_eq!(report["missing"], json!([]));
    assert_eq!(report["not_counted"], json!(["shadow.no_key"]));
    for number in ["duplicates", "without_key", "uptime_seconds"] {
        assert_eq!(report.get(number), Some(&json!(null)), "{number}");
    }

    as_text(&metrics).expect(0, "without a key: unknown");
}

#[test]
fn accepting_a_counter_excuses_nothing_else() {
    let accepting = |names: &str, metrics: &str| {
        Cli::new(&["shadow", "-", "--accept", names])
            .input(metrics.as_bytes())
            .run()
    };
    let both = passing()
        .replace("key_ignored{} 0", "key_ignored{} 1")
        .replace("mismatches{} 0", "mismatches{} 1");
    let hidden = passing().replace("idempotency_store_errors{} 0", "");
    let crashed = passing() + "envoy_wasm_idempotency_vm_reload_success{} 1\n";

    accepting("bypassed.key_ignored", &both).expect(exit::FINDINGS, "NOT YET");
    accepting("bypassed_key_ignored,shadow.mismatches", &both).expect(0, "PASS");
    accepting("wasm_idempotency_vm_reload_success", &crashed).expect(0, "PASS");
    accepting("store_errors", &hidden).expect(exit::FINDINGS, "missing");
    accepting("store_errors", &without_claims()).expect(exit::FINDINGS, "NO EVIDENCE");
    cli::run(&["shadow", "-", "--accept", "key_ignored"])
        .expect(exit::USAGE, "bypassed.key_ignored");
}

#[test]
fn an_input_that_is_not_the_metrics_of_one_filter_never_passes() {
    shadow("").expect(exit::UNREACHABLE, "no metrics");
    shadow("<html>Welcome</html>").expect(exit::UNREACHABLE, "no metrics");
    shadow("envoy_server_live{} 1").expect(exit::UNREACHABLE, "none of the filter");
    shadow(&(passing() + &without_claims())).expect(exit::UNREACHABLE, "several proxies");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_proxy_must_pass() {
    let service = FakeService::start().await;
    service.respond("/stats", Reply::status(404));
    service.respond("/metrics", Reply::ok(passing()));
    // This proxy has claimed nothing.
    service.respond("/idle", Reply::ok(without_claims()));
    let good = format!("http://{}", service.addr());
    let closed = Port::new();

    cli::run(&["shadow", &good]).expect(0, "PASS: 7 claimed");
    cli::run(&["shadow", &good, &format!("{good}/idle")]).expect(exit::FINDINGS, "NO EVIDENCE");
    cli::run(&["shadow", &closed.addr().to_string(), &good])
        .expect(exit::UNREACHABLE, "UNREADABLE")
        .expect(exit::UNREACHABLE, "PASS");
    cli::run(&["shadow", &good, &good]).expect(exit::USAGE, "twice");
}

#[test]
fn a_wrong_address_is_refused_without_its_password() {
    for address in [
        "metrics.txt",
        "https://127.0.0.1:1",
        "http://me:secret@127.0.0.1:1",
    ] {
        let ended = cli::run(&["shadow", address]).expect(exit::USAGE, "idempotency shadow -");
        assert!(!ended.err.contains("secret"));
    }
}

/// The metrics after `requests` with responses of `bytes` in `seconds`, under the default quotas
/// and TTL of `init --envoy`, with a Redis of `store_mebibytes`.
fn after_traffic(requests: u64, bytes: u64, seconds: u64, store_mebibytes: u64) -> String {
    const TTL_SECONDS: u64 = 86_400;

    let mut metrics = passing().replace(" 7", &format!(" {requests}"));
    for (name, value) in [
        ("executed", 0),
        ("capacity_observed_seconds", seconds),
        ("capacity_record_seconds", requests * TTL_SECONDS),
        (
            "capacity_response_byte_seconds",
            requests * bytes * TTL_SECONDS,
        ),
        ("capacity_records_limit", 1_267_200),
        ("capacity_response_bytes_limit", 1547 << 20),
        ("capacity_store_bytes_limit", store_mebibytes << 20),
    ] {
        metrics += &format!("idempotency_{name}{{}} {value}\n");
    }
    metrics
}

#[test]
fn lasting_traffic_must_fit_the_limits_but_a_burst_need_not() {
    for (traffic, metrics, verdict) in [
        (
            "13 a second",
            after_traffic(46_800, 1000, 3600, 3000),
            "pass",
        ),
        (
            "14 a second",
            after_traffic(50_400, 100, 3600, 3000),
            "not_yet",
        ),
        (
            "large responses",
            after_traffic(3600, 20_000, 3600, 3000),
            "not_yet",
        ),
        (
            "a small Redis",
            after_traffic(3600, 1000, 3600, 100),
            "not_yet",
        ),
        (
            "a run of verify",
            after_traffic(30, 1 << 20, 2, 100),
            "pass",
        ),
        (
            "a short load test",
            after_traffic(2000, 1000, 10, 3000),
            "pass",
        ),
    ] {
        let report = shadow(&metrics).json()["proxies"][0].take();
        assert_eq!(report["verdict"], verdict, "{traffic}: {report}");
    }
}

#[test]
fn the_report_shows_projected_records_beside_the_quota() {
    let report = shadow(&after_traffic(72_000, 100, 3600, 3000)).json()["proxies"][0].take();

    assert_eq!(report["capacity"]["keys_per_second"], 20.0);
    assert_eq!(
        report["capacity"]["records"],
        json!({"projected": 1_728_000, "limit": 1_152_000})
    );
    assert_eq!(report["counters"][0]["name"], "capacity");
    assert_eq!(report["counters"][0]["value"], 150);

    as_text(&after_traffic(72_000, 100, 3600, 3000)).expect(exit::FINDINGS, "capacity 150%: ");
}

/// Runs the command on proxies that serve these metrics.
async fn shadow_of_proxies(metrics: &[String], flags: &[&str]) -> Ended {
    let server = FakeService::start().await;
    let mut arguments = vec!["shadow".to_owned()];
    for (index, text) in metrics.iter().enumerate() {
        server.respond(&format!("/{index}"), Reply::ok(text.clone()));
        arguments.push(format!("http://{}/{index}", server.addr()));
    }

    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    cli::run(&[&arguments, flags].concat())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_proxies_of_one_store_are_added_up() {
    let needing_over_half = |store_mebibytes| after_traffic(18_000, 1000, 3600, store_mebibytes);
    let alone = shadow(&needing_over_half(1000)).expect(0, "").json();
    let needed = &alone["proxies"][0]["capacity"]["store_bytes"]["projected"];
    let needed = needed.as_u64().unwrap();
    assert!((500 << 20..1000 << 20).contains(&needed), "{alone}");

    let sharing = [needing_over_half(1000), needing_over_half(1000)];
    shadow_of_proxies(&sharing, &[])
        .await
        .expect(exit::FINDINGS, "for all 2 proxies");
    let report = shadow_of_proxies(&sharing, &["--json"]).await.json();
    let shared = &report["proxies"][0]["capacity"]["shared_store"];
    assert_eq!(shared["store_bytes"]["projected"], 2 * needed);

    let with_own_stores = [needing_over_half(1000), needing_over_half(1001)];
    shadow_of_proxies(&with_own_stores, &[]).await.expect(0, "");
}

#[test]
fn the_advice_after_a_pass_has_a_way_for_sidecars() {
    as_text(&passing()).expect(0, "With a sidecar");
}

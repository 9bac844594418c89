//! The names of each set-up, several proxies, and inputs that are no metrics of one proxy.

use serde_json::json;
use testkit::cli::{self, Cli, Ended};
use testkit::files::read;
use testkit::{Origin, Port, Reply};

/// The filter's counters in the manual's table.
fn documented_counters() -> Vec<String> {
    let page = read("docs/operate/roll-out.md");
    let cells = page
        .lines()
        .filter(|line| line.starts_with("| `"))
        .map(|row| row.split('|').nth(1).unwrap());
    let names: Vec<String> = cells
        .flat_map(|cell| cell.split('`').skip(1).step_by(2))
        .filter(|name| !name.contains("vm_reload"))
        .map(str::to_owned)
        .collect();

    assert_eq!(names.len(), 12, "{names:?}");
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

fn shadow(metrics: &str) -> Ended {
    Cli::new(&["shadow", "-", "--json"])
        .input(metrics.as_bytes())
        .run()
}

#[test]
fn it_takes_the_names_and_the_formats_of_all_set_ups() {
    for template in [
        "# TYPE idempotency_NAME counter\nidempotency_NAME{} VALUE\n",
        "idempotency_NAME VALUE\r\n",
        "idempotency_NAME VALUE\r",
        "idempotency_NAME_total{pod=\"a} 9\"} VALUE.0 1700000000000\n",
        "envoy_wasmcustom_idempotency_NAME{} VALUE\n",
        "envoy_dynamicmodulescustom_idempotency_NAME{} VALUE\n",
    ] {
        let report = shadow(&format!("\u{feff}{}", metrics_like(template)))
            .expect(0, "")
            .json();
        assert_eq!(report["proxies"][0]["claimed"], 7, "{template}");
    }
}

#[test]
fn each_counter_of_the_manual_fails_it_unless_it_is_there_and_zero() {
    for name in documented_counters() {
        let sample = format!("idempotency_{}{{}} ", name.replace('.', "_"));
        let report_with = |line: &str| {
            let metrics = passing().replace(&format!("{sample}0"), line);
            shadow(&metrics).expect(1, "not_yet").json()["proxies"][0].take()
        };

        let counted = &report_with(&format!("{sample}3"))["counters"][0];
        assert_eq!(
            [&counted["name"], &counted["value"]],
            [&json!(name), &json!(3)]
        );
        assert!(
            counted["under_enforce"]
                .as_str()
                .unwrap()
                .contains("nder enforce")
        );

        for line in [String::new(), format!("{sample}NaN"), format!("{sample}-1")] {
            let missing = report_with(&line)["missing"].to_string();
            assert!(missing.contains(&name), "{line}: {missing}");
        }
    }
}

#[test]
fn a_pass_and_retries_of_failed_requests_lead_to_the_page_on_restarts() {
    const PAGE: &str = "docs/operate/restart.md";
    let as_text = |metrics: &str| Cli::new(&["shadow", "-"]).input(metrics.as_bytes()).run();

    // Standard output still ends with the verdict.
    let passed = as_text(&passing()).expect(0, PAGE);
    assert!(passed.out.ends_with("speaks against enforcing\n"));

    let with_failures = passing().replace("failed_replies{} 0", "failed_replies{} 3");
    as_text(&with_failures).expect(1, PAGE);
}

#[test]
fn a_crash_of_another_plugin_counts_only_if_that_may_be_the_filter() {
    let metrics = passing().replace(
        "idempotency_panics{} 0",
        "envoy_wasm_shop_vm_reload_success{} 1",
    );
    shadow(&metrics).expect(1, "wasm_shop_vm_reload_success");

    shadow(&(metrics + "envoy_wasm_idempotency_vm_reload_success{} 0\n")).expect(0, "pass");
}

#[test]
fn an_input_that_is_not_the_metrics_of_one_filter_never_passes() {
    shadow("").expect(3, "no metrics");
    shadow("<html>Welcome</html>").expect(3, "no metrics");
    shadow("envoy_server_live{} 1").expect(3, "none of the filter");
    shadow(&(passing() + &passing().replace(" 7", " 0"))).expect(3, "several proxies");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_proxy_must_pass() {
    let origin = Origin::start().await;
    origin.respond("/stats", Reply::status(404));
    origin.respond("/metrics", Reply::ok(passing()));
    origin.respond("/idle", Reply::ok(passing().replace(" 7", " 0")));
    let good = format!("http://{}", origin.addr());
    let closed = Port::new();

    cli::run(&["shadow", &good]).expect(0, "PASS: 7 claimed");
    cli::run(&["shadow", &good, &format!("{good}/idle")]).expect(1, "NO EVIDENCE");
    cli::run(&["shadow", &closed.addr().to_string(), &good])
        .expect(3, "UNREADABLE")
        .expect(3, "PASS");
    cli::run(&["shadow", &good, &good]).expect(2, "twice");
}

#[test]
fn a_wrong_address_is_refused_without_its_password() {
    for address in [
        "metrics.txt",
        "https://127.0.0.1:1",
        "http://me:secret@127.0.0.1:1",
    ] {
        let ended = cli::run(&["shadow", address]).expect(2, "idempotency shadow -");
        assert!(!ended.err.contains("secret"));
    }
}

//! `idempotency verify` against the filter in Envoy: set up correctly, and in the ways that leave a
//! service unprotected.
//!
//! Each new key that `verify` tries runs once. So the expected number of executions grows with the
//! number of checks, and with each duplicate that a flaw lets through.

use std::net::SocketAddr;

use serde_json::json;
use testkit::cli::{Running, url};
use testkit::exit;
use testkit::scratch::Scratch;
use testkit::verify::{Service, curl};
use testkit::{Envoy, Reply, default_routes, rule_for, with_execution};

use super::command;
use super::rules::recipe;

/// Lets `verify` send the key as a second caller.
const OTHER_CALLER: &str = "--other-caller=x-account-id: bob";
/// Skips the checks that need a slow service.
const UNTIMED: &str = "--skip=hang-up,race";

/// The scenarios share two Envoys, because each Envoy has all the rules.
#[tokio::test(flavor = "multi_thread")]
async fn a_good_set_up_passes_and_each_bad_one_fails_its_check() {
    let service = Service::start(command).await;
    // Each rule covers the path of its name. The first two and the last are good.
    let rules = [
        rule_for("good", json!({})),
        rule_for(
            "detached",
            json!({"execution": "detached", "execute_timeout": "20s"}),
        ),
        rule_for("bodiless", json!({"fingerprint": {"body": false}})),
        rule_for("shared", json!({"scope": "shared"})),
        rule_for("releasing", json!({"on_unknown": "release"})),
        rule_for("retrying", json!({"trust_route_retries": true})),
        rule_for(
            "values",
            json!({"fingerprint": {"body": {"as": "value"}}, "key": {"format": "uuid", "syntax": "strict"}}),
        ),
    ];
    let plugin = json!({"store": {"shared_data": {}}, "execute_cluster": testkit::execution_cluster()["name"], "rules": rules});
    // The flaw of `retrying` is that it trusts a route on which Envoy itself retries twice.
    let policy = json!({"retry_on": "5xx", "num_retries": 2});
    let retrying = json!({"match": {"prefix": "/retrying"}, "route": {"cluster": "origin", "retry_policy": policy}});
    let start = || {
        let builder = Envoy::builder()
            .workers(1)
            .plugin(plugin.clone())
            .service_addr(service.service.addr());
        with_execution(
            builder.routes([vec![retrying.clone()], default_routes()].concat()),
            &default_routes(),
        )
        .start()
    };
    // The two Envoys don't share their embedded stores.
    let (envoy, second) = tokio::join!(start(), start());
    for path in ["/good/slow", "/detached", "/releasing"] {
        service.slow(path);
    }
    service
        .service
        .respond("/good/fail", Reply::status(500))
        .respond("/retrying/fail", Reply::status(500));

    assert_inline_rule_passes_all_but_strict(&service, envoy.addr());
    assert_detached_rule_passes_strict(&service, envoy.addr());
    assert_form_with_quoted_uuid_passes(&service, envoy.addr());
    assert_flaws_are_found_with_each_evidence(&service, envoy.addr(), second.addr());
    assert_release_after_hang_up_is_found(&service, envoy.addr());
    assert_retries_by_envoy_are_found(&service, envoy.addr());
}

/// With all options, all 11 checks pass. The exit code still reports a finding, because `--strict`
/// counts an inline rule against the set-up.
fn assert_inline_rule_passes_all_but_strict(service: &Service, addr: SocketAddr) {
    let also = format!("--also=http://localhost:{}", addr.port());
    let all = [
        "--distinct=/execution",
        "COUNT",
        OTHER_CALLER,
        &also,
        "--failing",
        &curl(addr, "/good/fail"),
        "--strict",
    ];
    let good = service.verify_timed(&curl(addr, "/good/slow"), &all);
    good.has("hang-up", "pass", "counts against --strict")
        .ended(exit::FINDINGS, 6);
    assert_eq!(good.report["summary"]["pass"], 11);
    assert_eq!(
        good.report["evidence"],
        json!(["distinct", "count", "marker"])
    );
}

/// Without `--distinct` or the counter, the report notes that the replay header is its only
/// evidence.
fn assert_detached_rule_passes_strict(service: &Service, addr: SocketAddr) {
    let detached = service.verify_timed(
        &format!("{} --http2-prior-knowledge", curl(addr, "/detached")),
        &["--strict"],
    );
    detached
        .has("hang-up", "pass", "got the result")
        .has("race", "pass", "overlapped")
        .ended(0, 4);
    assert!(
        detached.report["notes"][0]
            .as_str()
            .unwrap()
            .contains("Only the replay marker")
    );
}

/// The rule `values` demands a quoted UUID as the key, and compares bodies by their values.
fn assert_form_with_quoted_uuid_passes(service: &Service, addr: SocketAddr) {
    let form = format!(
        "curl http://{addr}/values -H 'x-account-id: a' -H 'Idempotency-Key: \"{}\"' -d amount=1",
        testkit::unique_key()
    );
    service
        .verify(&form, &[UNTIMED])
        .has("other-body", "pass", "422")
        .ended(0, 2);
}

/// Four flaws: no filter, two stores, a fingerprint without the body, and one scope for all
/// callers. The evidence of a run is a value that differs each time, the counter, or only the
/// replay header.
fn assert_flaws_are_found_with_each_evidence(
    service: &Service,
    addr: SocketAddr,
    second: SocketAddr,
) {
    for evidence in [&["--distinct=/execution"][..], &["COUNT"], &[]] {
        service
            .verify(&curl(addr, "/no-filter"), evidence)
            .fails("retry", "not in this route's chain")
            .has("race", "skipped", "stopped")
            .ended(exit::FINDINGS, 2);
        let also = format!("--also=http://{second}");
        service
            .verify(&curl(addr, "/good"), &[evidence, &[&also]].concat())
            .fails("second-proxy", "each pod has its own store")
            .ended(exit::FINDINGS, 3);
        service
            .verify(&curl(addr, "/bodiless"), &[evidence, &[UNTIMED]].concat())
            .fails("other-body", "fingerprint.body: false")
            .ended(exit::FINDINGS, 2);
        service
            .verify(
                &curl(addr, "/shared"),
                &[evidence, &[UNTIMED, OTHER_CALLER]].concat(),
            )
            .fails("other-caller", "shared")
            .ended(exit::FINDINGS, 2);
    }
}

/// Under `on_unknown: release`, a payment whose client has hung up runs again.
fn assert_release_after_hang_up_is_found(service: &Service, addr: SocketAddr) {
    service
        .verify_timed(&curl(addr, "/releasing"), &["COUNT"])
        .fails("hang-up", "on_unknown")
        .ended(exit::FINDINGS, 4);
}

/// The route retries a 500 twice, so one failing request runs three times.
fn assert_retries_by_envoy_are_found(service: &Service, addr: SocketAddr) {
    let failing = curl(addr, "/retrying/fail");
    service
        .verify(
            &curl(addr, "/retrying"),
            &["COUNT", UNTIMED, "--failing", &failing],
        )
        .has("server-error", "fail", "retry_on: 5xx")
        .ended(exit::FINDINGS, 5);
    service
        .verify(&failing, &["COUNT"])
        .has("retry", "fail", "ran 3 times")
        .ended(exit::FINDINGS, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unchanged_recipe_passes_with_its_configuration() {
    let (service, scratch) = (Service::start(command).await, Scratch::new());
    service.slow("/webhooks");
    let file = recipe(&scratch, "stripe");
    let running = Running::start(&url(&service.service), &["--config", &file]).await;
    let event = format!(
        "curl http://{}/webhooks/stripe --json '{{\"id\":\"evt_1\"}}'",
        running.addr
    );
    service
        .verify(&event, &["--config", &file, "COUNT", "--skip=hang-up"])
        .has("other-body", "pass", "as the rule's fingerprint says")
        .has("other-query", "skipped", "scope has the query")
        .has("malformed-key", "pass", "400")
        .ended(0, 3);
}

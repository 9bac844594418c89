//! The filter in Envoy: set up well, and in the ways that leave a service unprotected.
//!
//! `idempotency verify` sends a curl command and its variations to a server, and reports on each
//! check. `has` and `fails` assert a check's result and a part of its text. `ended(code, runs)`
//! asserts the exit code, and how often the service ran. `COUNT` stands for the options that let
//! `verify` read the service's counter.

use serde_json::json;
use testkit::cli::{Running, url};
use testkit::exit;
use testkit::scratch::Scratch;
use testkit::verify::{Service, curl};
use testkit::{Envoy, Reply, default_routes, rule_for, with_execution};

use super::command;
use super::rules::recipe;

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
        rule_for("retrying", json!({})),
        rule_for(
            "values",
            json!({"fingerprint": {"body": {"as": "value"}}, "key": {"format": "uuid", "syntax": "strict"}}),
        ),
    ];
    let plugin = json!({"store": {"shared_data": {}}, "execute_cluster": testkit::execution_cluster()["name"], "rules": rules});
    // The flaw of `retrying` is its route, on which Envoy itself retries twice.
    let policy = json!({"retry_on": "5xx", "num_retries": 2});
    let retrying = json!({"match": {"prefix": "/retrying"}, "route": {"cluster": "origin", "retry_policy": policy}});
    let start = || {
        let builder = Envoy::builder()
            .workers(1)
            .plugin(plugin.clone())
            .origin_addr(service.origin.addr());
        with_execution(
            builder.routes([vec![retrying.clone()], default_routes()].concat()),
            &default_routes(),
        )
        .start()
    };
    // The two Envoys don't share their embedded stores.
    let (envoy, second) = tokio::join!(start(), start());
    let at = |path| curl(envoy.addr(), path);
    for path in ["/good/slow", "/detached", "/releasing"] {
        service.slow(path);
    }
    service
        .origin
        .respond("/good/fail", Reply::status(500))
        .respond("/retrying/fail", Reply::status(500));
    let (bob, untimed) = ("--other-caller=x-account-id: bob", "--skip=hang-up,race");

    // With all options, each check passes. But the rule is inline, which `--strict` counts against
    // it.
    let also = format!("--also=http://localhost:{}", envoy.addr().port());
    let all = [
        "--distinct=/execution",
        "COUNT",
        bob,
        &also,
        "--failing",
        &at("/good/fail"),
        "--strict",
    ];
    let good = service.verify_timed(&at("/good/slow"), &all);
    good.has("hang-up", "pass", "counts against --strict")
        .ended(exit::FINDINGS, 6);
    assert_eq!(good.report["summary"]["pass"], 11);
    assert_eq!(
        good.report["evidence"],
        json!(["distinct", "count", "marker"])
    );

    // A detached rule passes `--strict`.
    let detached = service.verify_timed(
        &format!("{} --http2-prior-knowledge", at("/detached")),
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

    // The rule `values` wants a quoted UUID, and gets a form.
    let form = format!(
        "curl http://{}/values -H 'x-account-id: a' -H 'Idempotency-Key: \"{}\"' -d amount=1",
        envoy.addr(),
        testkit::unique_key()
    );
    service
        .verify(&form, &[untimed])
        .has("other-body", "pass", "422")
        .ended(0, 2);

    // Each flaw is found with each kind of evidence: a value that differs in each run, the counter,
    // or only the replay header.
    for evidence in [&["--distinct=/execution"][..], &["COUNT"], &[]] {
        service
            .verify(&at("/no-filter"), evidence)
            .fails("retry", "not in this route's chain")
            .has("race", "skipped", "stopped")
            .ended(exit::FINDINGS, 2);
        let also = format!("--also=http://{}", second.addr());
        service
            .verify(&at("/good"), &[evidence, &[&also]].concat())
            .fails("second-proxy", "each pod has its own store")
            .ended(exit::FINDINGS, 3);
        service
            .verify(&at("/bodiless"), &[evidence, &[untimed]].concat())
            .fails("other-body", "fingerprint.body: false")
            .ended(exit::FINDINGS, 2);
        service
            .verify(&at("/shared"), &[evidence, &[untimed, bob]].concat())
            .fails("other-caller", "shared")
            .ended(exit::FINDINGS, 2);
    }

    // These flaws are checked with the counter.
    service
        .verify_timed(&at("/releasing"), &["COUNT"])
        .fails("hang-up", "on_unknown")
        .ended(exit::FINDINGS, 4);
    let failing = at("/retrying/fail");
    service
        .verify(&at("/retrying"), &["COUNT", untimed, "--failing", &failing])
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
    let running = Running::start(&url(&service.origin), &["--config", &file]).await;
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

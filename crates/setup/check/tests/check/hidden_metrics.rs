//! The finding `hidden-metrics`: Envoy is told to drop metrics that the shipped alerts need.

use crate::harness::Check;
use crate::{Scratch, read};

/// The message of the finding for this file, or nothing.
fn warning(text: &str) -> String {
    let scratch = Scratch::new();
    let output = Check::new([scratch.put("a.yaml", text)]).run_json().json();
    let findings = output["files"][0]["findings"].as_array().unwrap();
    findings
        .iter()
        .filter(|finding| finding["code"] == "hidden-metrics")
        .map(|finding| finding["message"].as_str().unwrap())
        .collect()
}

/// Asserts that the message contains `hidden`, or that there is no finding for `None`.
#[track_caller]
fn assert_hides(text: &str, hidden: Option<&str>, case: &str) {
    let message = warning(text);
    let is_right = hidden.map_or(message.is_empty(), |name| message.contains(name));
    assert!(is_right, "{case}: {message:?}");
}

#[test]
fn a_stats_matcher_must_keep_what_the_alerts_need() {
    const ALL: Option<&str> = Some("wasmcustom.idempotency.executed and ");
    // What matters of Istio's default.
    const ISTIO: &str = "inclusion_list: { patterns: [{ prefix: server }, { prefix: wasm }] }";

    // Each row has a file of `envoy/`, a matcher, and words of the message, which names the first
    // hidden metric and counts the others.
    #[rustfmt::skip]
    let cases = [
        ("minimal", "reject_all: true", ALL),
        ("minimal", "reject_all: false", None),
        ("minimal", ISTIO, None),
        ("native", ISTIO, Some("dynamicmodulescustom.idempotency.")),
        ("minimal", "inclusion_list: { patterns: [{ prefix: http. }] }", ALL),
        ("minimal", "inclusion_list: { patterns: [{ prefix: wasmcustom. }] }", Some("wasm.idempotency.vm_reload and 4")),
        ("minimal", "inclusionList: { patterns: [{ contains: idempotency }] }", Some("server.uptime, and alerts")),
        ("minimal", "exclusion_list: { patterns: [{ prefix: cluster. }] }", None),
        ("minimal", "exclusion_list: { patterns: [{ prefix: WASM, ignore_case: true }] }", ALL),
        ("minimal", "exclusion_list: { patterns: [{ safe_regex: { regex: '.*y.failed_replies' } }] }", Some("failed_replies, and alerts")),
    ];

    for (file, matcher, hidden) in cases {
        let bootstrap = read(format!("envoy/{file}.yaml"));
        let text = format!("{bootstrap}\nstats_config: {{ stats_matcher: {{ {matcher} }} }}\n");
        assert_hides(&text, hidden, matcher);
    }
}

#[test]
fn an_envoy_proxys_stats_matches_must_keep_what_the_alerts_need() {
    // Each row has the metrics that Envoy Gateway keeps, and a hidden one that the message names.
    #[rustfmt::skip]
    let cases = [
        ("{ type: Prefix, value: http. }", Some("wasmcustom.idempotency.executed")),
        ("{ type: Prefix, value: wasm }, { value: server. }", Some("server.uptime, and alerts")),
        ("{ type: RegularExpression, value: 'wasm.*' }, { value: server.uptime }", None),
    ];

    let policy = testkit::manifests::policy(
        "idempotency",
        &["{ store: { shared_data: {} }, rules: [{ name: a, scope: shared }] }"],
    );
    for (matches, hidden) in cases {
        let text = format!(
            "{policy}\n---\napiVersion: gateway.envoyproxy.io/v1alpha1\nkind: EnvoyProxy\nmetadata: {{ name: proxy }}\n\
             spec: {{ telemetry: {{ metrics: {{ matches: [{matches}] }} }} }}\n"
        );
        assert_hides(&text, hidden, matches);
    }
}

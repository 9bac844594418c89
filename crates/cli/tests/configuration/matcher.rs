//! `validate` accepts the matcher of `envoy-snippet --skip-uncovered`.
//!
//! That matcher lets a request skip the filter if no rule can cover its path. `validate` reports
//! one that skips more.

use serde_json::{Value, json};
use testkit::cli::run;
use testkit::files::read;
use testkit::scratch::Scratch;

#[test]
fn the_matcher_of_the_snippet_skips_nothing_that_a_rule_covers() {
    for covered in [
        json!({}),
        json!({"path": {"exact": "/pay"}}),
        json!({"path": {"prefix": "/pay/"}}),
        json!({"path": {"regex": "/v[0-9]+/pay(/.*)?"}}),
        json!({"path": {"regex": "/pays?/x"}}),
        json!({"path": {"regex": "/a|/b"}}),
    ] {
        assert_matcher_is_accepted(&json!([{"name": "p", "scope": "shared", "match": covered}]));
    }

    assert_matcher_is_accepted(&json!([
        {"name": "a", "scope": "shared", "match": {"path": {"prefix": "/a"}}},
        {"name": "b", "scope": "shared", "match": {"path": {"exact": "/b"}}},
    ]));
}

/// The matcher is optional, and would make the file longer.
#[test]
fn the_shipped_bootstrap_has_no_matcher() {
    assert!(!read("envoy/embedded.yaml").contains("ExtensionWithMatcher"));
}

/// Prints a bootstrap with the matcher for these rules, and runs `validate` on it.
fn assert_matcher_is_accepted(rules: &Value) {
    let scratch = Scratch::new();
    let plugin = json!({"store": {"shared_data": {}}, "rules": rules});
    let plugin_file = scratch.put("plugin.json", &plugin.to_string());
    let printed = run(&["envoy-snippet", &plugin_file, "--skip-uncovered", "--whole"])
        .expect(0, "")
        .out;
    let bootstrap_file = scratch.put("envoy.yaml", &printed);

    let report = run(&["--json", "validate", &bootstrap_file])
        .expect(0, "")
        .json();
    let findings = report["files"][0]["findings"].as_array().unwrap();

    // A finding with the code `config` is about the rules themselves, and not about the matcher.
    assert!(
        findings.iter().all(|finding| finding["code"] == "config"),
        "{report:#}\n{printed}"
    );
}

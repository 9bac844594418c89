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
    let paths = [
        json!({}),
        json!({"path": {"exact": "/pay"}}),
        json!({"path": {"prefix": "/pay/"}}),
        json!({"path": {"regex": "/v[0-9]+/pay(/.*)?"}}),
        json!({"path": {"regex": "/pays?/x"}}),
        json!({"path": {"regex": "/a|/b"}}),
    ];
    let several = json!({"store": {"shared_data": {}}, "rules": [
        {"name": "a", "scope": "shared", "match": {"path": {"prefix": "/a"}}},
        {"name": "b", "scope": "shared", "match": {"path": {"exact": "/b"}}}]});
    let one = |covers: &Value| json!({"store": {"shared_data": {}}, "rules": [{"name": "p", "scope": "shared", "match": covers}]});

    for plugin in paths.iter().map(one).chain([several]) {
        let scratch = Scratch::new();
        let file = scratch.put("plugin.json", &plugin.to_string());
        let printed = run(&["envoy-snippet", &file, "--skip-uncovered", "--whole"])
            .expect(0, "")
            .out;
        let matched = scratch.put("envoy.yaml", &printed);

        let report = run(&["--json", "validate", &matched]).expect(0, "").json();
        let findings = report["files"][0]["findings"].as_array().unwrap();

        // The code `config` is for the loader's warnings about the rules, and not about the
        // matcher.
        assert!(
            findings.iter().all(|finding| finding["code"] == "config"),
            "{report:#}\n{printed}"
        );
    }

    assert!(
        !read("envoy/embedded.yaml").contains("ExtensionWithMatcher"),
        "the shipped files stay short"
    );
}

//! The values that the guide for Envoy Gateway copies agree with the rule in the first YAML block of
//! `docs/reference/keys.md`.

use serde_json::{Value, json};
use testkit::files::read;
use testkit::merge::parse_yaml;

use crate::page::Page;

const VALUES: &str = "deploy/helm/envoy-idempotency/examples/payments-envoy-gateway.yaml";

#[test]
fn the_guides_values_have_the_rule_for_payments_in_shadow_mode() {
    let rule = rule_for_payments();
    let prefix = &rule["match"]["path"]["prefix"];
    // The values add one label to the rule's.
    let mut labels = rule["labels"].as_array().unwrap().clone();
    labels.push(json!({"name": "order", "from": {"body": "/order_id"}}));
    let defaults = json!({
        "labels": labels,
        "fingerprint": rule["fingerprint"],
        "failed_ttl": rule["failed_ttl"],
        "wait_for_service": "10s",
        "mode": "shadow",
    });

    let values = parse_yaml(&read(VALUES));
    assert_eq!(values["paths"], json!([prefix]));
    assert_eq!(values["scope"], rule["scope"]);
    assert_eq!(values["filter"]["defaults"], defaults);
    assert_eq!(values["detached"], true);
}

/// A setting that the rule gains must go into the values, unless the chart sets it.
#[test]
fn the_rule_has_no_setting_besides_those_of_the_values_and_the_chart() {
    let mut rule = rule_for_payments();

    let in_values = [
        "name",
        "match",
        "scope",
        "labels",
        "fingerprint",
        "failed_ttl",
    ];
    // The guides say that an execution has 30 seconds in a mesh.
    let of_long_executions = ["execute_timeout", "respond_timeout"];
    for name in in_values.into_iter().chain(of_long_executions) {
        rule.as_object_mut().unwrap().remove(name);
    }

    // What is left is what the chart sets for `detached: true`.
    let of_detached_chart = json!({
        "execution": "detached",
        "in_flight": "wait",
        "wait_timeout": "30s",
    });
    assert_eq!(rule, of_detached_chart);
}

fn rule_for_payments() -> Value {
    let blocks = Page::parse("docs/reference/keys.md").code;
    let (_, text) = blocks
        .iter()
        .find(|(language, _)| language == "yaml")
        .unwrap();

    parse_yaml(text)["rules"][0].take()
}

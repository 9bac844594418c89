//! The Helm chart's examples `payments-TARGET.yaml`, which the guides copy, agree with the rule in
//! the first YAML block of `docs/reference/keys.md`.

use serde_json::{Value, json};
use testkit::files::read;
use testkit::merge::parse_yaml;

use crate::page::Page;

const EXAMPLES: &str = "deploy/helm/envoy-idempotency/examples";
const TARGETS: [&str; 4] = ["gateway", "sidecar", "waypoint", "envoy-gateway"];
/// docs/reference/chart.md says why the other examples don't wait for the service.
const WAITING_TARGETS: [&str; 2] = ["waypoint", "envoy-gateway"];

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
        "mode": "shadow",
    });

    for target in TARGETS {
        let source = format!("{EXAMPLES}/payments-{target}.yaml");
        let values = parse_yaml(&read(&source));

        let mut defaults = defaults.clone();
        if WAITING_TARGETS.contains(&target) {
            defaults["wait_for_service"] = json!("10s");
        }

        assert_eq!(values["paths"], json!([prefix]), "{source}");
        assert_eq!(values["scope"], rule["scope"], "{source}");
        assert_eq!(values["filter"]["defaults"], defaults, "{source}");
        assert_eq!(values["detached"], true, "{source}");
    }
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

//! A first install stops at the values that only the user can judge, and an upgrade doesn't.

use serde_json::json;
use testkit::files::{files, project};

use super::helm::{CHART, assert_refused, helm, output, render, resources, tool};
use super::values::validated;

const TARGET: &str = "istio-sidecar";

#[test]
fn a_first_install_is_refused_until_its_risk_is_accepted() {
    let by_attribute = json!([{"property": ["request", "headers", "x-user"]}]);

    for (mut values, code) in [
        (json!({}), "scope-forgeable"),
        (json!({"scope": by_attribute}), "scope-forgeable"),
        (
            json!({"filter": {"defaults": {"mode": "shadow"}}}),
            "scope-forgeable",
        ),
        (
            json!({"scope": [{"constant": "a"}], "redis": {"sentinel": "main"}}),
            "store-replica",
        ),
    ] {
        values["allowWarnings"] = json!([]);
        assert_refused(render(TARGET, &values.to_string()), &format!("[{code}]"));

        let mut upgrade = helm("template", TARGET);
        upgrade.arg("--is-upgrade").env("KUBECONFIG", "/dev/null");
        output(&mut upgrade, &values.to_string()).unwrap();

        values["allowWarnings"] = json!([code]);
        render(TARGET, &values.to_string()).unwrap();
    }
}

/// The guide installs without the filter and in shadow mode, and enforces by an upgrade.
#[test]
fn a_first_install_without_a_backstop_is_refused_and_an_upgrade_passes() {
    let target = "envoy-gateway";

    for mut values in [
        json!({}),
        json!({"enabled": false, "filter": {"defaults": {"mode": "shadow"}}}),
    ] {
        values["envoyGateway"] = json!({"backstop": []});
        assert_refused(
            render(target, &values.to_string()),
            "set `envoyGateway.backstop`. [no-backstop]\nOnce you have made sure",
        );

        let mut upgrade = helm("template", target);
        upgrade.arg("--is-upgrade").env("KUBECONFIG", "/dev/null");
        output(&mut upgrade, &values.to_string()).unwrap();
    }
}

/// With `mergeGateways`, or without the right to patch, a user can't have a backstop.
#[test]
fn an_accepted_lack_of_a_backstop_passes_the_hook_too() {
    let values = json!({
        "envoyGateway": {"backstop": []}, "allowWarnings": ["scope-forgeable", "no-backstop"],
    });

    validated(&resources("envoy-gateway", &values.to_string())).unwrap();
}

#[test]
fn a_scope_that_no_client_can_forge_needs_no_acceptance() {
    let subject = json!({"jwt_claim": "sub", "metadata_key": "payload"});

    for scope in [
        json!([{"header": "x-tenant"}, subject]),
        json!([{"header": "x-tenant"}, {"authorization": true}]),
        json!([{"cookie": "sessionid"}]),
    ] {
        render(
            TARGET,
            &json!({"scope": scope, "allowWarnings": []}).to_string(),
        )
        .unwrap();
    }
}

#[test]
fn each_example_passes_a_first_install() {
    let examples = files(format!("{CHART}/examples"), "yaml");
    assert!(examples.len() >= 5, "{examples:?}");

    for example in examples {
        let mut helm = tool("helm");
        helm.args(["template", "idempotency"]).arg(project(CHART));
        helm.arg("--values").arg(project(example));
        output(helm.env("KUBECONFIG", "/dev/null"), "").unwrap();
    }
}

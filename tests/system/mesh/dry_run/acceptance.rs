//! A first install stops at the values that only the user can judge, and an upgrade doesn't.

use serde_json::json;
use testkit::files::{files, project};

use super::helm::{CHART, assert_refused, helm, output, render, tool};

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
    assert!(examples.len() >= 8, "{examples:?}");

    for example in examples {
        let mut helm = tool("helm");
        helm.args(["template", "idempotency"]).arg(project(CHART));
        helm.arg("--values").arg(project(example));
        output(helm.env("KUBECONFIG", "/dev/null"), "").unwrap();
    }
}

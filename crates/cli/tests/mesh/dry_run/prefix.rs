//! Two releases in a row must not share their records: the inner one would wait for the outer one's
//! claim.
//!
//! The chart looks for other releases with the same store and key prefix, and names them in the
//! notes that Helm prints. All releases here have the examples' Redis and the default prefix,
//! unless their values say otherwise.

use serde_json::{Value, json};

use super::api_server::ApiServer;
use super::helm::resources;
use super::routes::server_with_release;

/// The resource of this kind and name that a release `other` with these values has.
fn other_release_resource(kind: &str, name: &str, values: &Value) -> Value {
    let rendered = resources("istio-sidecar", &values.to_string());
    let resource = rendered
        .iter()
        .find(|resource| resource["kind"] == kind && resource["metadata"]["name"] == name);

    let text = resource.unwrap().to_string();
    serde_json::from_str(&text.replace("idempotency-store", "other-store")).unwrap()
}

/// A pod of the other release's store service.
fn store_pod(name: &str, values: &Value) -> Value {
    let mut pod =
        other_release_resource("Deployment", "idempotency-store", values)["spec"]["template"]
            .take();
    pod["apiVersion"] = json!("v1");
    pod["kind"] = json!("Pod");
    pod["metadata"]["name"] = json!(name);
    pod["metadata"]["labels"]["app.kubernetes.io/instance"] = json!("other");
    pod["spec"]["serviceAccountName"] = json!("idempotency-store");
    pod
}

/// Upgrades the release with these settings of the filter, and returns its notes.
fn notes(server: &ApiServer, filter: &Value) -> String {
    let values = json!({"detached": true, "filter": filter});
    server
        .install("istio-waypoint", &values.to_string())
        .unwrap()
}

#[test]
fn the_notes_name_another_release_with_the_same_records() {
    let server = server_with_release();
    let own_prefix = json!({"store": {"redis": {"key_prefix": "idem:own:"}}});

    // One other release has its own prefix, and one its own Redis, so neither shares the records.
    server.apply(&[
        store_pod("prefixed", &json!({"filter": own_prefix})),
        store_pod(
            "elsewhere",
            &json!({"redis": {"url": "redis://127.0.0.1:1"}}),
        ),
    ]);
    let apart = notes(&server, &json!({}));
    assert!(!apart.contains("same-prefix"), "{apart}");

    // A third has the defaults. Each prefix now collides with exactly one other release.
    let mut plugin = other_release_resource("WasmPlugin", "idempotency", &json!({}));
    plugin["metadata"] = json!({"name": "outer", "namespace": "istio-system"});
    server.apply(&[plugin]);

    for (filter, entry) in [
        (json!({}), "[same-prefix@WasmPlugin/istio-system/outer]"),
        (own_prefix, "[same-prefix@Deployment/default/other-store]"),
    ] {
        let shared = notes(&server, &filter);
        assert!(shared.contains(entry), "{shared}");
        assert_eq!(shared.matches("same-prefix").count(), 1, "{shared}");
    }
}

//! The linter has no database driver, so it keeps its own list of SQL servers. That list must
//! include every server that the store supports.

use idempotency_sql_store::ServerKind;
use serde_json::json;
use testkit::cli::run;
use testkit::scratch::Scratch;

/// The resources of a filter whose store service has this URL.
fn resources_with_store(url: &str) -> String {
    let plugin = json!({
        "apiVersion": "extensions.istio.io/v1alpha1",
        "kind": "WasmPlugin",
        "metadata": { "name": "idempotency", "namespace": "shop" },
        "spec": {
            "url": "oci://127.0.0.1/idempotency:1",
            "pluginConfig": {
                "store": { "redis": { "cluster": "store", "service": {} } },
                "rules": [{ "name": "pay", "scope": "shared" }],
            },
        },
    });
    let container = json!({ "args": ["serve-store", format!("--store={url}")] });
    let deployment = json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": { "name": "store" },
        "spec": { "template": { "spec": { "containers": [container] } } },
    });

    format!("{plugin}\n---\n{deployment}\n")
}

#[test]
fn the_comparison_notices_a_move_of_each_kind_of_sql_server() {
    let scratch = Scratch::new();

    for kind in ServerKind::ALL {
        for scheme in kind.schemes() {
            let [old, new] = ["old", "new"].map(|database| {
                let url = format!("{scheme}://shop@127.0.0.1/{database}");
                scratch.put(
                    &format!("{database}.yaml"),
                    resources_with_store(&url).as_str(),
                )
            });

            let moved = run(&["validate", &new, "--against", &old]).out;
            let unmoved = run(&["validate", &old, "--against", &old]).out;

            let setting = format!("URL of {}", kind.name());
            assert!(moved.contains(&setting), "{scheme}: {moved}");
            assert!(!unmoved.contains(&setting), "{scheme}: {unmoved}");
        }
    }
}

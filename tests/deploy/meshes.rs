//! The Kubernetes resources of `envoy/istio/` and `envoy/envoy-gateway/` would be accepted by a
//! cluster, and have safe defaults.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde_json::{Value, json};
use testkit::documents_of;

use crate::configurations::plugin_configurations;
use crate::schema::{Validator, mistakes, validator};
use crate::yaml_files;

const MESHES: [&str; 2] = ["istio", "envoy-gateway"];

/// The mesh's files, except the patch of the gateway's Deployment.
fn resource_files(mesh: &str) -> Vec<PathBuf> {
    let mut files = yaml_files(&[&format!("envoy/{mesh}")]);
    files.retain(|path| !path.ends_with("gateway-drain.yaml"));
    files
}

#[test]
fn mesh_resources_match_their_schemas() {
    let mut kinds = BTreeSet::new();
    for mesh in MESHES {
        for path in resource_files(mesh) {
            for document in documents_of(path.to_str().unwrap()) {
                let kind = document["kind"].as_str().unwrap();
                let validator = validator(&format!("tests/schemas/{mesh}/{kind}.json"));
                assert_eq!(
                    mistakes(&validator, &document),
                    Vec::<String>::new(),
                    "{}: {kind}",
                    path.display()
                );

                assert_the_schema_refuses_mistakes(&validator, kind, &document);
                kinds.insert(kind.to_owned());
            }
        }
    }

    let expected = [
        "ClientTrafficPolicy",
        "EnvoyExtensionPolicy",
        "EnvoyFilter",
        "EnvoyPatchPolicy",
        "EnvoyProxy",
        "TrafficExtension",
        "VirtualService",
        "WasmPlugin",
    ];
    assert_eq!(kinds, expected.map(str::to_owned).into());
}

/// A misspelt field and a wrong type are refused, which shows that the schema checks something.
fn assert_the_schema_refuses_mistakes(validator: &Validator, kind: &str, document: &Value) {
    let mut misspelt = document.clone();
    misspelt["spec"]["tragetRefs"] = json!([]);
    assert!(
        !mistakes(validator, &misspelt).is_empty(),
        "{kind} takes a misspelt field"
    );

    let fields = document["spec"].as_object().unwrap();
    for name in fields.keys() {
        let mut mistyped = document.clone();
        mistyped["spec"][name] = json!(7.5);
        assert!(
            !mistakes(validator, &mistyped).is_empty(),
            "{kind} takes a fraction as {name}"
        );
    }
}

/// Returns the first rule that the document breaks, of those that a cluster checks beside the
/// schemas. They are the validation rules of `EnvoyExtensionPolicySpec`, `EnvoyPatchPolicySpec`,
/// `ExtensionBackend`, `WasmCodeSource` and `DynamicModuleSource` in `api/v1alpha1` of
/// envoyproxy/gateway. Also, a policy's target may name no namespace.
fn gateway_refuses(document: &Value) -> Option<&'static str> {
    let spec = &document["spec"];
    let targets: Vec<&Value> = spec["targetRefs"]
        .as_array()
        .into_iter()
        .flatten()
        .chain(spec.get("targetRef"))
        .collect();
    let has = |value: &Value, name: &str| value.get(name).is_some();

    if document["kind"] == "EnvoyProxy" {
        let mut sources = spec["dynamicModules"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|module| &module["source"]);
        let is_right = |source: &Value| {
            let is_remote = source["type"] == "Remote";
            has(source, "remote") == is_remote && has(source, "local") != is_remote
        };
        return (!sources.all(is_right)).then_some("the dynamic module's type and its source");
    }

    if has(spec, "targetRef") == has(spec, "targetRefs") {
        return Some("either targetRef or targetRefs must be used");
    }
    if targets
        .iter()
        .any(|target| target["group"] != "gateway.networking.k8s.io" || has(target, "namespace"))
    {
        return Some("the target's group");
    }

    let kinds = [
        "Gateway",
        "HTTPRoute",
        "GRPCRoute",
        "UDPRoute",
        "TCPRoute",
        "TLSRoute",
    ];
    if targets
        .iter()
        .any(|target| !kinds.contains(&target["kind"].as_str().unwrap_or_default()))
    {
        return Some("the target's kind");
    }

    let mut aliases = BTreeSet::new();
    for backend in spec["backends"].as_array().into_iter().flatten() {
        if !aliases.insert(backend["name"].as_str()) {
            return Some("the backends' names must be unique");
        }
        let target = &backend["backendRef"];
        if target.get("kind").is_none_or(|kind| kind == "Service") && !has(target, "port") {
            return Some("a reference to a Service must have a port");
        }
    }

    let code = spec["wasm"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|wasm| &wasm["code"]);
    let is_right = |code: &Value| match code["type"].as_str() {
        Some("Image") => has(code, "image") && !has(code, "http"),
        Some("HTTP") => has(code, "http") && !has(code, "image"),
        _ => false,
    };
    (!code.into_iter().all(is_right)).then_some("the code's type and its source")
}

#[test]
fn gateway_resources_pass_the_rules_beside_the_schemas() {
    let mut policies = 0;
    for path in yaml_files(&["envoy/envoy-gateway"]) {
        for document in documents_of(path.to_str().unwrap()) {
            assert_eq!(gateway_refuses(&document), None, "{}", path.display());
            if document["kind"] == "EnvoyExtensionPolicy" {
                policies += 1;

                assert_broken_policies_are_refused(&document);
            }
        }
    }

    // The folder has four such policies, and none was skipped.
    assert_eq!(policies, 4);
}

/// Each of these changes breaks a rule, which shows that `gateway_refuses` can refuse.
fn assert_broken_policies_are_refused(document: &Value) {
    let changed = |pointer: &str, value: Value| {
        let mut changed = document.clone();
        *changed.pointer_mut(pointer).unwrap() = value;
        gateway_refuses(&changed)
    };
    assert!(changed("/spec/targetRefs/0/kind", json!("Service")).is_some());
    assert!(changed("/spec/targetRefs/0/group", json!("apps")).is_some());
    if let Some(backend) = document.pointer("/spec/backends/0") {
        assert!(changed("/spec/backends", json!([backend, backend])).is_some());
        assert!(changed("/spec/backends/0/backendRef", json!({"name": "webdis"})).is_some());
    }
    if document["spec"].get("wasm").is_some() {
        assert!(changed("/spec/wasm/0/code/type", json!("HTTP")).is_some());
    }
}

/// A sidecar may itself answer 503 or 408 to a request that the service has run, so these statuses
/// must neither release the key nor be replayed. A rollout may end a pod while its request runs, so
/// a record whose lease has expired must be retained.
#[test]
fn meshes_take_no_503_no_408_and_no_expired_lease_for_not_processed() {
    let mut with_filter = MESHES.map(resource_files).concat();
    // This file has no filter.
    with_filter.retain(|path| !path.ends_with("sidecar-retries.yaml"));

    for path in with_filter {
        let mut found = vec![];
        documents_of(path.to_str().unwrap())
            .iter()
            .for_each(|document| plugin_configurations(document, &mut found));
        let with_rules = found.iter().filter(|text| text.contains("rules"));
        assert_eq!(with_rules.clone().count(), 1, "{}", path.display());

        for text in with_rules {
            let defaults = &serde_json::from_str::<Value>(text).unwrap()["defaults"];
            assert_eq!(defaults["on_abandoned"], "retain", "{}", path.display());
            let released = defaults["release_statuses"].as_array().unwrap();
            let replayed = defaults["replay_statuses"].as_array().unwrap();
            for status in [408, 503] {
                assert!(
                    !released.contains(&json!(status)) && !replayed.contains(&json!(status)),
                    "{}",
                    path.display()
                );
            }
            assert!(
                !replayed.contains(&json!("4xx")) && !replayed.contains(&json!("5xx")),
                "{}",
                path.display()
            );
        }
    }
}

//! A manifest is what `validate` has read from a file. It has only what is in effect: settings
//! after their patches, and the active listeners of a configuration dump.

use envoy_yaml::{File, Manifest, Node};
use serde_json::{Value, json};
use testkit::manifests::{FILTER, policy, resource};

fn manifest(text: String) -> Manifest {
    let file = File {
        name: "input.yaml".to_owned(),
        bytes: text.into_bytes(),
    };
    file.manifest().unwrap()
}

/// The filter's setting `name` after an `EnvoyPatchPolicy` with these JSON Patch operations on it.
/// Each is given without its path.
fn patched(name: &str, operations: &[&str]) -> Option<Value> {
    let filter = "envoy.filters.http.wasm/envoyextensionpolicy/shop/pay/wasm/0";
    let mut spec = "jsonPatches:\n".to_owned();
    for fields in operations {
        spec += &format!("- operation: {{ jsonPath: '{filter}', path: /{name}, {fields} }}\n");
    }

    let manifest = manifest(policy("pay", &[FILTER]) + &resource("EnvoyPatchPolicy", "p", &spec));
    manifest.filters[0].settings.get(name).map(Node::to_json)
}

#[test]
fn only_add_and_replace_give_a_setting_their_value() {
    const NAME: &str = "allow_on_headers_stop_iteration";
    const ADD: &str = "op: add, value: true";

    for (operations, expected) in [
        (&[ADD][..], Some(true)),
        (&[ADD, "op: replace, value: false"], Some(false)),
        (&["op: test, value: true"], None),
        (&[ADD, "op: test, value: true"], Some(true)),
        (&[ADD, "op: remove"], None),
        (&["op: remove, value: true"], None),
        (&[ADD, "op: copy, from: /other"], None),
    ] {
        assert_eq!(
            patched(NAME, operations),
            expected.map(Value::Bool),
            "{operations:?}"
        );
    }
}

/// The policy has `failOpen: false`, and the patch spells the same setting `fail_open`.
#[test]
fn a_patch_replaces_the_policys_setting_in_camel_case() {
    assert_eq!(
        patched("fail_open", &["op: add, value: true"]),
        Some(json!(true))
    );
}

#[test]
fn a_dump_has_only_its_active_listeners_in_either_spelling() {
    let state = json!({"listener": {"name": "ingress", "filter_chains": []}});

    // The dump has one listener twice, as active and as draining. Only the active one counts.
    for [listeners, active, draining] in [
        ["dynamic_listeners", "active_state", "draining_state"],
        ["dynamicListeners", "activeState", "drainingState"],
    ] {
        let dump = json!({"configs": [{
            "@type": "type.googleapis.com/envoy.admin.v3.ListenersConfigDump",
            listeners: [{"name": "ingress", active: state, draining: state}],
        }]});

        assert_eq!(manifest(dump.to_string()).listeners.len(), 1, "{draining}");
    }
}

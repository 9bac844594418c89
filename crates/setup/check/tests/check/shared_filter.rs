//! Two listeners load one filter by ECDS. A mistake is found in whichever of them has it.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::Scratch;
use crate::harness::Check;

const HTTP: &str = "type.googleapis.com/envoy.extensions.filters.http";
const MANAGER: &str = "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager";

type Edit = fn(&mut Value);

fn http_filter(package: &str, kind: &str) -> Value {
    json!({ "name": package, "typed_config": { "@type": format!("{HTTP}.{package}.v3.{kind}") } })
}

fn listener(port: u16, edit: Edit) -> Value {
    let route = json!({ "match": { "prefix": "/" }, "route": { "cluster": "payments" } });
    let mut manager = json!({
        "@type": MANAGER,
        "stat_prefix": "ingress",
        "normalize_path": true,
        "merge_slashes": true,
        "path_with_escaped_slashes_action": "UNESCAPE_AND_REDIRECT",
        "http_filters": [
            { "name": "idempotency", "config_discovery": { "config_source": { "ads": {} } } },
            http_filter("router", "Router"),
        ],
        "route_config": { "virtual_hosts": [{ "name": "all", "domains": ["*"], "routes": [route] }] },
    });
    edit(&mut manager);

    json!({ "listener": {
        "name": format!("port-{port}"),
        "address": { "socket_address": { "address": "127.0.0.1", "port_value": port } },
        "per_connection_buffer_limit_bytes": 2_097_152,
        "filter_chains": [{ "filters": [{ "name": "manager", "typed_config": manager }] }],
    } })
}

/// Envoy's `/config_dump`, with an edit of each listener's connection manager.
fn dump(edits: &[Edit]) -> String {
    let listeners = Vec::from_iter(
        (10000..)
            .zip(edits)
            .map(|(port, edit)| listener(port, *edit)),
    );
    let rule = json!({ "name": "payments", "scope": "shared", "match": { "methods": ["POST"], "path": { "prefix": "/pay" } } });
    let plugin = json!({ "store": { "shared_data": {} }, "rules": [rule] });
    let wasm = json!({ "@type": format!("{HTTP}.wasm.v3.Wasm"), "config": {
        "name": "idempotency",
        "allow_on_headers_stop_iteration": true,
        "failure_policy": "FAIL_RELOAD",
        "vm_config": { "code": { "local": { "filename": "idempotency.wasm" } } },
        "configuration": { "@type": "type.googleapis.com/google.protobuf.StringValue", "value": plugin.to_string() },
    } });

    json!({ "configs": [{
        "@type": "type.googleapis.com/envoy.admin.v3.ListenersConfigDump",
        "static_listeners": listeners,
    }, {
        "@type": "type.googleapis.com/envoy.admin.v3.EcdsConfigDump",
        "ecds_filters": [{ "ecds_filter": {
            "@type": "type.googleapis.com/envoy.config.core.v3.TypedExtensionConfig",
            "name": "idempotency",
            "typed_config": wasm,
        } }],
    }] })
    .to_string()
}

fn codes(check: Check) -> BTreeSet<String> {
    let report = check.run_json().json();
    let findings = report["files"][0]["findings"].as_array().unwrap();
    findings
        .iter()
        .map(|finding| finding["code"].as_str().unwrap().to_owned())
        .collect()
}

fn unchanged(_: &mut Value) {}

fn insert_filter(manager: &mut Value, index: usize, filter: Value) {
    let filters = manager["http_filters"].as_array_mut().unwrap();
    filters.insert(index, filter);
}

#[test]
fn a_mistake_is_found_in_each_chain() {
    let mistakes: [(&str, Edit); 3] = [
        ("filter-order", |manager| {
            insert_filter(manager, 1, http_filter("rbac", "RBAC"));
        }),
        ("upgrade-filters", |manager| {
            manager["upgrade_configs"] = json!([{ "upgrade_type": "websocket", "filters": [http_filter("router", "Router")] }]);
        }),
        ("route-retries", |manager| {
            manager["route_config"]["virtual_hosts"][0]["retry_policy"] =
                json!({ "retry_on": "5xx", "per_try_timeout": "1s" });
        }),
    ];
    let folder = Scratch::new();
    let found = |edits: [Edit; 2]| codes(Check::new([folder.put("dump.json", &dump(&edits))]));

    for (code, mistake) in mistakes {
        assert!(!found([unchanged, unchanged]).contains(code), "{code}");

        let in_first = found([mistake, unchanged]);
        assert!(in_first.contains(code), "{code}: {in_first:?}");
        assert_eq!(found([unchanged, mistake]), in_first, "{code}");
    }
}

#[test]
fn an_unsafe_change_is_found_in_each_chain() {
    let removal: Edit = |manager| {
        manager["http_filters"].as_array_mut().unwrap().remove(0);
    };
    let folder = Scratch::new();
    let old = folder.put("old.json", &dump(&[unchanged, unchanged]));
    let added_by_comparison = |edits: [Edit; 2]| {
        let new = folder.put("new.json", &dump(&edits));
        &codes(Check::new([&new]).against(&old)) - &codes(Check::new([&new]))
    };

    assert_eq!(added_by_comparison([unchanged, unchanged]), BTreeSet::new());

    let in_first = added_by_comparison([removal, unchanged]);
    assert!(!in_first.is_empty());
    assert_eq!(added_by_comparison([unchanged, removal]), in_first);
}

#[test]
fn the_filter_counts_as_one() {
    let folder = Scratch::new();
    let one = folder.put("one.json", &dump(&[unchanged]));
    let two = folder.put("two.json", &dump(&[unchanged, unchanged]));

    let summary = Check::new([&two]).run().out;
    assert!(summary.contains("found 1 filter"), "{summary}");
    assert!(summary.contains("Checked 1 file, 1 filter"), "{summary}");

    let other_scope =
        dump(&[unchanged, unchanged]).replace(r#"\"shared\""#, r#"[{\"header\":\"x-a\"}]"#);
    let other_scope = folder.put("other-scope.json", &other_scope);
    let after_change = codes(Check::new([other_scope]).against(&one));
    assert!(after_change.contains("changed-scope"), "{after_change:?}");

    for found in [after_change, codes(Check::new([&one]).against(&two))] {
        assert!(!found.contains("not-compared"), "{found:?}");
    }
}

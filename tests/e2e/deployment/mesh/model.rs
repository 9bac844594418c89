//! In some set-ups, a control plane silently ignores a resource or a part of it. These tests show
//! that the model does the same, as `docs/dev/control-planes.md` describes. No Envoy runs here.
//!
//! The modelled cluster has a gateway in `istio-system`. The sidecar of the service `payments`, the
//! waypoint `waypoint` and Envoy Gateway's `eg` are in `default`. Istio applies the resources of
//! `istio-system` to all namespaces.

use serde_json::{Value, json};

use testkit::mesh::{Configuration, Role, translate};
use testkit::mesh_site::{resource, workload};
use testkit::*;

use super::{IMAGE, file, site_with};

const ISTIO: [Role; 3] = [Role::Gateway, Role::Sidecar, Role::Waypoint];

/// What the control plane gives a proxy of this role, once the cluster has these resources.
async fn configuration(role: Role, resources: Value) -> Configuration {
    translate(&site_with(resources).await.cluster, &workload(role))
}

fn plugin(namespace: &str, name: &str, mut spec: Value) -> Value {
    spec["wasm"] = json!({"url": IMAGE});
    resource("TrafficExtension", namespace, name, spec)
}

fn target(kind: &str, name: &str) -> Value {
    json!([{"group": if kind == "Service" { "" } else { "gateway.networking.k8s.io" }, "kind": kind, "name": name}])
}

/// The filters, each by the last word of its name.
fn order(configuration: &Configuration) -> String {
    let words: Vec<&str> = configuration
        .filters()
        .into_iter()
        .filter_map(|name| name.rsplit('.').next())
        .collect();
    words.join(" ")
}

#[tokio::test]
async fn istio_inserts_a_plugin_by_namespace_selector_target_and_mode() {
    // Each row has a plugin's namespace, its spec, and whether a gateway, a sidecar and a waypoint
    // get it.
    #[rustfmt::skip]
    let cases = [
        ("istio-system", json!({}), [true, true, false]),
        ("default", json!({}), [false, true, false]),
        ("other", json!({"selector": {"matchLabels": {"app": "payments"}}}), [false; 3]),
        ("istio-system", json!({"selector": {"matchLabels": {"app": "payments"}}}), [false, true, false]),
        ("istio-system", json!({"match": [{"mode": "SERVER"}]}), [false, true, false]),
        ("default", json!({"targetRefs": target("Service", "payments")}), [false, false, true]),
        ("default", json!({"targetRefs": target("Gateway", "waypoint")}), [false, false, true]),
        ("istio-system", json!({"targetRefs": target("Gateway", "waypoint")}), [false; 3]),
    ];
    for (namespace, spec, expected) in cases {
        for (role, expected) in ISTIO.into_iter().zip(expected) {
            let made = configuration(role, json!([plugin(namespace, "own", spec.clone())])).await;
            assert_eq!(
                order(&made).contains("own"),
                expected,
                "{role:?}: {spec} in {namespace}"
            );
        }
    }
}

#[tokio::test]
async fn istio_orders_plugins_by_phase_and_priority_and_only_a_waypoint_has_them_behind_cors() {
    // The four plugins below are authz, high, low and plain. The other filters are Istio's own.
    #[rustfmt::skip]
    let cases = [
        (Role::Sidecar, json!({}), "authz rbac high low plain fault cors router"),
        (Role::Waypoint, json!({"targetRefs": target("Service", "payments")}), "authz rbac fault cors high low plain router"),
    ];
    for (role, place, expected) in cases {
        let specs = [
            ("plain", json!({})),
            ("low", json!({"priority": -1})),
            ("high", json!({"priority": 1})),
            ("authz", json!({"phase": "AUTHZ"})),
        ];
        let plugins = specs.map(|(name, mut spec)| {
            deep_merge(&mut spec, &place);
            plugin("default", name, spec)
        });
        assert_eq!(order(&configuration(role, json!(plugins)).await), expected);
    }
}

#[tokio::test]
async fn a_waypoint_takes_inbound_patches_and_references_only_through_its_gateway() {
    const STORE: &str = "store.default.svc.cluster.local";
    /// An `EnvoyFilter`'s target and context, and what the waypoint gets from it.
    struct Case {
        targets: Value,
        context: &'static str,
        is_patched: bool,
        /// Whether `STORE`, which the `EnvoyFilter` references, gets a cluster.
        has_cluster: bool,
    }

    let cases = [
        Case {
            targets: target("Gateway", "waypoint"),
            context: "SIDECAR_INBOUND",
            is_patched: true,
            has_cluster: true,
        },
        Case {
            targets: target("Gateway", "waypoint"),
            context: "WAYPOINT",
            is_patched: false,
            has_cluster: true,
        },
        Case {
            targets: target("Service", "payments"),
            context: "SIDECAR_INBOUND",
            is_patched: false,
            has_cluster: false,
        },
    ];
    for Case {
        targets,
        context,
        is_patched,
        has_cluster,
    } in cases
    {
        let mut patches = file("istio/envoyfilter-embedded")[0]["spec"]["configPatches"].take();
        replace_text(&mut patches, "GATEWAY", context);
        let mut filter = resource(
            "EnvoyFilter",
            "default",
            "own",
            json!({"targetRefs": targets, "configPatches": patches}),
        );
        filter["metadata"]["annotations"] =
            json!({"envoyfilter.istio.io/referenced-services": STORE});
        let store = resource(
            "Service",
            "default",
            "store",
            json!({"ports": [{"port": 9000}]}),
        );

        let made = configuration(Role::Waypoint, json!([filter, store])).await;
        let found = (
            order(&made).contains("idempotency"),
            made.has_cluster(&format!("outbound|9000||{STORE}")),
        );
        assert_eq!(found, (is_patched, has_cluster), "{context} for {targets}");
    }
}

#[tokio::test]
async fn envoy_gateway_takes_one_wasm_list_and_the_oldest_client_policy() {
    let wasm = json!([{"code": {"type": "Image", "image": {"url": IMAGE}}}]);
    let of_gateway = |kind: &str, mut spec: Value| {
        spec["targetRefs"] = target("Gateway", "eg");
        resource(kind, "default", "older", spec)
    };

    let mut resources = file("envoy-gateway/embedded");
    // The Gateway gets a Wasm list of its own, in place of the file's patch policy.
    resources[2] = of_gateway("EnvoyExtensionPolicy", json!({"wasm": wasm}));
    // It also gets an empty client policy, which is older than that of the native file.
    resources.as_array_mut().unwrap().extend([
        of_gateway("ClientTrafficPolicy", json!({})),
        file("envoy-gateway/native")[2].take(),
    ]);

    let made = configuration(Role::EnvoyGateway, resources).await;
    // Only the route's Wasm list is in the chain.
    assert_eq!(
        order(&made),
        "rbac compressor wasm/envoyextensionpolicy/default/idempotency/wasm/0 router"
    );

    // The empty policy wins, so the buffer has Envoy Gateway's default.
    assert_eq!(
        made.listener()["per_connection_buffer_limit_bytes"],
        32 << 10
    );
}

#[tokio::test]
#[should_panic(expected = "the model doesn't know `ports`")]
async fn a_field_that_the_model_does_not_know_fails_the_test() {
    let spec = json!({"match": [{"ports": [{"number": 80}]}]});
    configuration(Role::Sidecar, json!([plugin("default", "own", spec)])).await;
}

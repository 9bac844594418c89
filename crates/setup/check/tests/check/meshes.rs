//! What `validate` says of Istio and Envoy Gateway, and of the way to the store service.
//!
//! `FILTER` is a valid configuration with the embedded store and `on_abandoned: retain`. Its one
//! rule, `p`, covers all paths. Resources are in the namespace `shop`.

use testkit::manifests::{FILTER, READER, buffer, edit, plugin, policy, resource, with_redis};

use crate::harness::Cases;
use crate::read;

/// Istio's name for the cluster of the Service `store`.
const OUTBOUND: &str = "outbound|9000||store.shop.svc.cluster.local";
/// The finding for a plugin whose mode fits none of its proxies.
const NEVER: &[&str] = &["error/not-inserted mode:"];
const GATEWAY: &str = "targetRefs: [{ kind: Gateway, name: g }]";

/// A `WasmPlugin` that needs no reader.
fn istio(spec: &str) -> String {
    let head_only = edit(
        FILTER,
        "name: p,",
        "name: p, fingerprint: { body: false, headers: [content-digest] },",
    );
    plugin(
        "WasmPlugin",
        "f",
        spec,
        &edit(&head_only, "body_from: reader, ", ""),
    )
}

/// A policy with the reader and the filter, and a buffer that is large enough.
fn envoy_gateway() -> String {
    policy("p", &[READER, FILTER]) + &buffer()
}

fn service(port: &str) -> String {
    resource("Service", "store", &format!("ports: [{{ {port} }}]"))
}

#[test]
fn a_plugin_that_istio_never_inserts_is_an_error() {
    let mut cases = Cases::default();

    // Each row has what the plugin selects, its mode, and the findings. Istio treats a gateway as a
    // client, and a waypoint as a server.
    #[rustfmt::skip]
    let rows = [
        ("selector: { matchLabels: { istio: ingressgateway } }", "SERVER", NEVER),
        ("selector: { matchLabels: { app: istio-ingressgateway } }", "SERVER", NEVER),
        ("selector: { matchLabels: { gateway.networking.k8s.io/gateway-name: g } }", "SERVER", NEVER),
        ("selector: { matchLabels: { istio: ingressgateway } }", "CLIENT", &[]),
        ("selector: { matchLabels: { istio: ingressgateway } }", "CLIENT_AND_SERVER", &[]),
        ("selector: { matchLabels: { app: payment-gateway } }", "SERVER", &[]),
        ("targetRefs: [{ kind: Service, name: pay }]", "SERVER", &[]),
        ("targetRefs: [{ kind: Service, name: pay }]", "CLIENT", NEVER),
        (GATEWAY, "SERVER", &["warning/not-inserted only if the Gateway is a waypoint"]),
    ];
    for (selects, mode, findings) in rows {
        cases.add(
            istio(&format!("{selects}\nmatch:\n- mode: {mode}")),
            findings,
        );
    }
    cases.check();
}

#[test]
fn other_resources_and_settings_show_that_istio_never_inserts_a_plugin() {
    let mut cases = Cases::default();

    // A Gateway resource shows whether the plugin's target is a gateway.
    let on_gateway = istio(&format!("{GATEWAY}\nmatch: [{{ mode: SERVER }}]"));
    cases.add(
        on_gateway.clone() + &resource("Gateway", "g", "gatewayClassName: istio"),
        NEVER,
    );
    cases.add(
        on_gateway + &resource("Gateway", "g", "gatewayClassName: istio-waypoint"),
        &[],
    );

    // Istio's own Gateway resource shows whether the plugin's pods are a gateway.
    let on_edge =
        istio("selector: { matchLabels: { app: edge, version: v1 } }\nmatch: [{ mode: SERVER }]");
    cases.add(
        on_edge.clone() + &resource("Gateway", "g", "selector: { app: edge }"),
        NEVER,
    );
    cases.add(
        on_edge + &resource("Gateway", "g", "selector: { app: other }"),
        &[],
    );

    // A network plugin is never an HTTP filter.
    cases.add(
        istio("type: NETWORK"),
        &["error/not-inserted type: NETWORK"],
    );
    cases.check();
}

#[test]
fn the_context_waypoint_is_a_mistake_only_in_a_patch_for_the_filter() {
    let mut cases = Cases::default();

    let foreign = resource(
        "EnvoyFilter",
        "e",
        "configPatches: [{ match: { context: WAYPOINT } }]",
    );
    cases.add(istio("") + &foreign, &[]);

    let waypoint = edit(
        &read("envoy/istio/envoyfilter-embedded.yaml"),
        "context: GATEWAY",
        "context: WAYPOINT",
    );
    cases.add(waypoint, &["error/patch-target context: WAYPOINT"]);
    cases.check();
}

/// A window of HTTP/2 must hold a request's body. Istio applies the highest priority last.
#[test]
fn only_the_last_window_of_the_filters_workloads_counts() {
    const LARGE_WINDOW: u32 = 2 * 1024 * 1024;
    const SMALL: &[&str] = &["error/buffer-limit 65536"];
    let window = |app: &str, priority: i32, size: u32| {
        let value = format!(
            "{{ typed_config: {{ http2_protocol_options: {{ initial_stream_window_size: {size} }} }} }}"
        );
        let spec = format!(
            "workloadSelector: {{ labels: {{ app: {app} }} }}\npriority: {priority}\nconfigPatches: [{{ patch: {{ value: {value} }} }}]"
        );
        resource("EnvoyFilter", &format!("{app}{priority}"), &spec)
    };
    let (filter, mut cases) = (
        istio("selector: { matchLabels: { app: pay } }"),
        Cases::default(),
    );

    let small = filter.clone() + &window("pay", 1, 65_536);
    cases.add(&small, SMALL);
    cases.add(filter + &window("shop", 1, 65_536), &[]);
    cases.add(small.clone() + &window("pay", 2, LARGE_WINDOW), &[]);
    cases.add(small.clone() + &window("pay", 0, LARGE_WINDOW), SMALL);
    cases.add(small + &window("shop", 2, LARGE_WINDOW), SMALL);
    cases.check();
}

#[test]
fn retries_are_judged_by_the_defaults_of_each_mesh() {
    let mut cases = Cases::default();
    let routes = |retries: &str| {
        resource(
            "VirtualService",
            "v",
            &format!("http: [{{ route: [], {retries} }}]"),
        )
    };

    // Each row has the retries of an Istio route, and the findings.
    #[rustfmt::skip]
    let rows = [
        ("", &["warning/route-retries grpc-status"][..]),
        ("retries: { attempts: 2 }", &["warning/route-retries connect-failure,refused-stream"]),
        ("retries: { attempts: 2, retryOn: \"connect-failure,refused-stream\" }", &[]),
        ("retries: { attempts: 0 }", &[]),
        ("retries: { attempts: 2, retryOn: 5xx }", &["error/route-retries 5xx"]),
        ("retries: { attempts: 2, retryOn: 503 }", &["error/route-retries 503"]),
        ("retries: { attempts: 0 }, mirror: { host: m }", &["warning/mirroring"]),
    ];
    for (retries, findings) in rows {
        cases.add(istio("") + &routes(retries), findings);
        // The clients' proxies retry in front of the service's sidecar.
        cases.add(istio("match: [{ mode: SERVER }]") + &routes(retries), &[]);
    }

    // Each row has the retries of an Envoy Gateway policy, and the findings.
    #[rustfmt::skip]
    let rows = [
        ("numRetries: 2", &["error/route-retries 503"][..]),
        ("numRetries: 0", &[]),
        ("retryOn: {}", &["error/route-retries 503"]),
        ("retryOn: { triggers: null }", &["error/route-retries 503"]),
        ("retryOn: { triggers: [] }", &["warning/route-retries grpc-status"]),
        ("retryOn: { httpStatusCodes: [500] }", &["error/route-retries"]),
        ("retryOn: { triggers: [reset] }", &["error/route-retries"]),
        ("retryOn: { triggers: [connect-failure, refused-stream] }", &[]),
    ];
    for (retry, findings) in rows {
        cases.add(
            envoy_gateway()
                + &resource(
                    "BackendTrafficPolicy",
                    "b",
                    &format!("retry: {{ {retry} }}"),
                ),
            findings,
        );
    }

    // No finding may advise the user to set `attempts: 0`.
    assert!(!cases.check().contains("attempts: 0"));
}

/// The resources with `on_abandoned: takeover` in place of `retain`.
fn takeover(text: &str) -> String {
    edit(text, "retain", "takeover")
}

/// A Deployment whose Istio proxies drain for this time.
fn pods(time: &str) -> String {
    let annotations = format!("{{ proxy.istio.io/config: \"terminationDrainDuration: {time}\" }}");
    resource(
        "Deployment",
        "d",
        &format!("template: {{ metadata: {{ annotations: {annotations} }} }}"),
    )
}

/// A rollout cuts running requests off, and under `takeover` their retries run again.
#[test]
fn a_mesh_needs_retain_or_a_drain_time() {
    let mut cases = Cases::default();

    cases.add(
        takeover(&istio("")),
        &["warning/rollout terminationDrainDuration"],
    );
    cases.add(takeover(&istio("")) + &pods("1m30s"), &[]);

    let webhook = edit(
        &takeover(&istio("")),
        "name: p,",
        "name: p, on_unknown: release,",
    );
    cases.add(webhook, &["warning/config lets a retry run again"]);
    cases.add(
        takeover(&istio("")) + &pods("5s"),
        &["warning/rollout too short"],
    );

    cases.add(
        takeover(&envoy_gateway()),
        &["warning/rollout drainTimeout"],
    );
    cases.add(
        takeover(&envoy_gateway())
            + &resource("EnvoyProxy", "e", "shutdown: { drainTimeout: 90s }"),
        &[],
    );
    cases.check();
}

#[test]
fn the_drain_must_outlast_the_routes_timeout_and_the_execute_timeout() {
    let mut cases = Cases::default();

    let slow = resource("HTTPRoute", "pay", "rules: [{ timeouts: { request: 2m } }]");
    cases.add(
        takeover(&istio("")) + &pods("1m30s") + &slow,
        &["warning/rollout too short"],
    );

    let late = "name: p, execution: detached_direct, execute_timeout: 2m, respond_timeout: 5s,";
    cases.add(
        edit(&takeover(&crate::unprotected::istio("")), "name: p,", late) + &pods("1m30s"),
        &[
            "warning/direct-unchecked not fully checked",
            "warning/rollout too short",
        ],
    );

    cases.check();
}

#[test]
fn in_istio_the_store_service_is_an_outbound_cluster_and_its_token_comes_from_the_host() {
    assert_the_cluster_has_istios_outbound_name();
    assert_the_token_comes_from_the_pod_and_is_never_shown();
}

fn assert_the_cluster_has_istios_outbound_name() {
    let mut cases = Cases::default();
    let right = with_redis(&istio(""), OUTBOUND, "service: {}");
    cases.add(&right, &[]);

    for wrong in [
        "store",
        "outbound|9000|store.shop.svc.cluster.local",
        "outbound|9000||store",
        "outbound|9000||store.shop.svc",
        "outbound|http||a.b",
        "inbound|9000||",
    ] {
        cases.add(
            edit(&right, OUTBOUND, wrong),
            &["error/redis-cluster outbound|PORT||"],
        );
    }

    cases.check();
}

fn assert_the_token_comes_from_the_pod_and_is_never_shown() {
    let mut cases = Cases::default();

    for (variable, findings) in [
        ("name: TOKEN, valueFrom: HOST", &[][..]),
        ("name: OTHER, valueFrom: HOST", &["error/environment TOKEN"]),
        (
            "name: TOKEN, value: s3cret",
            &["error/store-service-token value: s3cret"],
        ),
    ] {
        let text = istio(&format!("vmConfig: {{ env: [{{ {variable} }}] }}"));
        cases.add(
            with_redis(&text, OUTBOUND, "service: { token_env: TOKEN }"),
            findings,
        );
    }
    assert!(!cases.check().contains("s3cret"));
}

#[test]
fn in_istio_a_way_to_redis_without_the_store_service_gets_only_a_warning() {
    let mut cases = Cases::default();

    cases.add(
        with_redis(
            &istio(""),
            OUTBOUND,
            "gateway: { dialect: webdis, authority: w }",
        ),
        &["warning/config"],
    );
    cases.add(
        with_redis(&istio(""), "redis-link", ""),
        &["warning/redis-cluster store.redis.service"],
    );

    cases.check();
}

#[test]
fn in_istio_the_store_service_must_have_the_port_and_declare_http2_on_it() {
    let right = with_redis(&istio(""), OUTBOUND, "service: {}");
    let mut cases = Cases::default();

    cases.add(
        right.clone() + &service("port: 9000, name: grpc-store"),
        &[],
    );
    cases.add(
        right.clone() + &service("port: 9000, appProtocol: http2"),
        &[],
    );
    cases.add(
        right.clone() + &service("port: 9000, name: http"),
        &["error/store-service-http2 name: http"],
    );
    cases.add(
        right + &service("port: 9001, name: grpc"),
        &["error/redis-cluster 9001"],
    );

    cases.check();
}

#[test]
fn in_envoy_gateway_the_store_service_is_a_backend() {
    const CLUSTER: &str = "envoyextensionpolicy/shop/p/backend/records/gateway/shop/eg/0";
    let mut cases = Cases::default();
    let backends =
        "backends: [{ name: records, backendRef: { name: store, port: 9000 } }]\n  wasm:";
    let right = with_redis(
        &edit(&envoy_gateway(), "wasm:", backends),
        CLUSTER,
        "service: {}",
    );

    // Unlike Istio, Envoy Gateway doesn't take the protocol from the port's name.
    cases.add(
        right.clone() + &service("port: 9000, appProtocol: kubernetes.io/h2c"),
        &[],
    );
    cases.add(
        right.clone() + &service("port: 9000, name: grpc"),
        &["error/store-service-http2 name: grpc"],
    );

    // The cluster must have the name that Envoy Gateway generates.
    cases.add(
        edit(&right, CLUSTER, "records"),
        &["error/redis-cluster gateway/shop/eg/0"],
    );
    cases.add(
        edit(&right, "shop/eg/0", "shop/other/0"),
        &["error/redis-cluster gateway/shop/eg/0"],
    );
    cases.check();
}

//! The chart refuses an install that would protect nothing in the cluster at hand, and says what to
//! change.
//!
//! `mod.rs` calls both functions on one API server, and each step sees what the earlier ones have
//! left. The chart's examples select the pods `istio: ingressgateway` or `app: payments`, the
//! waypoint of the Service `payments`, or the Gateway `eg`. They need the Secret `redis`, and for
//! Envoy Gateway also `idempotency-store`.

use serde_json::{Value, json};
use testkit::deep_merge;

use super::api_server::ApiServer;
use super::detached::the_install_refuses;
use super::helm::assert_refused;
use crate::settle::with_settle;

const GATEWAY_API: &str = "gateway.networking.k8s.io";

pub fn istio(server: &ApiServer) {
    create_istios_pods_and_services(server);
    values_that_do_not_fit_the_cluster_are_refused(server);
    a_waypoint_for_workloads_is_refused(server);
    each_example_installs_with_a_waypoint_for_all_traffic(server);
    the_notes_warn_of_no_token_and_a_short_drain(server);
    a_selector_of_the_root_namespace_reaches_all_others(server);
}

fn create_istios_pods_and_services(server: &ApiServer) {
    let waypoint = json!({"gateway.networking.k8s.io/gateway-name": "waypoint"});
    // The cluster has what the examples need, except that the Service doesn't use the waypoint.
    server.apply(&[
        pod(
            "ingress",
            json!({"istio": "ingressgateway"}),
            "istio-ingressgateway-service-account",
            Some("router"),
        ),
        pod(
            "payments",
            json!({"app": "payments"}),
            "payments",
            Some("sidecar"),
        ),
        pod("outside", json!({"app": "outside"}), "payments", None),
        pod("waypoint", waypoint, "waypoint", Some("waypoint")),
        service(json!({})),
        resource(
            "v1",
            "Service",
            "headless",
            json!({}),
            json!({"clusterIP": "None"}),
        ),
        secret("default", "redis", "password"),
    ]);
}

fn values_that_do_not_fit_the_cluster_are_refused(server: &ApiServer) {
    #[rustfmt::skip]
    let rows = [
        // Each target, values that don't fit this cluster, and the advice.
        ("istio-gateway", r#"{"selector": {"istio": "ingress"}}"#, "nothing would be protected"),
        ("istio-gateway", r#"{"serviceAccounts": ["other"]}"#, "add istio-ingressgateway-service-account to"),
        ("istio-sidecar", r#"{"target": "istio-gateway", "hosts": ["*"]}"#, "set `target` to istio-sidecar"),
        ("istio-gateway", r#"{"detachedDirect": ["pay.default.svc.cluster.local"]}"#, "there is no Service"),
        ("istio-sidecar", r#"{"selector": {"app": "outside"}}"#, "the pod outside has no istio-proxy"),
        ("istio-sidecar", r#"{"store": {"tokenSecret": {"name": "t"}}}"#, "variable IDEMPOTENCY_STORE_TOKEN"),
        ("istio-sidecar", r#"{"redis": {"passwordSecret": {"key": "other"}}}"#, "Secret redis with the key other"),
        ("istio-sidecar", super::ON_POSTGRES, "Secret db with the key secret"),
        ("istio-sidecar", &with_settle("{}"), "Secret settle with the key IDEMPOTENCY_SETTLE_SECRET"),
        ("istio-gateway", r#"{"module": {"url": "file:///module/a.wasm"}}"#, "has no volume with /module/a.wasm"),
        ("istio-waypoint", r#"{"services": ["pay"]}"#, "has no Service pay"),
        ("istio-gateway", r#"{"imagePullSecret": "pull"}"#, "Secret pull with the key .dockerconfigjson"),
        ("istio-waypoint", r#"{"services": ["headless"]}"#, "is headless"),
        ("istio-waypoint", "{}", "label it istio.io/use-waypoint=waypoint"),
    ];
    for (target, values, advice) in rows {
        assert_refused(server.render(target, values), advice);
    }
}

/// The Service now uses the waypoint, but that takes only traffic to workloads.
fn a_waypoint_for_workloads_is_refused(server: &ApiServer) {
    server.apply(&[
        service(json!({"istio.io/use-waypoint": "waypoint"})),
        waypoint_for("workload"),
    ]);
    assert_refused(
        server.render("istio-waypoint", "{}"),
        "takes no requests to Services",
    );
}

/// `the_install_refuses` then runs the cases of detached.txt.
fn each_example_installs_with_a_waypoint_for_all_traffic(server: &ApiServer) {
    server.apply(&[waypoint_for("all")]);
    for target in ["istio-gateway", "istio-sidecar", "istio-waypoint"] {
        server.render(target, "{}").unwrap();
        the_install_refuses(server, target);
    }
}

/// The notes are what Helm prints after an install. Five seconds is Istio's default drain time.
fn the_notes_warn_of_no_token_and_a_short_drain(server: &ApiServer) {
    let notes = server.install("istio-waypoint", "{}").unwrap();
    assert!(
        notes.contains("The store asks for no token") && !notes.contains("not compared"),
        "{notes}"
    );
    assert!(
        notes.contains("the pod waypoint drains for only 5 seconds"),
        "{notes}"
    );
}

/// Istio applies a resource of `istio-system` to the matching pods of all namespaces.
fn a_selector_of_the_root_namespace_reaches_all_others(server: &ApiServer) {
    let labels = json!({"istio": "ingressgateway", "app": "public"});
    let mut own = pod(
        "public",
        labels,
        "istio-ingressgateway-service-account",
        Some("router"),
    );
    own["metadata"]["namespace"] = json!("istio-system");
    server.apply(&[own, secret("istio-system", "redis", "password")]);

    let render = |values| server.render_in("istio-system", "istio-gateway", values);
    assert_refused(
        render("{}"),
        "also reaches the pod ingress in the namespace default",
    );
    render(r#"{"selector": {"app": "public"}}"#).unwrap();
    server.render("istio-gateway", "{}").unwrap();
}

/// Follows a user who mends one refusal after the other.
pub fn envoy_gateway(server: &ApiServer) {
    create_the_gateway_and_its_routes(server);
    missing_or_unprotectable_routes_are_refused(server);
    the_users_own_proxy_is_refused(server);
    the_first_install_must_be_disabled(server);
    each_pod_needs_the_stores_token(server);
    the_install_refuses(server, "envoy-gateway");
    only_the_charts_own_proxy_gets_a_new_key_by_an_upgrade(server);

    the_releases_own_resources_pass_the_checks(server);
    the_users_policies_for_the_gateway_must_fit(server);
    a_filter_in_front_of_authentication_is_refused(server);
}

fn create_the_gateway_and_its_routes(server: &ApiServer) {
    let of_refunds = json!([{"kind": "HTTPRoute", "matchLabels": {"route": "refunds"}}]);
    let lua = json!([{"type": "Inline", "inline": "function envoy_on_request(h) end"}]);
    let mut retrying = route("retrying", "eg");
    retrying["spec"]["rules"] = json!([{"retry": {"attempts": 2}}]);

    // The Gateway has an EnvoyProxy of the user, and the route "refunds" has a policy with Lua.
    server.apply(&[
        gateway(Some("own")),
        retrying,
        route("payments", "eg"),
        route("refunds", "eg"),
        route("internal", "other"),
        policy(
            "EnvoyExtensionPolicy",
            "audit",
            json!({"targetSelectors": of_refunds, "lua": lua}),
        ),
        secret("default", "idempotency-store", "token"),
    ]);
}

fn missing_or_unprotectable_routes_are_refused(server: &ApiServer) {
    assert_advice(server, r#"{"gateway": "public"}"#, "has no Gateway public");
    assert_advice(server, r#"{"routes": ["pay"]}"#, "has no HTTPRoute pay");
    assert_advice(
        server,
        r#"{"routes": ["internal"]}"#,
        "belongs to the Gateway default/other",
    );
    assert_advice(
        server,
        r#"{"routes": ["refunds"]}"#,
        "the EnvoyExtensionPolicy audit would win",
    );
    assert_advice(
        server,
        r#"{"routes": ["retrying"], "filter": {"defaults": {"trust_route_retries": true}}}"#,
        "remove `retry` from the HTTPRoute retrying",
    );

    let grpc = r#""filter": {"defaults": {"grpc": "protect"}}"#;
    assert_advice(
        server,
        &format!(r#"{{{grpc}, "grpcRoutes": ["payments"]}}"#),
        "has no GRPCRoute payments",
    );
    assert_advice(
        server,
        &format!(r#"{{{grpc}, "envoyGateway": {{"lua": true}}}}"#),
        "the Lua of the EnvoyExtensionPolicy audit",
    );
}

/// The chart can't replace the user's `EnvoyProxy`, and that lacks the store's cluster.
fn the_users_own_proxy_is_refused(server: &ApiServer) {
    assert_advice(server, "{}", "the Gateway has the EnvoyProxy own");
    assert_advice(
        server,
        r#"{"envoyGateway": {"createEnvoyProxy": false}}"#,
        "lacks idempotency-store.default in `bootstrap`",
    );
}

/// The Gateway has no `EnvoyProxy` yet. The install also needs its Secrets in the proxies'
/// namespace.
fn the_first_install_must_be_disabled(server: &ApiServer) {
    server.apply(&[gateway(None)]);
    assert_advice(server, "{}", "install with `--set enabled=false` first");
    let disabled = r#"{"enabled": false}"#;
    assert_advice(server, disabled, "in the namespace envoy-gateway-system");
    server.apply(&[secret("envoy-gateway-system", "idempotency-store", "token")]);
    assert_advice(
        server,
        r#"{"enabled": false, "module": {"caSecret": "ca"}}"#,
        "Secret ca with the key ca.crt",
    );

    let notes = server
        .install("envoy-gateway", &with_routes(disabled))
        .unwrap();
    assert!(
        notes.contains("NOTHING IS PROTECTED") && notes.contains("patch gateway eg"),
        "{notes}"
    );
    assert!(!notes.contains("\n- "), "the limits come twice: {notes}");
}

/// The Gateway now has the chart's `EnvoyProxy`. Its pods must exist, and all must have the token.
fn each_pod_needs_the_stores_token(server: &ApiServer) {
    server.apply(&[gateway(Some("idempotency"))]);
    assert_advice(server, "{}", "correct `envoyGateway.proxyNamespace`");
    server.apply(&[
        gateway_pod("old", json!([])),
        gateway_pod("new", json!([{"name": "IDEMPOTENCY_STORE_TOKEN"}])),
    ]);
    assert_advice(
        server,
        "{}",
        "the pod old lacks the variable IDEMPOTENCY_STORE_TOKEN",
    );

    server
        .kubectl(
            &["delete", "pod", "old", "--namespace=envoy-gateway-system"],
            "",
        )
        .unwrap();
    server.install("envoy-gateway", &with_routes("{}")).unwrap();
}

/// The release's policies don't count as conflicts, and its `EnvoyProxy` passes the checks that a
/// user's own must pass.
fn the_releases_own_resources_pass_the_checks(server: &ApiServer) {
    server
        .render(
            "envoy-gateway",
            &with_routes(r#"{"envoyGateway": {"createEnvoyProxy": false}}"#),
        )
        .unwrap();
}

/// The user adds a Wasm extension, and a policy whose HTTP/2 window is too small.
fn the_users_policies_for_the_gateway_must_fit(server: &ApiServer) {
    server.apply(&[
        policy(
            "EnvoyExtensionPolicy",
            "waf",
            json!({"targetRefs": gateway_resource(), "wasm": waf()}),
        ),
        buffers("64Ki"),
    ]);
    assert_advice(
        server,
        "{}",
        "switch off the Wasm extensions of the EnvoyExtensionPolicy waf",
    );

    let values = json!({"envoyGateway": {"wasmBefore": waf(), "createClientTrafficPolicy": false}})
        .to_string();
    assert_advice(
        server,
        &values,
        "the Gateway has the ClientTrafficPolicy own",
    );

    // With a larger window it installs, and the user's extension comes before the chart's.
    server.apply(&[buffers("2Mi")]);
    let rendered = server
        .render("envoy-gateway", &with_routes(&values))
        .unwrap();
    assert!(
        rendered.find("waf:1").unwrap() < rendered.find("body_reader").unwrap(),
        "{rendered}"
    );
}

/// The user's `EnvoyProxy` is a copy of the chart's, except for the order of the filters.
fn a_filter_in_front_of_authentication_is_refused(server: &ApiServer) {
    let proxy = server
        .kubectl(&["get", "envoyproxy", "idempotency", "--output=json"], "")
        .unwrap();
    let mut spec = serde_json::from_str::<Value>(&proxy).unwrap()["spec"].take();
    let early =
        json!({"name": "envoy.filters.http.wasm", "before": "envoy.filters.http.jwt_authn"});
    spec["filterOrder"].as_array_mut().unwrap().insert(0, early);
    server.apply(&[policy("EnvoyProxy", "own", spec), gateway(Some("own"))]);

    let values =
        json!({"wasmBefore": waf(), "createClientTrafficPolicy": false, "createEnvoyProxy": false});
    assert_advice(
        server,
        &json!({"envoyGateway": values}).to_string(),
        "could replay before authentication",
    );
}

/// These values, for one route unless they name others. routes.rs has the cases of the whole
/// Gateway.
fn with_routes(values: &str) -> String {
    let mut all = json!({"routes": ["payments"]});
    deep_merge(&mut all, &serde_json::from_str(values).unwrap());
    all.to_string()
}

/// The pod lacks the key's variable. The chart can add it to its own `EnvoyProxy`, but to no other.
fn only_the_charts_own_proxy_gets_a_new_key_by_an_upgrade(server: &ApiServer) {
    server.apply(&[secret("envoy-gateway-system", "keys", "KEY")]);
    let render = |creates: bool| {
        let filter = json!({"protect": {"keys": [{"id": "a", "env": "KEY"}]}});
        let values = json!({"filter": filter, "envoyGateway": {"protectSecret": "keys", "createEnvoyProxy": creates}});
        server.render("envoy-gateway", &with_routes(&values.to_string()))
    };
    render(true).unwrap();
    assert_refused(render(false), "the pod new lacks the variable KEY");
}

fn resource(api: &str, kind: &str, name: &str, labels: Value, spec: Value) -> Value {
    json!({"apiVersion": api, "kind": kind, "metadata": {"name": name, "labels": labels}, "spec": spec})
}

fn policy(kind: &str, name: &str, spec: Value) -> Value {
    resource(
        "gateway.envoyproxy.io/v1alpha1",
        kind,
        name,
        json!({}),
        spec,
    )
}

/// `proxy` is the mode of its istio-proxy, if it has one.
fn pod(name: &str, labels: Value, account: &str, proxy: Option<&str>) -> Value {
    let container = match proxy {
        Some(mode) => json!({"name": "istio-proxy", "image": "proxy", "args": ["proxy", mode]}),
        None => json!({"name": "service", "image": "service"}),
    };
    resource(
        "v1",
        "Pod",
        name,
        labels,
        json!({"serviceAccountName": account, "containers": [container]}),
    )
}

/// A pod of the Gateway `eg`, whose Envoy has these variables.
fn gateway_pod(name: &str, env: Value) -> Value {
    let labels = json!({
        "gateway.envoyproxy.io/owning-gateway-name": "eg",
        "gateway.envoyproxy.io/owning-gateway-namespace": "default",
    });
    let containers = json!([{"name": "envoy", "image": "envoy", "env": env}, {"name": "shutdown-manager", "image": "gateway"}]);
    let mut pod = resource("v1", "Pod", name, labels, json!({"containers": containers}));
    pod["metadata"]["namespace"] = json!("envoy-gateway-system");
    pod
}

fn secret(namespace: &str, name: &str, key: &str) -> Value {
    let metadata = json!({"name": name, "namespace": namespace});
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": {key: "unused"}})
}

/// The Service `payments`, with these labels.
fn service(labels: Value) -> Value {
    resource(
        "v1",
        "Service",
        "payments",
        labels,
        json!({"ports": [{"port": 80}]}),
    )
}

/// The waypoint, which takes this kind of traffic.
fn waypoint_for(traffic: &str) -> Value {
    let listener = json!({"name": "mesh", "port": 15008, "protocol": "HBONE"});
    let spec = json!({"gatewayClassName": "istio-waypoint", "listeners": [listener]});
    let labels = json!({"istio.io/waypoint-for": traffic});
    resource(
        &format!("{GATEWAY_API}/v1"),
        "Gateway",
        "waypoint",
        labels,
        spec,
    )
}

/// An install on Envoy Gateway with these values is refused with this advice.
fn assert_advice(server: &ApiServer, values: &str, advice: &str) {
    assert_refused(server.render("envoy-gateway", &with_routes(values)), advice);
}

/// An `HTTPRoute` of this Gateway, whose label `route` is its name.
fn route(name: &str, gateway: &str) -> Value {
    let parent = json!({"kind": "Gateway", "name": gateway});
    resource(
        &format!("{GATEWAY_API}/v1"),
        "HTTPRoute",
        name,
        json!({"route": name}),
        json!({"parentRefs": [parent]}),
    )
}

/// The Gateway `eg`, with the `EnvoyProxy` of this name if there is one.
fn gateway(proxy: Option<&str>) -> Value {
    let listener = json!({"name": "http", "port": 80, "protocol": "HTTP"});
    let mut spec = json!({"gatewayClassName": "eg", "listeners": [listener]});
    if let Some(name) = proxy {
        let reference =
            json!({"group": "gateway.envoyproxy.io", "kind": "EnvoyProxy", "name": name});
        spec["infrastructure"] = json!({"parametersRef": reference});
    }
    resource(
        &format!("{GATEWAY_API}/v1"),
        "Gateway",
        "eg",
        json!({}),
        spec,
    )
}

/// The user's `ClientTrafficPolicy` for the Gateway, with this HTTP/2 window.
fn buffers(window: &str) -> Value {
    let (connection, http2) = (
        json!({"bufferLimit": "2Mi"}),
        json!({"initialStreamWindowSize": window}),
    );
    policy(
        "ClientTrafficPolicy",
        "own",
        json!({"targetRefs": gateway_resource(), "connection": connection, "http2": http2}),
    )
}

/// The `targetRefs` of a policy for the whole Gateway.
fn gateway_resource() -> Value {
    json!([{"group": GATEWAY_API, "kind": "Gateway", "name": "eg"}])
}

/// A Wasm extension of the user: a web application firewall.
fn waf() -> Value {
    json!([{"code": {"type": "Image", "image": {"url": "registry.example/waf:1"}}}])
}

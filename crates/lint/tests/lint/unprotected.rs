//! Set-ups that a control plane accepts, and that leave requests unprotected without a sign. Each stands beside its remedy.
//!
//! A row has the faulty resources, their findings, and resources without the fault, which have
//! none. A finding is `SEVERITY/CODE WORDS`, with words of its message, advice or line. It appears
//! twice if both the filter and its body reader have the fault. All resources are in the namespace
//! `shop`. `FILTER` has the embedded store, and one rule with the scope `header: a`.

use testkit::manifests::{FILTER, READER, buffer, edit, plugin, policy, resource};

use crate::harness::Cases;
use crate::read;

/// This and the next four say where the filter goes: here to Istio's ingress gateway.
pub const INGRESS: &str = "selector: { matchLabels: { istio: ingressgateway } }";
pub const SIDECAR: &str = "selector: { matchLabels: { app: pay } }\nmatch: [{ mode: SERVER }]";
/// The waypoint of the Service `pay`, which is its proxy in an ambient mesh.
pub const SERVICE: &str = "targetRefs: [{ kind: Service, name: pay }]";
pub const ON_ROUTE: &str = "targetRefs: [{ kind: HTTPRoute, name: pay }]";
pub const ON_GATEWAY: &str = "targetRefs: [{ kind: Gateway, name: eg }]";
const CLAIM: &str = "jwt_claim: sub, metadata_key: payload";

/// A reader and a filter for `/pay`.
pub fn istio(selects: &str) -> String {
    plugin(
        "WasmPlugin",
        "r",
        &format!("{selects}\npriority: 1"),
        READER,
    ) + &plugin("WasmPlugin", "f", selects, &filter())
}

/// A policy with a reader and a filter for `/pay`, on a route of the Gateway `eg`.
pub fn envoy_gateway() -> String {
    policy("p", &[READER, &filter()]) + &buffer() + &route("pay", "eg", "/pay", "")
}

/// An `HTTPRoute` of this Gateway with one rule, which has this prefix and these further settings.
pub fn route(name: &str, gateway: &str, prefix: &str, more: &str) -> String {
    let rule = format!("{{ matches: [{{ path: {{ value: {prefix} }} }}], {more} }}");
    resource(
        "HTTPRoute",
        name,
        &format!("parentRefs: [{{ name: {gateway} }}]\nrules: [{rule}]"),
    )
}

pub fn deployment(name: &str, labels: &str, replicas: u32) -> String {
    resource(
        "Deployment",
        name,
        &format!("replicas: {replicas}\ntemplate: {{ metadata: {{ labels: {{ {labels} }} }} }}"),
    )
}

/// Limits the filter's rule to these hosts.
pub fn with_hosts(text: &str, hosts: &str) -> String {
    edit(
        text,
        "match: { path",
        &format!("match: {{ hosts: [{hosts}], path"),
    )
}

fn filter() -> String {
    edit(
        FILTER,
        "name: p,",
        "name: p, match: { path: { prefix: /pay } },",
    )
}

/// Adds to the metadata of the first resource.
fn with(text: &str, metadata: &str) -> String {
    edit(
        text,
        "namespace: shop",
        &format!("namespace: shop, {metadata}"),
    )
}

/// The namespace `shop` with these labels.
fn namespace(labels: &str) -> String {
    format!("---\nkind: Namespace\nmetadata: {{ name: shop, labels: {{ {labels} }} }}\n")
}

/// Moves the resources to the namespace `other`.
fn elsewhere(text: &str) -> String {
    text.replace("namespace: shop", "namespace: other")
}

/// Each row has the files with the fault, its findings, and the same files without the fault.
#[track_caller]
fn check(rows: Vec<(String, &[&'static str], String)>) {
    let mut cases = Cases::default();
    for (wrong, findings, right) in rows {
        cases.add(wrong, findings);
        cases.add(right, &[]);
    }
    cases.check();
}

#[test]
fn each_unprotected_set_up_has_a_finding_and_its_remedy_none() {
    check(
        [
            selection(),
            waypoints(),
            identities(),
            policies(),
            stores(),
            copies(),
        ]
        .concat(),
    );
}

type Rows = Vec<(String, &'static [&'static str], String)>;

/// Istio inserts the filter nowhere.
#[rustfmt::skip]
fn selection() -> Rows {
    const BOTH: &[&str] = &[
        "error/not-inserted mode: SERVER",
        "error/not-inserted mode: SERVER",
    ];
    let (sidecar, pods) = (istio(SIDECAR), deployment("pay", "app: pay", 1));
    let right = sidecar.clone() + &pods;
    let injected = right.clone() + &namespace("istio-injection: enabled");
    let patches = read("envoy/istio/envoyfilter-embedded.yaml");
    let pod = |container: &str| {
        let pod = resource(
            "Pod",
            "pay",
            &format!("containers: [{{ name: {container} }}]"),
        );
        sidecar.clone() + &with(&pod, "labels: { app: pay }") + "status: { phase: Running }\n"
    };
    let ports = |name: &str| {
        right.clone()
            + &resource(
                "Service",
                "pay",
                &format!("selector: {{ app: pay }}\nports: [{{ name: {name} }}]"),
            )
    };
    let on_gateway = istio("targetRefs: [{ kind: Gateway, name: public }]");
    let gateway = |name| resource("Gateway", name, "gatewayClassName: istio");
    let attached = on_gateway.clone() + &gateway("public");

    vec![
        (istio(&format!("{INGRESS}\nmatch: [{{ mode: SERVER }}]")), BOTH, istio(INGRESS)),
        (sidecar.clone() + &deployment("pay", "app: pay, istio: ingressgateway", 1), BOTH, right.clone()),
        (edit(&patches, "context: GATEWAY", "context: WAYPOINT"), &["error/patch-target WAYPOINT"], patches.clone()),
        (patches.replace("context: GATEWAY", "context: SIDECAR_INBOUND"), &["error/not-inserted SIDECAR_INBOUND"], patches),
        (sidecar.clone() + &deployment("pay", "app: payments", 1), &["warning/no-target lacks app: pay"], sidecar.clone() + &deployment("db", "tier: db", 1)),
        (sidecar.clone() + &elsewhere(&pods), &["error/namespace set namespace: other"], right.clone() + &elsewhere(&pods)),
        (right.clone() + &namespace("istio.io/dataplane-mode: ambient"), &["error/not-inserted ambient"], injected.clone()),
        (
            edit(
                &injected,
                "metadata: { labels: { app",
                "metadata: { annotations: { inject.istio.io/templates: grpc-agent }, labels: { app",
            ),
            &["error/not-inserted proxyless gRPC"],
            injected.clone(),
        ),
        (right.clone() + &namespace("istio-injection: disabled"), &["error/not-inserted disabled"], injected.clone()),
        (right.clone() + &namespace(""), &["warning/not-inserted inject sidecars by default"], injected),
        (pod("app"), &["error/not-inserted no container istio-proxy"], pod("istio-proxy")),
        (ports("tcp-api"), &["error/bypassed TCP"], ports("http")),
        (on_gateway.clone() + &gateway("publik"), &["warning/no-target did you mean publik"], attached.clone()),
        (on_gateway.clone() + &elsewhere(&gateway("public")), &["error/namespace other"], attached.clone() + &elsewhere(&gateway("public"))),
        (on_gateway + &resource("Gateway", "public", "selector: { istio: ingressgateway }"), &["error/not-inserted networking.istio.io"], attached),
    ]
}

/// Requests don't pass the waypoint's filter.
#[rustfmt::skip]
fn waypoints() -> Rows {
    const NAMED: &str =
        "selector: { matchLabels: { gateway.networking.k8s.io/gateway-name: waypoint } }";
    const PORTS: &[&str] = &["error/not-inserted no ports", "error/not-inserted no ports"];
    let gateway = resource("Gateway", "waypoint", "gatewayClassName: istio-waypoint");
    let service = resource("Service", "pay", "selector: { app: pay }");
    let rest = gateway.clone() + &service + &namespace("istio.io/use-waypoint: waypoint");
    let right = istio(SERVICE) + &rest;
    let to_store = edit(
        &right,
        "shared_data: {}",
        "redis: { cluster: \"outbound|9000||store.shop.svc.cluster.local\", service: {} }",
    );
    let reference = with(
        &resource(
            "EnvoyFilter",
            "e",
            "targetRefs: [{ kind: Gateway, name: waypoint }]",
        ),
        "annotations: { envoyfilter.istio.io/referenced-services: store.shop.svc.cluster.local }",
    );
    let second =
        |app| right.clone() + &resource("Service", "old", &format!("selector: {{ app: {app} }}"));

    vec![
        (istio(NAMED) + &rest, &["error/not-inserted ignores selectors"], right.clone()),
        (istio(NAMED), &["warning/not-inserted only its name"], istio(SERVICE)),
        (istio(&format!("{SERVICE}\nmatch: [{{ ports: [{{ number: 80 }}] }}]")), PORTS, right.clone()),
        (edit(&right, "istio.io/use-waypoint: waypoint", ""), &["error/bypassed has no waypoint"], istio(SERVICE) + &service),
        (edit(&right, &gateway, &with(&gateway, "labels: { istio.io/waypoint-for: workload }")), &["error/bypassed waypoint-for"], right.clone()),
        (edit(&right, "selector: { app: pay }", "clusterIP: None"), &["error/bypassed headless"], right.clone()),
        (second("pay"), &["warning/bypassed the Service old"], second("cart")),
        (to_store.clone(), &["warning/redis-cluster referenced-services"], to_store + &reference),
    ]
}

/// A client can leave the rule, or the filter doesn't know the caller.
#[rustfmt::skip]
fn identities() -> Rows {
    let hosts = |list: &str| {
        let http = "http: [{ route: [], retries: { attempts: 0 } }]";
        with_hosts(&istio(INGRESS), "pay.example")
            + &resource(
                "VirtualService",
                "v",
                &format!("hosts: [{list}]\ngateways: [public]\n{http}"),
            )
    };

    let by_claim = |text: &str| edit(text, "header: a", CLAIM);
    let security = |name, target: &str, spec: &str| {
        resource("SecurityPolicy", name, &format!("{target}\n{spec}"))
    };
    let jwt = |target, name: &str| {
        security(
            if target == ON_ROUTE { "r" } else { "g" },
            target,
            &format!("jwt: {{ providers: [{{ name: {name} }}] }}"),
        )
    };
    let verified = by_claim(&envoy_gateway());
    let authentication =
        |selects| by_claim(&istio(SIDECAR)) + &resource("RequestAuthentication", "a", selects);

    // Each `.` in the entry stands for `envoy.filters.http.`.
    let ordered = |entry: &str| {
        envoy_gateway()
            + &resource(
                "Gateway",
                "eg",
                "infrastructure: { parametersRef: { name: e } }",
            )
            + &resource(
                "EnvoyProxy",
                "e",
                &format!(
                    "filterOrder: [{}]",
                    entry.replace('.', "envoy.filters.http.")
                ),
            )
    };
    let (early, late) = (
        ordered("{ name: .wasm, before: .jwt_authn }"),
        ordered("{ name: .wasm, after: .rbac }"),
    );
    let rbac = security("s", ON_GATEWAY, "authorization: { defaultAction: Deny }");

    vec![
        (with_hosts(&istio(SIDECAR), "pay.example"), &["error/rule-hosts accepts any host"], istio(SIDECAR)),
        (with_hosts(&istio(SERVICE), "pay.example"), &["error/rule-hosts accepts any host"], with_hosts(&istio(SERVICE), "\"*\"")),
        (with_hosts(&istio(INGRESS), "\"pay.example:8443\""), &["error/rule-hosts port"], with_hosts(&istio(INGRESS), "pay.example")),
        (hosts("pay.example, www.example"), &["warning/rule-hosts www.example"], hosts("pay.example")),
        (hosts("\"*\""), &["warning/rule-hosts also routes *"], hosts("www.example")),
        (verified.clone() + &jwt(ON_ROUTE, "auth0"), &["error/scope-jwt metadata_key: auth0"], verified.clone() + &jwt(ON_GATEWAY, "payload")),
        (verified.clone() + &jwt(ON_GATEWAY, "payload") + &jwt(ON_ROUTE, "auth0"), &["error/scope-jwt auth0"], verified.clone()),
        (verified.clone() + &elsewhere(&jwt(ON_ROUTE, "payload")), &["warning/scope-jwt no SecurityPolicy"], verified + &jwt(ON_ROUTE, "payload")),
        (edit(&by_claim(&istio(SIDECAR)), "key: payload", "key: auth0"), &["error/scope-jwt metadata_key: payload"], by_claim(&istio(SIDECAR))),
        (authentication("selector: { matchLabels: { app: cart } }"), &["warning/scope-jwt RequestAuthentication"], authentication("")),
        (early.clone() + &jwt(ON_ROUTE, "a"), &["error/filter-order jwt_authn"], late.clone() + &jwt(ON_ROUTE, "a")),
        (early, &["warning/filter-order no SecurityPolicy"], ordered("")),
        (ordered("") + &rbac, &["error/filter-order rbac"], late + &rbac),
        (envoy_gateway() + &rbac, &["warning/filter-order which EnvoyProxy"], envoy_gateway() + &elsewhere(&rbac)),
    ]
}

/// Envoy Gateway applies one policy to a route.
#[rustfmt::skip]
fn policies() -> Rows {
    let own = envoy_gateway();

    // Someone else's policy, with an entry in this list.
    let other = |target: &str, list: &str| {
        resource(
            "EnvoyExtensionPolicy",
            "waf",
            &format!("{target}\n{list}: [{{ name: waf }}]"),
        )
    };

    // Of two policies with one target, the older wins.
    let made = |text: &str, year: u32| {
        with(
            text,
            &format!("creationTimestamp: \"{year}-01-01T00:00:00Z\""),
        )
    };
    let merging = edit(
        &own,
        ON_ROUTE,
        &format!("{ON_ROUTE}\n  mergeType: JSONMerge"),
    );

    let wide = edit(&own, ON_ROUTE, ON_GATEWAY);
    let on_cart = other("targetRefs: [{ kind: HTTPRoute, name: cart }]", "wasm")
        + &route("cart", "eg", "/cart", "");
    let selecting = |team: &str| {
        let selector =
            format!("targetSelectors: [{{ kind: HTTPRoute, matchLabels: {{ team: {team} }} }}]");
        edit(
            &wide,
            "name: pay, namespace: shop",
            "name: pay, namespace: shop, labels: { team: a }",
        ) + &other(&selector, "wasm")
    };
    let status = |is: &str| {
        let status = format!(
            "status: {{ ancestors: [{{ conditions: [{{ type: Accepted, status: \"{is}\" }}] }}] }}\nspec:"
        );
        edit(&own, "spec:", &status)
    };

    vec![
        (made(&own, 2026) + &made(&other(ON_ROUTE, "lua"), 2025), &["error/policy-conflict unprotected"], own.clone() + &on_cart),
        (made(&own, 2025) + &made(&other(ON_ROUTE, "lua"), 2026), &["warning/policy-conflict has no effect"], own.clone()),
        (own.clone() + &other(ON_ROUTE, "lua"), &["warning/policy-conflict which is older"], own.clone() + &elsewhere(&other(ON_ROUTE, "lua"))),
        (wide.clone() + &other(ON_ROUTE, "lua"), &["error/policy-conflict more specific"], wide.clone() + &other(&format!("{ON_ROUTE}\nmergeType: JSONMerge"), "lua")),
        (selecting("a"), &["error/policy-conflict more specific"], selecting("b") + &edit(&on_cart, "name: waf,", "name: cart,")),
        (own.clone() + &other(ON_GATEWAY, "extProc"), &["error/policy-conflict mergeType"], merging.clone() + &other(ON_GATEWAY, "extProc")),
        (
            merging.clone() + &other(ON_GATEWAY, "wasm"),
            &["error/policy-conflict front of wasm"],
            edit(&merging, "wasm:\n", "wasm:\n  - { name: waf }\n") + &other(ON_GATEWAY, "wasm"),
        ),
        (edit(&own, "HTTPRoute, name: pay", "HTTPRoute, name: pey"), &["warning/no-target did you mean pay"], own.clone()),
        (status("False"), &["error/not-inserted not accepted"], status("True")),
    ]
}

/// A retry doesn't find its record.
#[rustfmt::skip]
fn stores() -> Rows {
    let pods = |replicas| istio(SIDECAR) + &deployment("pay", "app: pay", replicas);
    let scaled = |name: &str| {
        let spec = format!("scaleTargetRef: {{ kind: Deployment, name: {name} }}\nmaxReplicas: 5");
        pods(1) + &resource("HorizontalPodAutoscaler", "h", &spec)
    };

    // `named` is a Gateway that names the `EnvoyProxy` `e`, and `unnamed` one that names none.
    let named = resource(
        "Gateway",
        "eg",
        "infrastructure: { parametersRef: { name: e } }",
    );
    let proxy = |settings: &str| {
        resource(
            "EnvoyProxy",
            "e",
            &format!("provider: {{ kubernetes: {{ envoyDeployment: {{ {settings} }} }} }}"),
        )
    };

    let with_token = edit(
        &envoy_gateway(),
        "shared_data: {}",
        "redis: { cluster: store, service: { token_env: TOKEN } }",
    );
    let with_token = edit(
        &with_token,
        "name: w1,",
        "name: w1, env: { hostKeys: [TOKEN] },",
    );

    // This line continues the `spec` of an `EnvoyProxy`.
    let cluster = "  bootstrap: { value: \"clusters: [{ name: store, connect_timeout: 1s, http2_protocol_options: {} }]\" }\n";
    let complete = with_token.clone() + &proxy("container: { env: [{ name: TOKEN }] }") + cluster;
    let unnamed =
        resource("Gateway", "eg", "gatewayClassName: c") + &resource("GatewayClass", "c", "");
    let drained = |app: &str| {
        let annotations =
            "annotations: { proxy.istio.io/config: \"terminationDrainDuration: 60s\" }, labels";
        edit(&istio(SIDECAR), "retain", "takeover")
            + &edit(&deployment("d", app, 1), "labels", annotations)
    };

    vec![
        (pods(3), &["error/store-per-pod 3 replicas"], pods(1) + &deployment("cart", "app: cart", 3)),
        (scaled("pay"), &["warning/store-per-pod 5 replicas"], scaled("cart")),
        (envoy_gateway() + &named + &proxy("replicas: 2"), &["error/store-per-pod 2 replicas"], envoy_gateway() + &named + &proxy("replicas: 1")),
        (envoy_gateway() + &proxy("replicas: 2"), &["warning/store-per-pod which EnvoyProxy"], envoy_gateway() + &unnamed + &proxy("replicas: 2")),
        (with_token + &named + &proxy("") + cluster, &["warning/environment TOKEN"], complete.clone()),
        (complete.clone() + &unnamed, &["error/redis-cluster parametersRef"], complete + &named),
        (drained("tier: db"), &["warning/rollout no drain time"], drained("app: pay")),
    ]
}

/// The proxy runs a request without the filter, or again behind it.
#[rustfmt::skip]
fn copies() -> Rows {
    let retries = |on: &str| {
        let spec = format!(
            "hosts: [a.example]\ngateways: [public]\nhttp: [{{ route: [], retries: {{ attempts: 2, retryOn: {on} }} }}]"
        );
        istio(INGRESS) + &resource("VirtualService", "v", &spec)
    };
    let traffic = |retry: &str| {
        envoy_gateway()
            + &resource(
                "BackendTrafficPolicy",
                "b",
                &format!("{ON_GATEWAY}\nretry: {{ {retry} }}"),
            )
    };
    let open = istio(INGRESS).replace(
        "priority: 1\n  failStrategy: FAIL_RELOAD",
        "priority: 1\n  failStrategy: FAIL_OPEN",
    );
    let matches = "/pay } }],";

    vec![
        (retries("5xx"), &["error/route-retries 5xx"], retries("connect-failure")),
        (traffic("numRetries: 2"), &["error/route-retries 503"], traffic("retryOn: { triggers: [connect-failure] }")),
        (edit(&envoy_gateway(), matches, &format!("{matches} retry: {{ attempts: 2 }}")), &["error/route-retries"], envoy_gateway()),
        (open, &["error/fail-open"], istio(INGRESS)),
        (edit(&envoy_gateway(), "w1, failOpen: false", "w1, failOpen: true"), &["error/fail-open"], envoy_gateway()),
        (edit(&istio(INGRESS), "prefix: /pay", "prefix: \"/pay/:id\""), &["warning/rule-path"], istio(INGRESS)),
    ]
}

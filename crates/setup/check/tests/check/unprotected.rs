//! A control plane accepts these set-ups, but they silently leave requests unprotected.
//!
//! A finding appears twice if both the filter and its body reader have the fault. All resources are
//! in the namespace `shop`, and `+` joins them into one file. `FILTER` has the embedded store, and
//! one rule with the scope `header: a`.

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

#[derive(Clone)]
struct Case {
    /// Resources with a fault.
    wrong: String,
    findings: &'static [&'static str],
    /// Similar resources without the fault, which must have no finding.
    right: String,
}

type Rows = Vec<Case>;

#[test]
fn each_unprotected_set_up_has_a_finding_until_it_is_fixed() {
    let groups = [
        selection(),
        waypoints(),
        identities(),
        policies(),
        stores(),
        copies(),
    ];

    let mut cases = Cases::default();
    for case in groups.concat() {
        cases.add(case.wrong, case.findings);
        cases.add(case.right, &[]);
    }
    cases.check();
}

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
    // The filter and a running pod of the service, with this one container.
    let pod = |container: &str| {
        let pod = resource(
            "Pod",
            "pay",
            &format!("containers: [{{ name: {container} }}]"),
        );
        sidecar.clone() + &with(&pod, "labels: { app: pay }") + "status: { phase: Running }\n"
    };
    // The filter, its pods, and their Service with a port of this name.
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
        // A gateway has no inbound listener for `mode: SERVER` to match.
        Case {
            wrong: istio(&format!("{INGRESS}\nmatch: [{{ mode: SERVER }}]")),
            findings: BOTH,
            right: istio(INGRESS),
        },
        // The same holds if only the labels of the pods show that they are a gateway's.
        Case {
            wrong: sidecar.clone() + &deployment("pay", "app: pay, istio: ingressgateway", 1),
            findings: BOTH,
            right: right.clone(),
        },
        // The patch of an `EnvoyFilter` has the context `WAYPOINT`.
        Case {
            wrong: edit(&patches, "context: GATEWAY", "context: WAYPOINT"),
            findings: &["error/patch-target WAYPOINT"],
            right: patches.clone(),
        },
        // A patch for sidecars selects the pods of a gateway.
        Case {
            wrong: patches.replace("context: GATEWAY", "context: SIDECAR_INBOUND"),
            findings: &["error/not-inserted SIDECAR_INBOUND"],
            right: patches,
        },
        // The selector nearly matches some pods. Unrelated pods are no sign of a mistake.
        Case {
            wrong: sidecar.clone() + &deployment("pay", "app: payments", 1),
            findings: &["warning/no-target lacks app: pay"],
            right: sidecar.clone() + &deployment("db", "tier: db", 1),
        },
        // The only matching pods are in another namespace.
        Case {
            wrong: sidecar.clone() + &elsewhere(&pods),
            findings: &["error/namespace set namespace: other"],
            right: right.clone() + &elsewhere(&pods),
        },
        // The pods of an ambient namespace have no sidecar.
        Case {
            wrong: right.clone() + &namespace("istio.io/dataplane-mode: ambient"),
            findings: &["error/not-inserted ambient"],
            right: injected.clone(),
        },
        // The pods get an agent for proxyless gRPC in place of an Envoy.
        Case {
            wrong: edit(
                &injected,
                "metadata: { labels: { app",
                "metadata: { annotations: { inject.istio.io/templates: grpc-agent }, labels: { app",
            ),
            findings: &["error/not-inserted proxyless gRPC"],
            right: injected.clone(),
        },
        // The namespace turns the injection of sidecars off.
        Case {
            wrong: right.clone() + &namespace("istio-injection: disabled"),
            findings: &["error/not-inserted disabled"],
            right: injected.clone(),
        },
        // The namespace doesn't say whether sidecars are injected.
        Case {
            wrong: right.clone() + &namespace(""),
            findings: &["warning/not-inserted inject sidecars by default"],
            right: injected,
        },
        // A running pod has no sidecar.
        Case {
            wrong: pod("app"),
            findings: &["error/not-inserted no container istio-proxy"],
            right: pod("istio-proxy"),
        },
        // The name of the port makes Istio treat its traffic as TCP.
        Case {
            wrong: ports("tcp-api"),
            findings: &["error/bypassed TCP"],
            right: ports("http"),
        },
        // The name of the Gateway is misspelled.
        Case {
            wrong: on_gateway.clone() + &gateway("publik"),
            findings: &["warning/no-target did you mean publik"],
            right: attached.clone(),
        },
        // The Gateway exists only in another namespace.
        Case {
            wrong: on_gateway.clone() + &elsewhere(&gateway("public")),
            findings: &["error/namespace other"],
            right: attached.clone() + &elsewhere(&gateway("public")),
        },
        // The target is Istio's own kind of Gateway, and not that of the Gateway API.
        Case {
            wrong: on_gateway + &resource("Gateway", "public", "selector: { istio: ingressgateway }"),
            findings: &["error/not-inserted networking.istio.io"],
            right: attached,
        },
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
        // The plugin selects the waypoint by a label, and not by `targetRefs`.
        Case {
            wrong: istio(NAMED) + &rest,
            findings: &["error/not-inserted ignores selectors"],
            right: right.clone(),
        },
        // Without the Gateway in the files, only the name suggests a waypoint.
        Case {
            wrong: istio(NAMED),
            findings: &["warning/not-inserted only its name"],
            right: istio(SERVICE),
        },
        // The plugin for a waypoint has a condition on the port.
        Case {
            wrong: istio(&format!("{SERVICE}\nmatch: [{{ ports: [{{ number: 80 }}] }}]")),
            findings: PORTS,
            right: right.clone(),
        },
        // The namespace uses no waypoint. If the files lack the namespace, nothing is known.
        Case {
            wrong: edit(&right, "istio.io/use-waypoint: waypoint", ""),
            findings: &["error/bypassed has no waypoint"],
            right: istio(SERVICE) + &service,
        },
        // The waypoint serves only workloads, and not Services.
        Case {
            wrong: edit(&right, &gateway, &with(&gateway, "labels: { istio.io/waypoint-for: workload }")),
            findings: &["error/bypassed waypoint-for"],
            right: right.clone(),
        },
        // The Service has no cluster IP.
        Case {
            wrong: edit(&right, "selector: { app: pay }", "clusterIP: None"),
            findings: &["error/bypassed headless"],
            right: right.clone(),
        },
        // A second Service, without the filter, leads to the same pods.
        Case {
            wrong: second("pay"),
            findings: &["warning/bypassed the Service old"],
            right: second("cart"),
        },
        // No annotation gives the waypoint the cluster of the store.
        Case {
            wrong: to_store.clone(),
            findings: &["warning/redis-cluster referenced-services"],
            right: to_store + &reference,
        },
    ]
}

/// A client can leave the rule, or the filter doesn't know the caller.
#[rustfmt::skip]
fn identities() -> Rows {
    // A rule for the host `pay.example`, and routes for the hosts in this list.
    let hosts = |list: &str| {
        let http = "http: [{ route: [], retries: { attempts: 0 } }]";
        with_hosts(&istio(INGRESS), "pay.example")
            + &resource(
                "VirtualService",
                "v",
                &format!("hosts: [{list}]\ngateways: [public]\n{http}"),
            )
    };

    // `by_claim` makes the scope a JWT claim under the metadata key `payload`. On Envoy Gateway,
    // that key must be the name of the provider, which `jwt` takes.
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

    // A gateway with this entry in `filterOrder`. Each `.` in it stands for `envoy.filters.http.`.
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
        // A sidecar accepts any host, so a client can avoid a rule that names one.
        Case {
            wrong: with_hosts(&istio(SIDECAR), "pay.example"),
            findings: &["error/rule-hosts accepts any host"],
            right: istio(SIDECAR),
        },
        // So does a waypoint.
        Case {
            wrong: with_hosts(&istio(SERVICE), "pay.example"),
            findings: &["error/rule-hosts accepts any host"],
            right: with_hosts(&istio(SERVICE), "\"*\""),
        },
        // The host of the rule has a port.
        Case {
            wrong: with_hosts(&istio(INGRESS), "\"pay.example:8443\""),
            findings: &["error/rule-hosts port"],
            right: with_hosts(&istio(INGRESS), "pay.example"),
        },
        // The routes serve a second host, which the rule doesn't cover.
        Case {
            wrong: hosts("pay.example, www.example"),
            findings: &["warning/rule-hosts www.example"],
            right: hosts("pay.example"),
        },
        // The routes serve all hosts.
        Case {
            wrong: hosts("\"*\""),
            findings: &["warning/rule-hosts also routes *"],
            right: hosts("www.example"),
        },
        // The provider's name is not the metadata key of the scope.
        Case {
            wrong: verified.clone() + &jwt(ON_ROUTE, "auth0"),
            findings: &["error/scope-jwt metadata_key: auth0"],
            right: verified.clone() + &jwt(ON_GATEWAY, "payload"),
        },
        // The route's policy, with the wrong provider, replaces that of the Gateway.
        Case {
            wrong: verified.clone() + &jwt(ON_GATEWAY, "payload") + &jwt(ON_ROUTE, "auth0"),
            findings: &["error/scope-jwt auth0"],
            right: verified.clone(),
        },
        // The only policy that verifies a token is in another namespace.
        Case {
            wrong: verified.clone() + &elsewhere(&jwt(ON_ROUTE, "payload")),
            findings: &["warning/scope-jwt no SecurityPolicy"],
            right: verified + &jwt(ON_ROUTE, "payload"),
        },
        // On Istio, the metadata key must be `payload`.
        Case {
            wrong: edit(&by_claim(&istio(SIDECAR)), "key: payload", "key: auth0"),
            findings: &["error/scope-jwt metadata_key: payload"],
            right: by_claim(&istio(SIDECAR)),
        },
        // The `RequestAuthentication` selects other pods.
        Case {
            wrong: authentication("selector: { matchLabels: { app: cart } }"),
            findings: &["warning/scope-jwt RequestAuthentication"],
            right: authentication(""),
        },
        // The filter runs before the token is verified.
        Case {
            wrong: early.clone() + &jwt(ON_ROUTE, "a"),
            findings: &["error/filter-order jwt_authn"],
            right: late.clone() + &jwt(ON_ROUTE, "a"),
        },
        // The order is the same, but the files have no policy that verifies a token.
        Case {
            wrong: early,
            findings: &["warning/filter-order no SecurityPolicy"],
            right: ordered(""),
        },
        // By default, the filter runs before the authorization.
        Case {
            wrong: ordered("") + &rbac,
            findings: &["error/filter-order rbac"],
            right: late + &rbac,
        },
        // The files have an authorization, but don't show the order of the filters.
        Case {
            wrong: envoy_gateway() + &rbac,
            findings: &["warning/filter-order which EnvoyProxy"],
            right: envoy_gateway() + &elsewhere(&rbac),
        },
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
        // An older policy on the same route wins over ours.
        Case {
            wrong: made(&own, 2026) + &made(&other(ON_ROUTE, "lua"), 2025),
            findings: &["error/policy-conflict unprotected"],
            right: own.clone() + &on_cart,
        },
        // Ours is the older, so the other policy has no effect.
        Case {
            wrong: made(&own, 2025) + &made(&other(ON_ROUTE, "lua"), 2026),
            findings: &["warning/policy-conflict has no effect"],
            right: own.clone(),
        },
        // The files don't show which of the two is older.
        Case {
            wrong: own.clone() + &other(ON_ROUTE, "lua"),
            findings: &["warning/policy-conflict which is older"],
            right: own.clone() + &elsewhere(&other(ON_ROUTE, "lua")),
        },
        // Ours is on the Gateway, and a policy on the route replaces it.
        Case {
            wrong: wide.clone() + &other(ON_ROUTE, "lua"),
            findings: &["error/policy-conflict more specific"],
            right: wide.clone() + &other(&format!("{ON_ROUTE}\nmergeType: JSONMerge"), "lua"),
        },
        // That policy selects the route by its label.
        Case {
            wrong: selecting("a"),
            findings: &["error/policy-conflict more specific"],
            right: selecting("b") + &edit(&on_cart, "name: waf,", "name: cart,"),
        },
        // Ours is on the route, and replaces the Gateway's policy unless it merges with it.
        Case {
            wrong: own.clone() + &other(ON_GATEWAY, "extProc"),
            findings: &["error/policy-conflict mergeType"],
            right: merging.clone() + &other(ON_GATEWAY, "extProc"),
        },
        // Ours merges, but lacks the Wasm entry of the Gateway's policy.
        Case {
            wrong: merging.clone() + &other(ON_GATEWAY, "wasm"),
            findings: &["error/policy-conflict front of wasm"],
            right: edit(&merging, "wasm:\n", "wasm:\n  - { name: waf }\n") + &other(ON_GATEWAY, "wasm"),
        },
        // The name of the route is misspelled.
        Case {
            wrong: edit(&own, "HTTPRoute, name: pay", "HTTPRoute, name: pey"),
            findings: &["warning/no-target did you mean pay"],
            right: own.clone(),
        },
        // The status says that Envoy Gateway has not accepted the policy.
        Case {
            wrong: status("False"),
            findings: &["error/not-inserted not accepted"],
            right: status("True"),
        },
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
        // Each of three pods has an embedded store of its own.
        Case {
            wrong: pods(3),
            findings: &["error/store-per-pod 3 replicas"],
            right: pods(1) + &deployment("cart", "app: cart", 3),
        },
        // An autoscaler may add such pods.
        Case {
            wrong: scaled("pay"),
            findings: &["warning/store-per-pod 5 replicas"],
            right: scaled("cart"),
        },
        // The Gateway has two pods, each with an embedded store.
        Case {
            wrong: envoy_gateway() + &named + &proxy("replicas: 2"),
            findings: &["error/store-per-pod 2 replicas"],
            right: envoy_gateway() + &named + &proxy("replicas: 1"),
        },
        // The files don't show whether the Gateway uses the `EnvoyProxy` with two pods.
        Case {
            wrong: envoy_gateway() + &proxy("replicas: 2"),
            findings: &["warning/store-per-pod which EnvoyProxy"],
            right: envoy_gateway() + &unnamed + &proxy("replicas: 2"),
        },
        // The pods of the Gateway lack the variable with the store's token.
        Case {
            wrong: with_token + &named + &proxy("") + cluster,
            findings: &["warning/environment TOKEN"],
            right: complete.clone(),
        },
        // The Gateway doesn't use the `EnvoyProxy` that defines the store's cluster.
        Case {
            wrong: complete.clone() + &unnamed,
            findings: &["error/redis-cluster parametersRef"],
            right: complete + &named,
        },
        // The rule takes abandoned keys over, and only other pods have a drain time.
        Case {
            wrong: drained("tier: db"),
            findings: &["warning/rollout no drain time"],
            right: drained("app: pay"),
        },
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
        // Istio's route retries after a 5xx.
        Case {
            wrong: retries("5xx"),
            findings: &["error/route-retries 5xx"],
            right: retries("connect-failure"),
        },
        // The default retries of a `BackendTrafficPolicy` include a 503.
        Case {
            wrong: traffic("numRetries: 2"),
            findings: &["error/route-retries 503"],
            right: traffic("retryOn: { triggers: [connect-failure] }"),
        },
        // The `HTTPRoute` itself has retries.
        Case {
            wrong: edit(&envoy_gateway(), matches, &format!("{matches} retry: {{ attempts: 2 }}")),
            findings: &["error/route-retries"],
            right: envoy_gateway(),
        },
        // Istio lets requests pass if the reader fails.
        Case {
            wrong: open,
            findings: &["error/fail-open"],
            right: istio(INGRESS),
        },
        // Envoy Gateway lets requests pass if the filter fails.
        Case {
            wrong: edit(&envoy_gateway(), "w1, failOpen: false", "w1, failOpen: true"),
            findings: &["error/fail-open"],
            right: envoy_gateway(),
        },
        // The rule's prefix has a placeholder, which is only matched literally.
        Case {
            wrong: edit(&istio(INGRESS), "prefix: /pay", "prefix: \"/pay/:id\""),
            findings: &["warning/rule-path"],
            right: istio(INGRESS),
        },
    ]
}

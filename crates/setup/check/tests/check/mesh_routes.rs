//! A route gets a finding only if it takes covered requests behind the filter.
//!
//! The resources are in the namespace `shop`, with one rule for `/pay`. `INGRESS` puts Istio's
//! filter on the ingress gateway, and `SERVICE` on the waypoint of the Service `pay`. Envoy
//! Gateway's is on the route `pay` (`ON_ROUTE`) of the Gateway `eg` (`ON_GATEWAY`).

use testkit::exit;
use testkit::manifests::{edit, plugin, resource};

use crate::Scratch;
use crate::harness::{Cases, Check};
use crate::unprotected::{
    INGRESS, ON_GATEWAY, ON_ROUTE, SERVICE, deployment, envoy_gateway, istio, route, with_hosts,
};

const RETRIES: &[&str] = &["error/route-retries"];
const MAYBE: &[&str] = &["warning/route-retries can't tell"];
const UNSAFE: &str = "route: [], retries: { attempts: 2, retryOn: 5xx }";

/// A `VirtualService` whose one route retries after a 5xx.
fn virtual_service(host: &str, gateways: &str, condition: &str) -> String {
    let spec = format!(
        "hosts: [{host}]\ngateways: [{gateways}]\nhttp: [{{ match: [{condition}], {UNSAFE} }}]"
    );
    resource("VirtualService", "v", &spec)
}

/// Three Gateways. Only `public` is known to select the pods that have the filter.
fn gateways() -> String {
    let gateway = |name, pods: &str| resource("Gateway", name, &format!("selector: {{ {pods} }}"));
    gateway("public", "istio: ingressgateway")
        + &gateway("out", "istio: egressgateway")
        + &gateway("edge", "app: edge")
}

#[test]
fn a_virtual_service_counts_by_its_gateways_hosts_and_paths() {
    let (ingress, mut cases) = (with_hosts(&istio(INGRESS), "pay.example"), Cases::default());

    // Each row has the host, the gateways and the condition of a retrying route, and the findings.
    #[rustfmt::skip]
    let rows = [
        ("pay.example", "public", "", RETRIES),
        ("pay.example", "out, shop/public", "{ uri: { regex: \"/pay/[0-9]+\" } }", RETRIES),
        ("pay.example", "public", "{ uri: { regex: \"/auth/(verify|callback)\" } }", &[]),
        ("pay.example", "public", "{ uri: { prefix: /cart } }", &[]),
        ("pay.example", "public", "{ method: { exact: GET } }", &[]),
        ("www.example", "public", "", &[]),
        ("pay.example", "out", "", &[]),
        ("pay.example", "mesh", "", &[]),
        ("pay.example", "edge", "", MAYBE),
    ];
    for (host, names, condition, findings) in rows {
        cases.add(
            ingress.clone() + &gateways() + &virtual_service(host, names, condition),
            findings,
        );
    }

    cases.check();
}

#[test]
fn the_labels_of_the_filters_pods_show_whether_a_gateway_selects_them() {
    let ingress = with_hosts(&istio(INGRESS), "pay.example");
    let mut cases = Cases::default();

    let on_edge = ingress + &gateways() + &virtual_service("pay.example", "edge", "");
    cases.add(
        on_edge.clone() + &deployment("in", "istio: ingressgateway", 1),
        &[],
    );
    cases.add(
        on_edge + &deployment("in", "istio: ingressgateway, app: edge", 1),
        RETRIES,
    );

    cases.check();
}

#[test]
fn an_earlier_route_without_retries_may_take_the_covered_paths() {
    let ingress = with_hosts(&istio(INGRESS), "pay.example");
    let mut cases = Cases::default();

    let first =
        "http: [{ match: [{ uri: { prefix: /pay } }], route: [], retries: { attempts: 0 } }, ";
    let behind = ingress
        + &edit(
            &virtual_service("pay.example", "public", ""),
            "http: [",
            first,
        );
    cases.add(&behind, MAYBE);
    cases.add(edit(&behind, UNSAFE, "route: []"), &[]);
    cases.add(
        edit(
            &behind,
            "{ uri: { prefix: /pay } }",
            "{ uri: { prefix: /pay }, port: 80 }",
        ),
        RETRIES,
    );

    cases.check();
}

#[test]
fn a_delegate_has_the_hosts_of_its_root() {
    let ingress = with_hosts(&istio(INGRESS), "pay.example");
    let mut cases = Cases::default();

    for (host, findings) in [("pay.example", RETRIES), ("www.example", &[])] {
        let root =
            format!("hosts: [{host}]\ngateways: [public]\nhttp: [{{ delegate: {{ name: d }} }}]");
        let delegate = resource("VirtualService", "d", &format!("http: [{{ {UNSAFE} }}]"));
        cases.add(
            ingress.clone() + &resource("VirtualService", "v", &root) + &delegate,
            findings,
        );
    }
    cases.check();
}

#[test]
fn a_virtual_service_counts_at_the_waypoint_of_its_service_and_not_in_envoy_gateway() {
    let mut cases = Cases::default();

    // At a waypoint, only the routes of its own Service count.
    for (host, findings) in [
        ("pay", RETRIES),
        ("pay.shop.svc.cluster.local", RETRIES),
        ("pay.other.svc.cluster.local", &[]),
        ("cart", &[]),
    ] {
        cases.add(istio(SERVICE) + &virtual_service(host, "", ""), findings);
    }

    // Envoy Gateway reads no `VirtualService`.
    cases.add(
        envoy_gateway() + &virtual_service("pay.example", "public", ""),
        &[],
    );
    cases.check();
}

#[test]
fn an_http_route_or_a_traffic_policy_counts_by_its_attachment_and_paths() {
    assert_http_routes_count_where_the_filter_sees_them();
    assert_traffic_policies_count_where_they_apply();
}

fn assert_http_routes_count_where_the_filter_sees_them() {
    const RETRY: &str = "retry: { attempts: 2 }";
    let (filter_on_route, mut cases) = (envoy_gateway(), Cases::default());
    let (filter_on_gateway, in_istio) = (
        edit(&filter_on_route, ON_ROUTE, ON_GATEWAY),
        istio(ON_GATEWAY),
    );

    // A filter on one route sees no other route. One on the Gateway sees all of that Gateway's.
    cases.add(filter_on_route + &route("old", "eg", "/pay", RETRY), &[]);
    for (gateway, prefix, findings) in [
        ("eg", "/pay/old", RETRIES),
        ("eg", "/cart", &[]),
        ("inner", "/pay", &[]),
    ] {
        cases.add(
            filter_on_gateway.clone() + &route("old", gateway, prefix, RETRY),
            findings,
        );
        cases.add(
            in_istio.clone() + &route("old", gateway, prefix, RETRY),
            findings,
        );
    }

    cases.check();
}

fn assert_traffic_policies_count_where_they_apply() {
    let filter_on_route = envoy_gateway();
    let (filter_on_gateway, in_istio) = (
        edit(&filter_on_route, ON_ROUTE, ON_GATEWAY),
        istio(ON_GATEWAY),
    );
    let mut cases = Cases::default();

    let traffic = |name, target: &str, count: u32| {
        resource(
            "BackendTrafficPolicy",
            name,
            &format!("{target}\nretry: {{ numRetries: {count} }}"),
        )
    };
    let on_cart = traffic("c", "targetRefs: [{ kind: HTTPRoute, name: cart }]", 2);

    // A policy's retries count where it applies, and a route's own replaces the Gateway's.
    cases.add(
        filter_on_route.clone() + &traffic("r", ON_ROUTE, 2),
        RETRIES,
    );
    cases.add(
        filter_on_route.clone() + &traffic("g", ON_GATEWAY, 2) + &traffic("r", ON_ROUTE, 0),
        &[],
    );
    cases.add(filter_on_route + &on_cart, &[]);

    // Only the route `cart` itself shows that it takes no covered path.
    cases.add(filter_on_gateway.clone() + &on_cart, MAYBE);
    cases.add(
        filter_on_gateway + &on_cart + &route("cart", "eg", "/cart", ""),
        &[],
    );

    // Istio reads no `BackendTrafficPolicy`.
    cases.add(in_istio + &traffic("g", ON_GATEWAY, 2), &[]);
    cases.check();
}

/// A filter on the Gateway `eg`, with a rule for each prefix.
fn with_rules(prefixes: &[&str], more: &str) -> String {
    let rules = prefixes.iter().enumerate().map(|(at, prefix)| {
        format!("{{ name: r{at}, match: {{ path: {{ prefix: {prefix} }} }} }}")
    });
    let defaults = "scope: [{ header: a }], on_abandoned: retain, fingerprint: { body: false, headers: [content-digest] }";
    let rules = rules.collect::<Vec<_>>().join(", ");
    let configuration = format!(
        "{{ store: {{ shared_data: {{}} }}, defaults: {{ {defaults}{more} }}, rules: [{rules}] }}"
    );
    plugin(
        "WasmPlugin",
        "idempotency",
        &format!("phase: STATS\n{ON_GATEWAY}"),
        &configuration,
    )
}

/// Whether the command reports this, such as `error[route-retries]`.
fn reports(text: &str, finding: &str) -> bool {
    let scratch = Scratch::new();
    Check::new([scratch.put("a.yaml", text)])
        .run()
        .out
        .contains(finding)
}

#[test]
fn a_path_prefix_takes_whole_segments_from_a_catch_all() {
    // The route for `/pay` takes `/pay/a`, but leaves `/payments` to the retrying catch-all.
    let rules = "parentRefs: [{ name: eg }]\nrules: [{ matches: [{ path: { value: /pay } }] }, { retry: { attempts: 2 } }]";
    for (prefixes, finding) in [
        (&["/payments"][..], "error[route-retries]"),
        (&["/payments", "/payouts"], "error[route-retries]"),
        (&["/pay/a", "/pay"], "warning[route-retries]"),
    ] {
        assert!(
            reports(
                &(with_rules(prefixes, "") + &resource("HTTPRoute", "r", rules)),
                finding
            ),
            "{prefixes:?}"
        );
    }
}

/// A patch that adds retries to all routes is an error. One for named routes or hosts may miss the
/// covered ones, so it is a warning.
#[test]
fn a_patch_of_routes_is_in_doubt_only_if_it_names_them() {
    for (host, finding) in [
        ("route: { action: ANY }", "error[route-retries]"),
        ("name: ''", "error[route-retries]"),
        ("route: { name: a }", "warning[route-retries]"),
        ("domainName: a", "warning[route-retries]"),
    ] {
        let patch =
            "patch: { operation: MERGE, value: { route: { retry_policy: { retry_on: 5xx } } } }";
        let spec = format!(
            "configPatches: [{{ applyTo: HTTP_ROUTE, match: {{ routeConfiguration: {{ vhost: {{ {host} }} }} }}, {patch} }}]"
        );
        assert!(
            reports(
                &(with_rules(&["/pay"], "") + &resource("EnvoyFilter", "e", &spec)),
                finding
            ),
            "{host}"
        );
    }
}

/// `detached_direct` sends a request straight to the cluster, so it skips its route's rewrite.
#[test]
fn a_rewrite_matters_only_where_direct_executions_pass() {
    let direct = with_rules(
        &["/pay"],
        ", execution: detached_direct, execute_timeout: 30s",
    );
    let filter = edit(&direct, "body: false", "body: true");
    for (prefix, is_skipped) in [("/pay", true), ("/cart", false)] {
        let http = format!(
            "http: [{{ match: [{{ uri: {{ prefix: {prefix} }} }}], rewrite: {{ uri: / }} }}]"
        );
        for routes in [
            resource("VirtualService", "v", &http),
            route("r", "eg", prefix, "filters: [{ type: URLRewrite }]"),
        ] {
            assert_eq!(
                reports(&(filter.clone() + &routes), "error[direct-skips]"),
                is_skipped,
                "{routes}"
            );
        }
    }
}

#[test]
fn a_variable_counts_in_the_retries_of_a_route_and_not_in_its_address_or_secret() {
    let mut cases = Cases::default();
    let unread: &[&str] = &["warning/unread-value"];

    for (settings, findings) in [
        ("retries: '${RETRIES}'", unread),
        ("route: [{ destination: { host: '${HOST}' } }]", &[]),
        (
            "headers: { request: { set: { x-token: '${TOKEN}' } } }",
            &[],
        ),
    ] {
        let spec = format!("hosts: [www.example]\ngateways: [public]\nhttp: [{{ {settings} }}]");
        let ingress = with_hosts(&istio(INGRESS), "pay.example");
        cases.add(ingress + &resource("VirtualService", "v", &spec), findings);
    }
    cases.check();
}

#[test]
fn a_value_of_another_shape_is_not_taken_for_an_absent_one() {
    // Each row has a resource's kind, its `spec`, and words of the finding.
    #[rustfmt::skip]
    let rows = [
        ("VirtualService", "http: [{ retries: 3 }]", "retries is not a map"),
        ("VirtualService", "http: [{ retries: { attempts: many } }]", "attempts is not a whole number"),
        ("VirtualService", "http: [{ retries: { retryOn: [5xx] } }]", "retryOn is not a string"),
        ("VirtualService", "http: [{ mirror: shadow }]", "mirror is not a map"),
        ("VirtualService", "http: [{ mirrors: shadow }]", "mirrors is not a list"),
        ("HTTPRoute", "rules: { retry: {} }", "rules is not a list"),
        ("HTTPRoute", "rules: [{ filters: [RequestMirror] }]", "filters is not a map"),
        ("GRPCRoute", "rules: [{ filters: [RequestMirror] }]", "filters is not a map"),
        ("BackendTrafficPolicy", "retry: { perRetry: 1s }", "perRetry is not a map"),
        ("EnvoyFilter", "configPatches: [{ patch: { value: { route: { retry_policy: 3 } } } }]", "retry_policy is not a map"),
        ("EnvoyPatchPolicy", "jsonPatches: [{ operation: add }]", "operation is not a map"),
    ];

    for (kind, spec, message) in rows {
        let scratch = Scratch::new();
        let file = scratch.put("a.yaml", &(istio(INGRESS) + &resource(kind, "v", spec)));

        Check::new([file])
            .strict()
            .run()
            .expect(exit::FINDINGS, message);
    }
}

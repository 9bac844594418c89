//! A gateway's retries are no finding where the files show that they can't resend a claimed
//! request.
//!
//! The gateway detaches `/pay`, with an execution listener for each route table. Its retries are
//! safe if each of these has the retry guard.

use testkit::manifests::{edit, resource};

use crate::detached_gateway::{envoy_gateway, istio};
use crate::harness::Cases;
use crate::unprotected::{self, ON_GATEWAY, ON_ROUTE, route};

/// The finding for retries that may send a claimed request again.
const RETRIES: &[&str] = &["error/route-retries"];
const CLUSTER_FILTERS: &[&str] = &["error/route-retries the route's cluster has http_filters"];
/// The two findings for a time limit on each try.
const PER_TRY: &[&str] = &[
    "error/route-retries each try has a time limit",
    "warning/route-retries gives up on an attempt",
];
const UNSAFE: &str = "retries: { attempts: 2, retryOn: 5xx }";
const TABLES: &[&str] = &["a", "b"];

fn virtual_service(settings: &str) -> String {
    let route = format!("{{ route: [{{ destination: {{ host: pay }} }}], {settings} }}");
    let spec = format!("hosts: [pay.example]\ngateways: [public]\nhttp: [{route}]");
    resource("VirtualService", "v", &spec)
}

fn traffic_policy(settings: &str) -> String {
    resource(
        "BackendTrafficPolicy",
        "b",
        &format!("{ON_GATEWAY}\n{settings}"),
    )
}

/// Breaks the guard of the last execution listener, by changing a word of its script.
fn with_edited_guard(files: &str) -> String {
    let (before, after) = files.rsplit_once("first_send").unwrap();
    format!("{before}edited{after}")
}

#[test]
fn safe_retries_on_istio_need_the_guard_in_every_listener() {
    let gateway = istio(TABLES);
    let retrying = virtual_service(UNSAFE);
    let mut cases = Cases::default();

    cases.add(gateway.clone() + &retrying, &[]);
    cases.add(gateway.clone() + &virtual_service(""), &[]);
    cases.add(with_edited_guard(&gateway) + &retrying, RETRIES);

    cases.check();
}

#[test]
fn safe_retries_on_envoy_gateway_need_the_guard_in_every_listener() {
    let gateway = envoy_gateway(TABLES);
    let mut cases = Cases::default();

    for retrying in [
        route("pay", "eg", "/pay", "retry: { codes: [503] }"),
        traffic_policy("retry: { numRetries: 2 }"),
    ] {
        cases.add(gateway.clone() + &retrying, &[]);
        cases.add(with_edited_guard(&gateway) + &retrying, RETRIES);
    }

    cases.check();
}

#[test]
fn a_rule_that_trusts_the_retries_is_left_out() {
    let trusting = r#""rules":[{"name":"refund","match":{"path":{"prefix":"/refund"}},"trust_route_retries":true},"#;
    let gateway = edit(&istio(TABLES), r#""rules":["#, trusting);
    let retrying = |prefix: &str| {
        virtual_service(&format!(
            "match: [{{ uri: {{ prefix: {prefix} }} }}], {UNSAFE}"
        ))
    };

    let mut cases = Cases::default();
    cases.add(gateway.clone() + &retrying("/pay"), &[]);
    cases.add(
        gateway + &retrying("/refund"),
        &["error/route-retries a rule has trust_route_retries"],
    );
    cases.check();
}

#[test]
fn retries_that_the_guard_cannot_stop_are_reported_on_istio() {
    let gateway = istio(TABLES);
    let mut cases = Cases::default();

    #[rustfmt::skip]
    let rows = [
        ("retries: { attempts: 2, retryOn: 5xx, perTryTimeout: 1s }", PER_TRY),
        ("retries: { attempts: 2, retryOn: connect-failure, perTryTimeout: 1s }", &PER_TRY[1..]),
        ("retries: { attempts: 2, retryOn: 5xx, perTryTimeout: 0s }", &[]),
        ("retries: { attempts: 2, retryOn: envoy-ratelimited }", &["error/route-retries retries every response that the guard has seen"]),
        ("mirror: { host: copy }", &["warning/mirroring"]),
        (
            &format!("{UNSAFE}, headers: {{ request: {{ set: {{ x-envoy-max-retries: '3' }} }} }}"),
            &["error/route-retries"; 2],
        ),
    ];
    for (settings, findings) in rows {
        cases.add(gateway.clone() + &virtual_service(settings), findings);
    }

    cases.check();
}

#[test]
fn on_istio_own_upstream_filters_count_if_their_patch_may_reach_the_service() {
    let gateway = istio(TABLES);
    let mut cases = Cases::default();

    for (selected, findings) in [
        ("service: pay.shop.svc.cluster.local", CLUSTER_FILTERS),
        ("portNumber: 80", CLUSTER_FILTERS),
        ("service: cart.shop.svc.cluster.local", &[]),
    ] {
        let value = "{ typed_extension_protocol_options: { HttpProtocolOptions: { http_filters: [{ name: own }] } } }";
        let patch = format!(
            "configPatches: [{{ applyTo: CLUSTER, match: {{ cluster: {{ {selected} }} }}, patch: {{ operation: MERGE, value: {value} }} }}]"
        );
        let files = gateway.clone() + &virtual_service(UNSAFE);
        cases.add(files + &resource("EnvoyFilter", "own", &patch), findings);
    }

    cases.check();
}

#[test]
fn retries_of_a_waypoint_behind_the_gateway_are_still_reported() {
    let labels = "labels: { istio.io/use-waypoint: w, istio.io/ingress-use-waypoint: 'true' }";
    let service =
        format!("---\nkind: Service\nmetadata: {{ name: pay, namespace: shop, {labels} }}\n");
    let in_mesh = edit(
        &virtual_service(UNSAFE),
        "[pay.example]\n  gateways: [public]",
        "[pay]",
    );

    let mut cases = Cases::default();
    cases.add(
        istio(TABLES) + &service + &in_mesh,
        &["warning/route-retries this Service's waypoint"],
    );
    cases.check();
}

/// The route `pay`, for `/pay` on the Gateway `eg`, with these settings.
fn pay(settings: &str) -> String {
    route("pay", "eg", "/pay", settings)
}

#[test]
fn retries_that_the_guard_cannot_stop_are_reported_on_envoy_gateway() {
    let gateway = envoy_gateway(TABLES);

    // Admission control and injected credentials give a route's cluster its own upstream filters.
    let admission = resource(
        "BackendTrafficPolicy",
        "a",
        &format!("{ON_ROUTE}\nadmissionControl: {{}}"),
    );
    let filtered = pay(
        "retry: {}, backendRefs: [{ name: pay, filters: [{ type: ExtensionRef, extensionRef: { kind: HTTPRouteFilter, name: f } }] }]",
    );

    let mut cases = Cases::default();
    #[rustfmt::skip]
    let rows = [
        (pay("retry: {}, timeouts: { backendRequest: 1s }"), PER_TRY),
        (pay("timeouts: { backendRequest: 1s }"), &[]),
        (traffic_policy("retry: { perRetry: { timeout: 1s } }"), PER_TRY),
        (traffic_policy("retry: {}\nadmissionControl: {}"), CLUSTER_FILTERS),
        (pay("retry: {}") + &admission, CLUSTER_FILTERS),
        (pay("") + &admission, &[]),
        (filtered.clone(), CLUSTER_FILTERS),
        (filtered.clone() + &resource("HTTPRouteFilter", "f", "credentialInjection: {}"), CLUSTER_FILTERS),
        (filtered + &resource("HTTPRouteFilter", "f", "urlRewrite: {}"), &[]),
    ];
    for (routes, findings) in rows {
        cases.add(gateway.clone() + &routes, findings);
    }

    cases.check();
}

#[test]
fn a_routes_own_traffic_policy_replaces_that_of_the_gateway() {
    let gateway = envoy_gateway(TABLES);
    let mut cases = Cases::default();

    let own_policy = resource(
        "BackendTrafficPolicy",
        "own",
        &format!("{ON_ROUTE}\nretry: {{}}"),
    );
    let on_route = edit(&gateway, ON_GATEWAY, ON_ROUTE) + &pay("");
    cases.add(
        on_route + &own_policy + &traffic_policy("admissionControl: {}"),
        &[],
    );

    cases.check();
}

#[test]
fn on_envoy_gateway_a_patch_of_a_cluster_counts_by_its_field() {
    let gateway = envoy_gateway(TABLES);
    let mut cases = Cases::default();

    // Each row has the field of a cluster that a patch adds, and the findings.
    #[rustfmt::skip]
    let rows = [
        ("/typed_extension_protocol_options/o/http_filters/0", CLUSTER_FILTERS),
        ("/upstream_config", &["error/route-retries how the route's cluster sends requests"]),
        ("/connect_timeout", &[]),
    ];
    for (path, findings) in rows {
        let patch = format!(
            "jsonPatches: [{{ type: envoy.config.cluster.v3.Cluster, name: c, operation: {{ op: add, path: {path} }} }}]"
        );
        let files = gateway.clone() + &pay("retry: {}");

        // Once the files have a patch, `validate` also warns that none sets the failure policy. It
        // does so for the filter and for the body reader.
        let findings = [findings, &["warning/failure-policy"; 2]].concat();
        cases.add(
            files + &resource("EnvoyPatchPolicy", "own", &patch),
            &findings,
        );
    }

    cases.check();
}

const SETS: &[&str] = &["error/route-retries sets an x-envoy-* header"];

#[test]
fn a_header_for_retries_is_reported_with_and_without_the_guard() {
    let modifier = |change: &str| {
        format!(
            "filters: [{{ type: RequestHeaderModifier, requestHeaderModifier: {{ {change} }} }}]"
        )
    };
    let set = modifier("set: [{ name: X-Envoy-Retry-On, value: 5xx }]");
    let add = modifier("add: [{ name: x-envoy-max-retries, value: '3' }]");
    let mut cases = Cases::default();

    let inline = edit(&unprotected::envoy_gateway(), ON_ROUTE, ON_GATEWAY);
    for gateway in [envoy_gateway(TABLES), inline] {
        #[rustfmt::skip]
        let rows = [
            ("/pay", set.clone(), SETS),
            ("/pay", format!("backendRefs: [{{ name: pay, {add} }}]"), SETS),
            ("/pay", modifier("remove: [x-envoy-max-retries]"), &["warning/route-retries removes"]),
            ("/pay", modifier("set: [{ name: x-team, value: a }]"), &[]),
            ("/cart", set.clone(), &[]),
        ];
        for (prefix, settings, findings) in rows {
            cases.add(
                gateway.clone() + &route("other", "eg", prefix, &settings),
                findings,
            );
        }
    }

    cases.check();
}

#[test]
fn on_istio_a_header_for_retries_is_reported_on_a_route_and_on_its_destination() {
    let mut cases = Cases::default();

    let headers = "headers: { request: { set: { x-envoy-retry-on: 5xx } } }";
    let on_route = virtual_service(&format!("retries: {{ attempts: 0 }}, {headers}"));
    let on_destination = edit(
        &virtual_service("retries: { attempts: 0 }"),
        "host: pay }",
        &format!("host: pay }}, {headers}"),
    );
    for gateway in [istio(TABLES), unprotected::istio(unprotected::INGRESS)] {
        cases.add(gateway.clone() + &on_route, SETS);
        cases.add(gateway + &on_destination, SETS);
    }

    cases.check();
}

#[test]
fn a_policy_on_a_route_that_no_covered_request_takes_is_no_finding() {
    // `useClientProtocol` needs the client's connection, which a detached request lacks.
    let on_route = format!("{ON_ROUTE}\nuseClientProtocol: true");
    let with_policy = envoy_gateway(TABLES) + &resource("BackendTrafficPolicy", "b", &on_route);

    let mut cases = Cases::default();
    cases.add(with_policy.clone() + &route("pay", "eg", "/blog", ""), &[]);
    cases.add(
        with_policy + &route("pay", "eg", "/pay", ""),
        &["error/execute-context"],
    );
    cases.check();
}

#[test]
fn a_policy_of_another_namespace_counts_only_if_the_gateway_admits_its_route() {
    let mut cases = Cases::default();

    // `SHOP` keeps the Gateway's namespace out of the replacement that moves the rest to `team`.
    let of_team = route("pay", "eg, namespace: SHOP", "/pay", "")
        + &resource(
            "EnvoyExtensionPolicy",
            "own",
            &format!("{ON_ROUTE}\nlua: []"),
        );
    let of_team = of_team
        .replace("namespace: shop", "namespace: team")
        .replace("SHOP", "shop");
    let inline = edit(&unprotected::envoy_gateway(), ON_ROUTE, ON_GATEWAY) + &of_team;
    for (from, findings) in [("Same", &[][..]), ("All", &["error/policy-conflict"])] {
        let listeners = format!(
            "listeners: [{{ name: http, port: 80, allowedRoutes: {{ namespaces: {{ from: {from} }} }} }}]"
        );
        cases.add(
            inline.clone() + &resource("Gateway", "eg", &listeners),
            findings,
        );
    }

    cases.check();
}

//! `validate` reports a route on which a covered path reaches a protected backend without the
//! filter.
//!
//! The resources are in the namespace `shop`, with one rule for `/pay`. Envoy Gateway's policy
//! targets only the route `pay` (`ON_ROUTE`), unless a test moves it to the Gateway `eg`
//! (`ON_GATEWAY`).

use testkit::exit;
use testkit::manifests::{buffer, edit, resource};

use crate::Scratch;
use crate::harness::{Cases, Check};
use crate::unprotected::{
    INGRESS, ON_GATEWAY, ON_ROUTE, SIDECAR, envoy_gateway, istio, route, with_hosts,
};

const TO_PAY: &str = "backendRefs: [{ name: pay }]";
const UNTARGETED: &[&str] =
    &["warning/bypassed the HTTPRoute other leads a covered path to the Service pay"];

/// The filter's policy, on a route that leads `/pay` to the Service `pay`.
fn protected_route() -> String {
    edit(
        &envoy_gateway(),
        "/pay } }], ",
        &format!("/pay }} }}], {TO_PAY}"),
    )
}

fn virtual_service(name: &str, host: &str, gateway: &str, routes: &str) -> String {
    let spec = format!("hosts: [{host}]\ngateways: [{gateway}]\nhttp: [{routes}]");
    resource("VirtualService", name, &spec)
}

/// A route of a `VirtualService` that leads this prefix to this host, without retries.
fn forward(prefix: &str, host: &str) -> String {
    format!(
        "{{ match: [{{ uri: {{ prefix: {prefix} }} }}], route: [{{ destination: {{ host: {host} }} }}], retries: {{ attempts: 0 }} }}"
    )
}

#[test]
fn a_route_outside_the_policys_targets_is_named() {
    let mut cases = Cases::default();

    // Each row has the Gateway, the prefix and the backends of a second route, and its findings.
    #[rustfmt::skip]
    let rows = [
        ("eg", "/pay/v2", TO_PAY, UNTARGETED),
        ("eg", "/", TO_PAY, UNTARGETED),
        ("internal", "/pay", TO_PAY, UNTARGETED),
        ("eg", "/cart", TO_PAY, &[]),
        ("eg", "/", "backendRefs: [{ name: web }]", &[]),
        ("eg", "/", "backendRefs: [{ name: pay, namespace: other }]", &[]),
        ("eg", "/", "filters: [{ type: RequestRedirect }]", &[]),
    ];
    for (gateway, prefix, backends, findings) in rows {
        let other = route("other", gateway, prefix, backends);
        cases.add(protected_route() + &other, findings);
    }

    cases.check();
}

#[test]
fn a_catch_all_route_is_no_bypass_if_it_takes_only_get_or_the_policy_targets_the_gateway() {
    let mut cases = Cases::default();

    let catch_all = route("other", "eg", "/", TO_PAY);
    let only_reads = edit(&catch_all, "{ path:", "{ method: GET, path:");
    cases.add(protected_route() + &only_reads, &[]);
    cases.add(
        edit(&protected_route(), ON_ROUTE, ON_GATEWAY) + &catch_all,
        &[],
    );

    cases.check();
}

#[test]
fn a_grpc_route_outside_the_policys_targets_is_named() {
    let mut cases = Cases::default();

    let calls = format!("parentRefs: [{{ name: eg }}]\nrules: [{{ {TO_PAY} }}]");
    cases.add(
        protected_route() + &resource("GRPCRoute", "calls", &calls),
        &["warning/bypassed the GRPCRoute calls"],
    );

    cases.check();
}

#[test]
fn a_route_that_another_filter_protects_is_no_bypass() {
    // `second` is a copy of the policy, under another name and for the route `other`.
    let first = envoy_gateway();
    let (policy, _) = first.split_once(&buffer()).unwrap();
    let second = edit(policy, "name: p, namespace", "name: q, namespace");
    let second = edit(&second, "name: pay", "name: other");
    let files = protected_route() + &route("other", "eg", "/", TO_PAY);

    let mut cases = Cases::default();
    cases.add(files.clone() + &second, &[]);

    // It doesn't help if its rule covers another path.
    cases.add(files + &edit(&second, "/pay", "/cart"), UNTARGETED);
    cases.check();
}

#[test]
fn a_route_whose_own_policy_displaces_the_gateways_is_named() {
    let files = edit(&protected_route(), ON_ROUTE, ON_GATEWAY);
    let own = |settings: &str| {
        resource(
            "EnvoyExtensionPolicy",
            "own",
            &format!("{ON_ROUTE}\nlua: []\n{settings}"),
        )
    };

    let mut cases = Cases::default();
    cases.add(
        files.clone() + &own(""),
        &[
            "error/policy-conflict",
            "warning/bypassed the EnvoyExtensionPolicy own replaces the filter's",
        ],
    );
    cases.add(files + &own("mergeType: JSONMerge"), &[]);
    cases.check();
}

#[test]
fn on_istio_another_host_or_gateway_is_named() {
    const OTHER_HOST: &[&str] = &["warning/rule-hosts the rules' hosts lack www.example"];

    // The rule covers only `pay.example`, so `www.example` must not lead `/pay` to the same
    // Service.
    let pay = virtual_service("pay", "pay.example", "public", &forward("/pay", "pay"));
    let files = with_hosts(&istio(INGRESS), "pay.example") + &pay;
    let www = |routes: &str| virtual_service("www", "www.example", "public", routes);
    let catch_all = forward("/", "pay.shop.svc.cluster.local");
    let denied = "{ match: [{ uri: { prefix: /pay } }], directResponse: { status: 403 } }";
    let delegating = |prefix: &str| {
        www(&format!(
            "{{ match: [{{ uri: {{ prefix: {prefix} }} }}], delegate: {{ name: d }} }}"
        )) + &resource(
            "VirtualService",
            "d",
            "http: [{ route: [{ destination: { host: pay.shop.svc.cluster.local } }] }]",
        )
    };
    let internal = resource(
        "Gateway",
        "internal",
        "selector: { istio: internalgateway }",
    );

    let mut cases = Cases::default();
    for (others, findings) in [
        (www(&catch_all), OTHER_HOST),
        (www(&forward("/", "web")), &[]),
        (www(&forward("/cart", "pay")), &[]),
        (www(&format!("{denied}, {catch_all}")), &[]),
        (delegating("/pay"), OTHER_HOST),
        (delegating("/cart"), &[]),
        (virtual_service("mesh", "pay", "mesh", &catch_all), &[]),
        (
            internal + &virtual_service("in", "pay.example", "internal", &catch_all),
            &["warning/bypassed its gateway lacks the filter"],
        ),
    ] {
        cases.add(files.clone() + &others, findings);
    }

    // A filter in the service's sidecar sees the requests of every host and gateway.
    cases.add(istio(SIDECAR) + &pay + &www(&catch_all), &[]);
    cases.check();
}

#[test]
fn the_charts_allow_warnings_entry_suppresses_the_bypass_warning() {
    let scratch = Scratch::new();
    let files = protected_route() + &route("other", "eg", "/", TO_PAY);
    let check = || {
        Check::new([scratch.put("a.yaml", &files)])
            .strict()
            .allow("on_failure")
    };

    check().run().expect(exit::FINDINGS, "[bypassed]");
    check()
        .allow("bypassed@HTTPRoute/shop/other")
        .run()
        .expect(0, "");
}

const API: &[&str] = &["warning/bypassed may rewrite /api to a covered path"];
const API_PAY: &[&str] = &["warning/bypassed may rewrite /api/pay to a covered path"];

/// The `filters` of a route or a backend that rewrite the path with this setting.
fn url_rewrite(path: &str) -> String {
    format!("filters: [{{ type: URLRewrite, urlRewrite: {{ path: {{ {path} }} }} }}]")
}

#[test]
fn a_rewrite_into_a_covered_path_is_named() {
    let files = edit(&protected_route(), ON_ROUTE, ON_GATEWAY);
    let mut cases = Cases::default();

    // Each row has a route's prefix, its rewrite, and the findings. The filter sees the path before
    // the rewrite.
    for (prefix, path, findings) in [
        ("/api", "replacePrefixMatch: /pay", API),
        ("/api", "replaceFullPath: /pay/now", API),
        ("/api/", "replacePrefixMatch: /", API_PAY),
        ("/api", "replacePrefixMatch: /p", &[]),
        ("/api", "replaceFullPath: /", &[]),
        ("/pay/v1", "replacePrefixMatch: /pay", &[]),
        ("/pay", "replacePrefixMatch: /", &[]),
    ] {
        let settings = format!("{TO_PAY}, {}", url_rewrite(path));
        cases.add(
            files.clone() + &route("api", "eg", prefix, &settings),
            findings,
        );
    }

    cases.check();
}

#[test]
fn a_backends_rewrite_is_named_only_for_the_protected_service_and_a_covered_method() {
    let files = edit(&protected_route(), ON_ROUTE, ON_GATEWAY);
    let mut cases = Cases::default();

    let to_pay = url_rewrite("replacePrefixMatch: /pay");
    let on_backend = route(
        "api",
        "eg",
        "/api",
        &format!("backendRefs: [{{ name: pay, {to_pay} }}]"),
    );
    cases.add(files.clone() + &on_backend, API);
    cases.add(
        files.clone() + &edit(&on_backend, "name: pay", "name: web"),
        &[],
    );
    cases.add(
        files.clone()
            + &edit(
                &on_backend,
                "{ path: { value",
                "{ method: GET, path: { value",
            ),
        &[],
    );

    cases.check();
}

#[test]
fn a_regex_rewrite_in_an_http_route_filter_is_named() {
    let files = edit(&protected_route(), ON_ROUTE, ON_GATEWAY);
    let mut cases = Cases::default();

    let extension = format!(
        "{TO_PAY}, filters: [{{ type: ExtensionRef, extensionRef: {{ kind: HTTPRouteFilter, name: f }} }}]"
    );
    for (substitution, findings) in [(r"/\1", API), (r"/cart/\1", &[])] {
        let regex = format!(
            "urlRewrite: {{ path: {{ replaceRegexMatch: {{ pattern: '^/api/(.*)', substitution: '{substitution}' }} }} }}"
        );
        cases.add(
            files.clone()
                + &route("api", "eg", "/api", &extension)
                + &resource("HTTPRouteFilter", "f", &regex),
            findings,
        );
    }

    cases.check();
}

/// The filter sees the path before the rewrite on a gateway, and after it in a sidecar.
#[test]
fn on_istio_a_rewrite_is_named_for_a_gateway_but_not_for_a_sidecar() {
    let mut cases = Cases::default();

    for (rewrite, findings) in [
        ("uri: /pay", API),
        ("uri: /", API_PAY),
        ("uriRegexRewrite: { match: api, rewrite: pay }", API),
        ("uri: /cart", &[]),
        ("authority: pay", &[]),
    ] {
        let api = edit(
            &forward("/api", "pay"),
            "retries",
            &format!("rewrite: {{ {rewrite} }}, retries"),
        );
        let service = virtual_service(
            "pay",
            "pay.example",
            "public",
            &format!("{api}, {}", forward("/pay", "pay")),
        );
        cases.add(istio(INGRESS) + &service, findings);
        cases.add(istio(SIDECAR) + &service, &[]);
    }

    cases.check();
}

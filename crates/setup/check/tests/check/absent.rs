//! A field that is absent, mistyped or unknown is not taken to be harmless.
//!
//! The resources are in the namespace `shop`, with one rule for `/pay`. Envoy Gateway's policy
//! targets the route `pay` of the Gateway `eg`, which the files leave out.

use testkit::exit;
use testkit::manifests::{edit, resource};

use crate::harness::{Cases, Check, Checked};
use crate::unprotected::{INGRESS, ON_GATEWAY, ON_ROUTE, envoy_gateway, istio, route, with_hosts};
use crate::{Scratch, read};

const HTTP: &str = "{ name: http, port: 80, protocol: HTTP }";
const HTTPS: &str = "{ name: https, port: 443, protocol: HTTPS }";

fn validate(text: &str) -> Checked {
    Check::new([Scratch::new().put("a.yaml", text)]).run()
}

/// The Gateway `eg`, of the class `c`.
fn gateway(listeners: &str) -> String {
    resource(
        "Gateway",
        "eg",
        &format!("gatewayClassName: c\nlisteners: [{listeners}]"),
    )
}

/// The shipped file, and these resources in its namespace `default`. The file has the filter on the
/// route `payments`, the `EnvoyProxy` `idempotency`, and patches for the listener
/// `default/eg/http`.
fn patched(others: &str) -> String {
    read("envoy/envoy-gateway/embedded.yaml")
        + &others.replace("namespace: shop", "namespace: default")
}

/// The finding for a route that serves every host.
const ANY: &[&str] = &["warning/rule-hosts has no hostnames"];

/// The resources of both meshes, with a route without `hostnames` and a rule for `pay.example`
/// only.
fn with_rule_for_one_host() -> [String; 2] {
    [
        envoy_gateway(),
        istio(ON_GATEWAY) + &route("pay", "eg", "/pay", ""),
    ]
    .map(|files| with_hosts(&files, "pay.example"))
}

#[test]
fn a_route_without_hostnames_serves_those_of_its_listeners() {
    let mut cases = Cases::default();

    for files in with_rule_for_one_host() {
        cases.add(&files, ANY);
        cases.add(
            edit(&files, "parentRefs:", "hostnames: []\n  parentRefs:"),
            ANY,
        );
        cases.add(
            edit(
                &files,
                "parentRefs:",
                "hostnames: [pay.example]\n  parentRefs:",
            ),
            &[],
        );
    }

    // With the Gateway in the files, its listeners' hostnames limit those of the route.
    let own = "{ name: a, hostname: pay.example }";
    let other = "{ name: b, hostname: www.example }";

    for files in with_rule_for_one_host() {
        cases.add(files.clone() + &gateway(HTTP), ANY);
        cases.add(files.clone() + &gateway(own), &[]);
        let both = files.clone() + &gateway(&format!("{own}, {other}"));
        cases.add(&both, &["warning/rule-hosts www.example"]);
        cases.add(
            edit(&both, "[{ name: eg }]", "[{ name: eg, sectionName: a }]"),
            &[],
        );
    }
    cases.check();
}

#[test]
fn a_route_that_only_redirects_may_serve_any_host() {
    let mut cases = Cases::default();

    for files in with_rule_for_one_host() {
        cases.add(
            edit(
                &files,
                "/pay } }],",
                "/pay } }], filters: [{ type: RequestRedirect }]",
            ),
            &[],
        );
    }
    cases.check();
}

#[test]
fn a_second_rule_without_hosts_helps_only_if_it_covers_the_routes_path() {
    let mut cases = Cases::default();

    for files in with_rule_for_one_host() {
        let beside = |path: &str| {
            let rule = format!(
                "{{ name: q, scope: [{{ header: a }}], on_abandoned: retain, match: {{ path: {{ prefix: {path} }} }} }}"
            );
            edit(&files, "retain }]", &format!("retain }}, {rule}]"))
        };
        cases.add(beside("/cart"), ANY);
        cases.add(beside("/pay"), &[]);
    }

    cases.check();
}

#[test]
fn without_routes_the_report_says_that_they_may_serve_more_hosts() {
    validate(&with_hosts(&istio(INGRESS), "pay.example")).expect(0, "more hosts than the rules");
}

#[test]
fn a_grpc_route_needs_a_rule_for_its_hosts_that_takes_calls() {
    // A call's path begins with its service, so the rule for `/pay` covers `pay.Payments`.
    let calls = |service: &str| {
        let rules = format!("rules: [{{ matches: [{{ method: {{ service: {service} }} }}] }}]");
        istio(ON_GATEWAY)
            + &resource(
                "GRPCRoute",
                "g",
                &format!("parentRefs: [{{ name: eg }}]\n{rules}"),
            )
    };

    let mut cases = Cases::default();
    cases.add(
        calls("pay.Payments"),
        &["warning/grpc-refused grpc: protect"],
    );
    cases.add(calls("cart.Carts"), &[]);
    cases.add(
        with_hosts(&calls("pay.Payments"), "a.test"),
        &["warning/rule-hosts", "warning/grpc-refused"],
    );
    cases.check();
}

#[test]
fn merged_gateways_take_neither_their_own_settings_nor_their_own_patches() {
    // `own` is a Gateway that names its own `EnvoyProxy`. Its class names `all`, which may merge.
    let named = edit(
        &gateway(HTTP),
        "listeners:",
        "infrastructure: { parametersRef: { name: idempotency } }\n  listeners:",
    );
    let own = named + &route("payments", "eg", "/payments", "");
    let class = resource(
        "GatewayClass",
        "c",
        "parametersRef: { kind: EnvoyProxy, name: all, namespace: shop }",
    );
    let proxy = |merges: bool| resource("EnvoyProxy", "all", &format!("mergeGateways: {merges}"));
    let for_class = |text: &str| {
        edit(
            text,
            "kind: Gateway, name: eg",
            "kind: GatewayClass, name: c",
        )
    };
    let (merged, apart) = (
        patched(&(own.clone() + &class + &proxy(true))),
        patched(&(own.clone() + &class + &proxy(false))),
    );

    let mut cases = Cases::default();

    // A merged Gateway ignores both its patches and its `EnvoyProxy`.
    cases.add(
        &merged,
        &[
            "error/patch-target target the GatewayClass",
            "error/policy-conflict mergeGateways",
        ],
    );

    // Without the class, the files don't show whether `all` applies.
    cases.add(
        patched(&(own + &proxy(true))),
        &[
            "warning/patch-target can't tell",
            "warning/policy-conflict can't tell",
        ],
    );
    cases.add(
        envoy_gateway() + &resource("EnvoyProxy", "own", "concurrency: 2") + &proxy(true),
        &["warning/policy-conflict can't tell"],
    );

    // Patches must target the class exactly if the Gateways are merged.
    cases.add(&apart, &[]);
    cases.add(
        for_class(&apart),
        &["warning/patch-target only with mergeGateways"],
    );
    cases.add(
        for_class(&edit(
            &merged,
            "infrastructure: { parametersRef: { name: idempotency } }",
            "",
        )),
        &[],
    );
    cases.check();
}

/// The shipped file, with its route and a Gateway that has these listeners.
fn with_listeners(listeners: &str) -> String {
    patched(&(gateway(listeners) + &route("payments", "eg", "/payments", "")))
}

#[test]
fn each_listener_of_the_filter_needs_its_patches() {
    let mut cases = Cases::default();

    let two = format!("{HTTP}, {HTTPS}");

    // The shipped patches reach only the listener `http`.
    cases.add(with_listeners(HTTP), &[]);
    cases.add(
        with_listeners(&HTTP.replace("http", "web")),
        &["error/patch-target name: default/eg/web"],
    );
    cases.add(
        with_listeners(&two),
        &["error/patch-target default/eg/https"],
    );
    cases.add(
        patched(&gateway(&two)),
        &["warning/patch-target route is not in these files"],
    );

    cases.check();
}

#[test]
fn a_listener_that_the_route_does_not_attach_to_needs_no_patches() {
    let two = format!("{HTTP}, {HTTPS}");
    let mut cases = Cases::default();

    cases.add(
        edit(
            &with_listeners(&two),
            "[{ name: eg }]",
            "[{ name: eg, sectionName: http }]",
        ),
        &[],
    );
    cases.add(
        edit(
            &with_listeners(&two),
            "[{ name: eg }]",
            "[{ name: eg, port: 80 }]",
        ),
        &[],
    );

    cases.check();
}

#[test]
fn a_tcp_listener_needs_no_patches() {
    let mut cases = Cases::default();

    cases.add(
        with_listeners(&format!(
            "{HTTP}, {{ name: db, port: 5432, protocol: TCP }}"
        )),
        &[],
    );

    cases.check();
}

#[test]
fn listeners_on_one_port_are_patched_under_the_name_of_the_first() {
    let mut cases = Cases::default();

    let on_same_port = "{ name: other, port: 80, protocol: HTTP, hostname: a.test }";
    cases.add(with_listeners(&format!("{HTTP}, {on_same_port}")), &[]);
    cases.add(
        with_listeners(&format!("{on_same_port}, {HTTP}")),
        &["error/patch-target default/eg/other"; 2],
    );

    cases.check();
}

#[test]
fn a_patch_must_name_its_listener_rightly_by_port_or_by_name() {
    let mut cases = Cases::default();

    cases.add(
        with_listeners(HTTP).replace("default/eg/http", "tcp-80"),
        &[],
    );
    cases.add(
        with_listeners(HTTP).replace("default/eg/http", "tcp-8080"),
        &["error/patch-target tcp-80 "],
    );
    cases.add(
        edit(
            &with_listeners(HTTP),
            "name: default/eg/http",
            "name: default/eg/htp",
        ),
        &["error/patch-target stop_iteration"],
    );

    cases.check();
}

#[test]
fn a_policy_on_one_listener_needs_the_gateway_to_have_it() {
    let mut cases = Cases::default();

    let section = edit(
        &envoy_gateway(),
        ON_ROUTE,
        "targetRefs: [{ kind: Gateway, name: eg, sectionName: https }]",
    );
    cases.add(
        section.clone() + &gateway(HTTP),
        &["error/not-inserted no section https"],
    );
    cases.add(section + &gateway(HTTPS), &[]);
    cases.check();
}

#[test]
fn a_set_with_a_mistyped_kind_or_only_a_reader_fails() {
    // The last resource is the filter, and the one before it is the body reader.
    let pair = istio(INGRESS);
    let (reader, filter) = pair.split_at(pair.rfind("---").unwrap());
    validate(&format!(
        "{reader}{}",
        edit(filter, "WasmPlugin", "WASMPLUGIN")
    ))
    .expect(exit::FINDINGS, "write kind: WasmPlugin");
    validate(&format!("{reader}{}", edit(filter, "spec:", "Spec:")))
        .expect(exit::FINDINGS, "error[no-filter]");
}

#[test]
fn a_misspelled_kind_is_an_error_and_a_real_one_that_no_check_reads_is_not() {
    let pair = istio(INGRESS);

    validate(&(pair.clone() + &resource("VirtualServices", "v", "")))
        .expect(exit::FINDINGS, "error[unknown-kind]");
    validate(&(pair.clone() + &resource("Ｇａｔｅｗａｙ", "g", "")))
        .expect(exit::FINDINGS, "in ASCII letters");
    validate(
        &(pair + &resource("XBackendTrafficPolicy", "x", "") + &resource("TCPRoute", "t", "")),
    )
    .expect(0, "ok");
}

#[test]
fn the_body_reader_may_have_a_file_of_its_own() {
    let pair = istio(INGRESS);
    let (reader, filter) = pair.split_at(pair.rfind("---").unwrap());

    let scratch = Scratch::new();
    Check::new([scratch.put("r.yaml", reader), scratch.put("f.yaml", filter)])
        .run()
        .expect(0, "ok");
}

#[test]
fn a_field_that_no_check_reads_is_named_as_not_checked() {
    let beside = |kind, spec| envoy_gateway() + &resource(kind, "n", spec);
    let excluded = "template: { metadata: { labels: { istio: ingressgateway }, annotations: { traffic.sidecar.istio.io/excludeInboundPorts: \"80\" } } }";
    let patches = read("envoy/istio/envoyfilter-embedded.yaml");

    // Each row has the files, and what the report must list as not checked.
    #[rustfmt::skip]
    let rows = [
        (beside("Gateway", "allowedListeners: {}"), "spec.allowedListeners of the kind Gateway"),
        (beside("Gateway", "listeners: [{ allowedRoutes: {} }]"), "spec.listeners.allowedRoutes"),
        (beside("GatewayClass", "controllerName: istio.io/gateway-controller"), "spec.controllerName"),
        (beside("EnvoyProxy", "provider: { kubernetes: { envoyDeployment: { patch: {} } } }"), "envoyDeployment.patch"),
        (beside("EnvoyProxy", "fieldOfTomorrow: 1"), "spec.fieldOfTomorrow"),
        (beside("ClientTrafficPolicy", "http3: {}"), "spec.http3"),
        (beside("HTTPRoute", "parentRefs: [{ kind: ListenerSet }]"), "the parent ListenerSet"),
        (istio(&format!("{INGRESS}\nmatch: [{{ ports: [{{ number: 80 }}] }}]")), "spec.match.ports"),
        (istio(INGRESS) + &resource("VirtualService", "v", "exportTo: [.]"), "spec.exportTo"),
        (istio(INGRESS) + &resource("Deployment", "d", excluded), "excludeInboundPorts"),
        (edit(&patches, "context: GATEWAY", "context: GATEWAY\n      proxy: { proxyVersion: a }"), "match.proxy"),
    ];

    for (text, what) in rows {
        let scratch = Scratch::new();
        let report = Check::new([scratch.put("a.yaml", &text)]).run_json().json();
        assert!(
            report["not_checked"].to_string().contains(what),
            "{what}: {report}"
        );
    }
}

#[test]
fn the_valid_resources_have_no_unchecked_field() {
    for text in [envoy_gateway(), istio(INGRESS)] {
        assert!(!validate(&text).expect(0, "ok").out.contains("of the kind"));
    }
}

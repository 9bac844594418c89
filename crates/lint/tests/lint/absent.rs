//! A field that is absent, mistyped or unknown is not taken to be harmless.
//!
//! `istio(..)` and `envoy_gateway()` are valid resources in the namespace `shop`, with one rule for
//! `/pay`. The latter attaches by the route `pay` to the Gateway `eg`, which it doesn't include. A
//! case lists all errors and warnings of its text as `SEVERITY/CODE WORDS`. The words are part of
//! the finding's message, advice or line.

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

#[test]
fn a_route_without_hostnames_serves_those_of_its_listeners() {
    const ANY: &[&str] = &["warning/rule-hosts has no hostnames"];
    let mut cases = Cases::default();
    let (own, other) = (
        "{ name: a, hostname: pay.example }",
        "{ name: b, hostname: www.example }",
    );

    for files in [
        envoy_gateway(),
        istio(ON_GATEWAY) + &route("pay", "eg", "/pay", ""),
    ] {
        // The rule covers one host, so the route must not serve any other.
        let files = with_hosts(&files, "pay.example");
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

        // The Gateway's listeners may limit the hosts in the route's place.
        cases.add(files.clone() + &gateway(HTTP), ANY);
        cases.add(files.clone() + &gateway(own), &[]);
        let both = files.clone() + &gateway(&format!("{own}, {other}"));
        cases.add(&both, &["warning/rule-hosts www.example"]);
        cases.add(
            edit(&both, "[{ name: eg }]", "[{ name: eg, sectionName: a }]"),
            &[],
        );

        // A route that only redirects reaches no service.
        cases.add(
            edit(
                &files,
                "/pay } }],",
                "/pay } }], filters: [{ type: RequestRedirect }]",
            ),
            &[],
        );

        // Another rule has no hosts, and helps only if it covers the route's path.
        let beside = |path: &str| {
            let rule = format!(
                "{{ name: q, scope: shared, on_abandoned: retain, match: {{ path: {{ prefix: {path} }} }} }}"
            );
            edit(
                &files,
                "retain }]",
                &format!("retain }}, {}]", rule.replace("shared", "[{ header: a }]")),
            )
        };
        cases.add(beside("/cart"), ANY);
        cases.add(beside("/pay"), &[]);
    }

    cases.check();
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

#[test]
fn each_listener_of_the_filter_needs_its_patches() {
    let pay = route("payments", "eg", "/payments", "");
    let with = |listeners: &str| patched(&(gateway(listeners) + &pay));
    let (two, mut cases) = (format!("{HTTP}, {HTTPS}"), Cases::default());

    // The shipped patches reach only the listener `http`.
    cases.add(with(HTTP), &[]);
    cases.add(
        with(&HTTP.replace("http", "web")),
        &["error/patch-target name: default/eg/web"],
    );
    cases.add(with(&two), &["error/patch-target default/eg/https"]);
    cases.add(
        patched(&gateway(&two)),
        &["warning/patch-target route is not in these files"],
    );

    // The route attaches only to that listener.
    cases.add(
        edit(
            &with(&two),
            "[{ name: eg }]",
            "[{ name: eg, sectionName: http }]",
        ),
        &[],
    );
    cases.add(
        edit(&with(&two), "[{ name: eg }]", "[{ name: eg, port: 80 }]"),
        &[],
    );

    // A TCP listener has no HTTP filters.
    cases.add(
        with(&format!(
            "{HTTP}, {{ name: db, port: 5432, protocol: TCP }}"
        )),
        &[],
    );

    // Listeners on one port become one in Envoy, under the name of the first.
    let on_same_port = "{ name: other, port: 80, protocol: HTTP, hostname: a.test }";
    cases.add(with(&format!("{HTTP}, {on_same_port}")), &[]);
    cases.add(
        with(&format!("{on_same_port}, {HTTP}")),
        &["error/patch-target default/eg/other"; 2],
    );

    // A patch may name a listener by its port, but the name must be right.
    cases.add(with(HTTP).replace("default/eg/http", "tcp-80"), &[]);
    cases.add(
        with(HTTP).replace("default/eg/http", "tcp-8080"),
        &["error/patch-target tcp-80 "],
    );
    cases.add(
        edit(&with(HTTP), "name: default/eg/http", "name: default/eg/htp"),
        &["error/patch-target stop_iteration"],
    );

    // A policy on one listener needs the Gateway to have it.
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

    // A kind that looks like a misspelling is an error, and a real one that no check reads is not.
    validate(&(pair.clone() + &resource("VirtualServices", "v", "")))
        .expect(exit::FINDINGS, "error[unknown-kind]");
    validate(&(pair.clone() + &resource("Ｇａｔｅｗａｙ", "g", "")))
        .expect(exit::FINDINGS, "in ASCII letters");
    validate(
        &(pair.clone()
            + &resource("XBackendTrafficPolicy", "x", "")
            + &resource("TCPRoute", "t", "")),
    )
    .expect(0, "ok");

    // The reader may have a file of its own.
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

    for text in [envoy_gateway(), istio(INGRESS)] {
        assert!(!validate(&text).expect(0, "ok").out.contains("of the kind"));
    }
}

//! The backstop refuses what the filter protects, and nothing else. The expected outcome of each
//! request is what a proxy with a working filter does.
//!
//! The chart's example covers POST and PATCH under `/payments`. A stale pod already has the
//! backstop, but still has the filter's settings for shadow mode.

use serde_json::{Value, json};

use testkit::merge::parse_yaml;
use testkit::mesh::{Proxy, Role};
use testkit::mesh_site::{HOST, Site, payment, resource};
use testkit::{Protocol, Request, ask, ask_until_decided, eventually, unique_key};

use crate::release::{Release, render, route_patch};

/// One rule for each way to cover a request or to let it pass. They precede the example's rule.
const RULES: &str = r#"
defaults: { scope: shared }
rules:
- { name: search, mode: "off", match: { path: { prefix: /payments/search } } }
- { name: internal, mode: "off", match: { hosts: [ internal.example.com ] } }
- { name: trial, mode: shadow, match: { path: { prefix: /payments/trial/ } } }
- { name: optional, missing_key: pass, match: { path: { prefix: /payments/optional } } }
- { name: calls, grpc: pass, match: { path: { prefix: /payments/calls } } }
- { name: orders, match: { methods: [ PUT ], path: { exact: /orders } } }
- { name: refunds, header: X-Refund, match: { path: { prefix: /refunds/ } } }
- { name: captures, match: { hosts: [ "*.shop.example" ], path: { regex: "/v[0-9]{1, 3}/capture" } } }
"#;

/// For each rule, paths that it just covers and paths that it just misses.
#[rustfmt::skip]
const PATHS: [&str; 21] = [
    "/payments", "/PAYMENTS/1", "/payments-old", "/payment", "/other?next=/payments",
    "/payments/search", "/payments/Search", "/payments/trial", "/payments/trial/1",
    "/payments/optional", "/orders", "/orders/", "/orders/1", "/refunds", "/refunds/1",
    "/refundsx", "/v1/capture", "/V1/capture/", "/v1/captured", "/other/a%20b", "/v1/.hidden",
];
/// Paths that the filter and the backstop may read differently.
#[rustfmt::skip]
const UNCLEAR_PATHS: [&str; 9] = [
    "//payments", "/%70ayments", "/%2570ayments", "/other/..;/payments", "/orders;v=1",
    "/payments/search/..;/1", "/payments/search/a%20b", "/payments/trial/a%20b", "/v1/%63apture",
];
#[rustfmt::skip]
const HOSTS: [&str; 6] = [
    HOST, "Payments.Example.com.:8080", "other.example.com", "eu.shop.example", "shop.example",
    "internal.example.com:81",
];
/// The same as [`UNCLEAR_PATHS`], for hosts.
const UNCLEAR_HOSTS: [&str; 2] = ["alice@payments.example.com", "other.example.com:x"];

/// The status of a request, and how often it ran together with its retry.
type Outcome = (u16, usize);
/// The retry is a replay.
const PROTECTED: Outcome = (200, 1);
/// The request is not protected, so its retry runs too.
const PASSED: Outcome = (200, 2);
/// The backstop answers, and nothing runs.
const REFUSED: Outcome = (503, 0);

async fn send_twice(site: &Site, pod: &Proxy, request: &Request) -> Outcome {
    // A header identifies the executions, because some requests have no key.
    let id = unique_key();
    let request = request.clone().header("x-case", &id);

    let first = ask(pod, Protocol::Http1, &request).await;
    ask_until_decided(pod, Protocol::Http1, &request).await;

    let runs = site
        .service
        .executions(|seen| seen.header("x-case") == Some(&id));
    (first.status, runs)
}

/// Each path with each host and with each method, and one path with and without gRPC.
fn requests() -> Vec<Request> {
    let mut requests = Vec::new();
    for path in PATHS.into_iter().chain(UNCLEAR_PATHS) {
        for host in HOSTS.into_iter().chain(UNCLEAR_HOSTS) {
            requests.push(Request::post(path).authority(host).body("amount=1"));
        }
        for method in ["GET", "PATCH", "PUT", "DELETE"] {
            requests.push(Request::new(method, path).authority(HOST));
        }
    }

    let call = Request::post("/payments/calls").authority(HOST);
    requests.push(call.clone().header("content-type", "application/grpc"));
    requests.push(call);
    requests
}

/// A gateway with [`RULES`], whose one route takes every request.
async fn gateway() -> Release {
    let values = json!({"filter": parse_yaml(RULES), "hosts": [HOST, "internal.example.com"]});
    let mut release = Release::install(Role::Gateway, values).await;

    let cluster = &mut release.site.cluster;
    let mut routes = cluster.all("VirtualService").next().unwrap().clone();
    let destinations = routes["spec"]["http"][0]["route"].take();
    routes["spec"]["http"] = json!([{"route": destinations}]);
    routes["spec"]["hosts"] = json!(["*"]);
    cluster.apply([routes]);
    release
}

/// The release's two plugins, with shadow mode in place of `enforce`.
fn plugins_in_shadow_mode(release: &Release) -> Vec<Value> {
    let mut plugins: Vec<_> = release.site.cluster.all("WasmPlugin").cloned().collect();
    for plugin in &mut plugins {
        if let Some(defaults) = plugin.pointer_mut("/spec/pluginConfig/defaults") {
            defaults["mode"] = json!("shadow");
        }
    }
    plugins
}

/// A proxy that has the backstop, but has kept its settings from before the change to `enforce`.
async fn stale_pod(release: &Release) -> Proxy {
    release.pod_with(plugins_in_shadow_mode(release)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backstop_refuses_the_requests_that_the_filter_protects() {
    let release = gateway().await;
    let (only_filter, both, only_backstop, stale) = tokio::join!(
        release.pod_without("EnvoyFilter", "idempotency-backstop"),
        release.pod(),
        release.pod_without("WasmPlugin", "idempotency"),
        stale_pod(&release),
    );

    let mut refused = 0;
    let mut passed = 0;
    for request in requests() {
        let is_clear = !UNCLEAR_PATHS.contains(&request.path.as_str())
            && !UNCLEAR_HOSTS.contains(&request.authority.as_str());

        for has_key in [true, false] {
            let send = async |pod| {
                let mut request = request.clone();
                if has_key {
                    // The rule "refunds" reads its key from `x-refund`.
                    request = request.key(unique_key()).header("x-refund", unique_key());
                }
                send_twice(&release.site, pod, &request).await
            };
            let (wanted, with_both, without_filter, in_shadow) = tokio::join!(
                send(&only_filter),
                send(&both),
                send(&only_backstop),
                send(&stale)
            );

            let case = format!("{request:?}, has a key: {has_key}");
            // Beside a working filter, the backstop changes nothing.
            assert_eq!(with_both, wanted, "{case}");
            // An upgrade keeps the earlier module at first, which lets these pass.
            if ["PUT", "DELETE"].contains(&request.method.as_str())
                && !request.path.starts_with("/orders")
            {
                assert!(!is_clear || without_filter == PASSED, "{case}");
                continue;
            }
            // Alone, it must agree with the filter. For an unclear request it may refuse too much
            // if there is a key, and too little if there is none.
            if wanted != PASSED && (is_clear || has_key) {
                assert_eq!(without_filter, REFUSED, "{case}");
                if wanted == PROTECTED {
                    assert_eq!(in_shadow, REFUSED, "{case}");
                }
                refused += 1;
            } else if wanted == PASSED && (is_clear || !has_key) {
                assert_eq!(without_filter, PASSED, "{case}");
                assert_eq!(in_shadow, PASSED, "{case}");
                passed += 1;
            }
        }
    }
    // The requests must include many of both kinds, or the comparison would show little.
    assert!(refused > 100 && passed > 100, "{refused} and {passed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backstop_follows_the_metadata_of_a_route() {
    let mut release = gateway().await;

    // A route's metadata turns the filter off, or chooses one of `RULES`, whatever the path is.
    for (metadata, path, wanted) in [
        (json!({"off": true}), "/payments", PASSED),
        (json!({"rule": "trial"}), "/payments", PASSED),
        (json!({"rule": "orders"}), "/other", REFUSED),
    ] {
        let value = json!({"metadata": {"filter_metadata": {"idempotency": metadata}}});
        let spec = route_patch("GATEWAY", &value);
        let marks = resource("EnvoyFilter", "istio-system", "marks", spec);
        release.site.cluster.apply([marks]);

        let (lacks_filter, stale) = tokio::join!(
            release.pod_without("WasmPlugin", "idempotency"),
            stale_pod(&release)
        );
        for pod in [lacks_filter, stale] {
            let request = Request::post(path).authority(HOST);
            let outcome = send_twice(&release.site, &pod, &request).await;
            assert_eq!(outcome, wanted, "{metadata}");
        }
    }
}

/// Sends a new payment and its retry, and then stops the pod.
async fn pay(release: &Release, pod: Proxy) -> Outcome {
    send_twice(&release.site, &pod, &payment(&unique_key())).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_or_a_waypoint_that_is_still_in_shadow_mode_refuses_payments() {
    for role in [Role::Sidecar, Role::Waypoint] {
        let release = Release::install(role, json!({"detached": true})).await;

        let pod = stale_pod(&release).await;
        assert_eq!(pay(&release, pod).await, REFUSED, "{role:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_release_in_shadow_mode_stops_no_payment() {
    let release = Release::install(Role::Gateway, json!({})).await;

    // A second release adds its filter in shadow mode, behind the first by its lower priority.
    let mut later = plugins_in_shadow_mode(&release);
    for plugin in &mut later {
        let name = plugin["metadata"]["name"].as_str().unwrap();
        plugin["metadata"]["name"] = json!(format!("later-{name}"));
        plugin["spec"]["priority"] = json!(plugin["spec"]["priority"].as_i64().unwrap() - 5);
    }

    let pod = release.pod_with(later).await;
    let outcome = send_twice(&release.site, &pod, &payment(&unique_key())).await;
    assert_eq!(outcome, PROTECTED);
    eventually("the later filter has seen it", async || {
        pod.metric("shadow.executed").await > 0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_a_waypoint_the_backstop_spares_other_services() {
    // The payment goes to the Service "payments", whose name is only a part of these.
    let values = json!({"services": ["orders", "old-payments", "payments-old"]});
    let release = Release::install(Role::Waypoint, values).await;

    let pod = release.pod().await;
    assert_eq!(pay(&release, pod).await, PASSED);
}

#[tokio::test(flavor = "multi_thread")]
async fn on_envoy_gateway_the_backstop_covers_only_the_filters_routes() {
    // The payment's route is "payments", and an empty list means all routes.
    for (routes, with_filter, without_filter) in [
        (json!([]), PROTECTED, REFUSED),
        (json!(["orders", "payments"]), PROTECTED, REFUSED),
        (json!(["pay"]), PASSED, PASSED),
    ] {
        let values = json!({"routes": routes, "envoyGateway": {"backstop": ["default/eg/http"]}});
        let release = Release::install(Role::EnvoyGateway, values).await;

        let whole = release.pod().await;
        assert_eq!(pay(&release, whole).await, with_filter, "{routes}");

        let lacks_filter = release
            .pod_without("EnvoyExtensionPolicy", "idempotency")
            .await;
        assert_eq!(
            pay(&release, lacks_filter).await,
            without_filter,
            "{routes}"
        );
    }
}

#[test]
fn a_backstop_with_many_paths_stays_far_below_the_resource_size_limit() {
    let paths: Vec<_> = (0..200).map(|at| format!("/api/v1/kind{at}/")).collect();
    let values = json!({"paths": paths, "filter": {"defaults": {"missing_key": "pass"}}});

    let size = render(Role::Gateway, &values).len();
    // By default, etcd takes resources of up to 1.5 MB. The whole chart stays near a quarter of
    // that.
    assert!(size < 400_000, "{size} bytes");
}

/// The chart still renders, so that its Job can run `validate` and name the mistake.
#[test]
fn a_malformed_rule_is_left_to_validate() {
    for mistake in [
        "match: { path: { prefx: /a } }",
        "match: { path: /a }",
        "match: { methods: POST }",
        "key: { from: [ header ] }",
        "key: header",
    ] {
        let values = parse_yaml(&format!(
            "filter: {{ rules: [ {{ name: a, {mistake} }} ] }}"
        ));
        let manifests = render(Role::Gateway, &values);
        assert!(
            manifests.contains("name: idempotency-validate"),
            "{mistake}"
        );
    }
}

#[test]
fn only_a_release_that_enforces_has_a_backstop() {
    // Only the backstop has a statistic of this name.
    let has_backstop = |role, values: &Value| {
        let mut values = values.clone();
        values["allowWarnings"] = json!(["scope-forgeable", "no-backstop"]);
        render(role, &values).contains("unseen.backstop")
    };
    // Envoy's regex engine, RE2, can't read this. A backstop with it would break the listener.
    let beyond_re2 = json!({"name": "word", "match": {"path": {"regex": r"/\<pay"}}});

    // Each row has the values, and whether they give a backstop.
    for (mut values, is_wanted) in [
        (json!({}), true),
        (json!({"enabled": false}), false),
        (json!({"filter": {"defaults": {"mode": "shadow"}}}), false),
        (json!({"filter": {"rules": [beyond_re2]}}), false),
    ] {
        for role in [Role::Gateway, Role::Sidecar, Role::Waypoint] {
            assert_eq!(has_backstop(role, &values), is_wanted, "{role:?} {values}");
        }

        // On Envoy Gateway, the values must also name the listeners.
        values["envoyGateway"] = json!({"backstop": []});
        assert!(!has_backstop(Role::EnvoyGateway, &values), "{values}");
        values["envoyGateway"] = json!({"backstop": ["default/eg/http"]});
        assert_eq!(has_backstop(Role::EnvoyGateway, &values), is_wanted);
    }
}

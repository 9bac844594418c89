//! A mistake on a route is an error if a rule covers the route, a warning if one may, and otherwise
//! no finding.
//!
//! The usual mistake is a retry after a 5xx, which the rules trust. A rule covers POST and PATCH, and every spelling of
//! its path, such as `/REST/` or `//rest`. Findings of `scope-forgeable` are ignored.

use serde_json::{Value, json};
use testkit::deep_merge;
use testkit::manifests::edit;
use testkit::merge::parse_yaml;

use crate::harness::Cases;
use crate::read;

const MANAGER: &str = "/static_resources/listeners/0/filter_chains/0/filters/0/typed_config";
/// No finding, as when no covered request takes the retrying route.
const NO: &[&str] = &[];
/// The findings if one does.
const YES: &[&str] = &["error/route-retries 5xx"];

/// `envoy/embedded.yaml` with these inline rules and virtual hosts.
fn file(rules: &[Value], hosts: &[Value]) -> String {
    let mut file = parse_yaml(&read("envoy/embedded.yaml"));
    let manager = file.pointer_mut(MANAGER).unwrap();
    let plugin = json!({"store": {"shared_data": {}}, "defaults": {"scope": [{"header": "a"}], "trust_route_retries": true}, "rules": rules});
    manager["http_filters"][0]["typed_config"]["config"]["configuration"]["value"] =
        plugin.to_string().into();
    manager["route_config"]["virtual_hosts"] = hosts.into();
    file.to_string()
}

/// A rule named `p`, with this `match`.
fn rule(covers: Value) -> Value {
    json!({"name": "p", "match": covers})
}

fn host(domain: &str, routes: &[Value]) -> Value {
    json!({"name": domain, "domains": [domain], "routes": routes})
}

/// A route with this condition, and without a mistake.
fn plain(condition: Value) -> Value {
    json!({"match": condition, "route": {"cluster": "payments"}})
}

fn with(mut route: Value, more: Value) -> Value {
    deep_merge(&mut route, &more);
    route
}

fn retrying(condition: Value) -> Value {
    with(
        plain(condition),
        json!({"route": {"retry_policy": {"retry_on": "5xx"}}}),
    )
}

fn prefix(text: &str) -> Value {
    json!({"prefix": text})
}

fn regex(text: &str) -> Value {
    json!({"safe_regex": {"regex": text}})
}

/// A route's condition on the method.
fn method(condition: Value) -> Value {
    json!({"prefix": "/", "headers": [with(json!({"name": ":method"}), condition)]})
}

fn authority(host: &str) -> Value {
    json!({"prefix": "/", "headers": [{"name": ":authority", "string_match": {"exact": host}}]})
}

#[test]
fn a_route_is_compared_with_the_paths_and_methods_of_a_rule() {
    let (rest, pay, versioned) = (
        prefix("/rest/"),
        json!({"exact": "/pay"}),
        json!({"regex": "/v[0-9]+/pay/[^/]+"}),
    );
    let spaced = json!({"regex": "/my pay"});
    let template = |text: &str| json!({"path_match_policy": {"typed_config": {"@type": "x.UriTemplateMatchConfig", "path_template": text}}});
    let mut cases = Cases::default();

    // Each row has the rule's path, the condition of a retrying route, and the findings.
    #[rustfmt::skip]
    let rows = [
        (&rest, regex("/auth/(verify|callback)"), NO),
        (&rest, regex("/users/[^/]+"), NO),
        (&rest, regex("/(auth|rest)/x"), YES),
        (&rest, regex("/auth/x|/rest/[0-9]{3}"), YES),
        (&rest, regex(r".*\.png"), YES),
        (&rest, regex(r"/\pL+/x"), &["warning/route-retries too complex"]),
        (&rest, prefix("/REST/"), YES),
        (&rest, prefix("/%72est/"), YES),
        (&rest, prefix("//rest"), YES),
        (&rest, prefix("/rest;v=1/"), YES),
        (&rest, prefix("/%73est/"), NO),
        (&rest, prefix("/restore"), NO),
        (&rest, json!({"path": "/rest"}), YES),
        (&rest, json!({"path_separated_prefix": "/re"}), NO),
        (&rest, json!({"path_separated_prefix": "/rest"}), YES),
        (&rest, json!({"connect_matcher": {}}), NO),
        (&rest, template("/users/{id}/**"), NO),
        (&rest, template("/{api}/{file=**}"), YES),
        (&rest, json!({"path_match_policy": {}}), &["warning/route-retries its path is not checked"]),
        (&rest, method(json!({"string_match": {"exact": "GET"}})), NO),
        (&rest, method(json!({"string_match": {"safe_regex": {"regex": "GET|PURGE"}}})), NO),
        (&rest, method(json!({"exact_match": "PUT"})), YES),
        (&rest, method(json!({"exact_match": "POST"})), YES),
        (&rest, method(json!({"exact_match": "GET", "invert_match": true})), YES),
        (&rest, method(json!({"range_match": {}})), &["warning/route-retries :method"]),
        (&rest, json!({"prefix": "/", "headers": [{"name": "x-canary"}]}), YES),
        (&rest, authority("a.test"), YES),
        (&pay, prefix("/pay/"), YES),
        (&pay, prefix("/pay/x"), NO),
        (&pay, regex(r".*\.png"), &["warning/route-retries /pay;.png"]),
        (&pay, regex("/[^/]+/pay"), &["warning/route-retries other spellings"]),
        (&spaced, prefix("/"), YES),
        (&spaced, prefix("/my%20pay"), YES),
        (&spaced, prefix("/my_pay"), NO),
        (&versioned, prefix("/v2/pay"), YES),
        (&versioned, prefix("/vx/pay"), NO),
        (&versioned, prefix("/static/"), NO),
        (&versioned, regex("/v[2-3]/[a-z]+/7"), YES),
    ];

    for (path, condition, findings) in rows {
        let routes = [retrying(condition), plain(prefix("/"))];
        cases.add(
            file(&[rule(json!({"path": path}))], &[host("*", &routes)]),
            findings,
        );
    }
    cases.check();
}

/// A rule for all paths below `/rest/`.
fn rest() -> Value {
    rule(json!({"path": prefix("/rest/")}))
}

/// A route that takes all paths, and retries after a 5xx.
fn all() -> Value {
    retrying(prefix("/"))
}

#[test]
fn a_route_gets_only_what_earlier_routes_rules_and_other_hosts_leave() {
    a_route_counts_only_if_a_covered_request_reaches_it();
    an_earlier_rule_that_is_off_exempts_only_the_exact_spelling_of_its_path();
    another_virtual_host_counts_only_if_it_can_get_the_host_of_the_rule();
}

fn a_route_counts_only_if_a_covered_request_reaches_it() {
    let metadata =
        |settings: Value| json!({"metadata": {"filter_metadata": {"idempotency": settings}}});
    let disabled = json!({"typed_per_filter_config": {"idempotency": {"disabled": true}}});
    let hedging = json!({"route": {"hedge_policy": {"hedge_on_per_try_timeout": true}, "request_mirror_policies": [{}]}});
    let small = || json!({"request_body_buffer_limit": 10});
    let mut cases = Cases::default();

    // Each row has the routes in their order, and the findings under a rule for `/rest/`.
    #[rustfmt::skip]
    let rows = [
        (vec![plain(prefix("/")), retrying(prefix("/rest/"))], NO),
        (vec![plain(regex("/rest/.*")), retrying(prefix("/rest/a"))], NO),
        (vec![plain(json!({"prefix": "/", "headers": [{"name": "x-canary"}]})), all()], YES),
        (vec![plain(method(json!({"exact_match": "POST"}))), all()], YES),
        (vec![plain(json!({"path": "/rest/"})), all()], YES),
        (vec![plain(authority("a.test")), all()], YES),
        (vec![plain(json!({"path": "/rest"})), retrying(regex("/rest(/[0-9]+/capture)?"))], YES),
        (vec![plain(regex("/rest/[a-x]")), retrying(regex("/rest/[a-y]"))], YES),
        (vec![plain(prefix("/rest/")), all()], &["warning/route-retries other spellings"]),
        (vec![with(all(), metadata(json!({"off": true})))], NO),
        (vec![with(all(), disabled)], NO),
        (vec![with(retrying(prefix("/x")), metadata(json!({"rule": "p"})))], YES),
        (vec![with(plain(regex("/a|/b")), hedging.clone()), plain(prefix("/"))], NO),
        (vec![with(plain(prefix("/")), hedging)], &["error/hedging", "warning/mirroring"]),
        (vec![with(plain(prefix("/x")), small()), plain(prefix("/"))], NO),
        (vec![with(plain(prefix("/")), small())], &["error/buffer-limit"]),
        (vec![plain(regex("/a|/b"))], &["warning/rule-unrouted"]),
    ];

    for (routes, findings) in rows {
        cases.add(file(&[rest()], &[host("*", &routes)]), findings);
    }
    cases.check();
}

fn an_earlier_rule_that_is_off_exempts_only_the_exact_spelling_of_its_path() {
    let mut cases = Cases::default();

    let off = json!({"name": "search", "mode": "off", "match": {"path": prefix("/rest/search")}});
    for (path, findings) in [("/rest/search/", NO), ("/rest/Search/", YES)] {
        cases.add(
            file(
                &[off.clone(), rest()],
                &[host("*", &[retrying(prefix(path)), plain(prefix("/"))])],
            ),
            findings,
        );
    }
    cases.check();
}

fn another_virtual_host_counts_only_if_it_can_get_the_host_of_the_rule() {
    let mut cases = Cases::default();

    // The first virtual host is the rule's, and has no mistake. The second has the row's domain,
    // and retries.
    for (domain, findings) in [
        ("www.example.com", NO),
        ("*.example.org", NO),
        ("API.example.com:8443", YES),
        ("*", &["warning/route-retries with a port"]),
    ] {
        let hosts = [
            host("api.example.com", &[plain(prefix("/"))]),
            host(domain, &[all()]),
        ];
        cases.add(
            file(&[rule(json!({"hosts": ["api.example.com"]}))], &hosts),
            findings,
        );
    }
    cases.check();
}

#[test]
fn a_routes_condition_on_the_host_is_compared_with_the_hosts_of_the_rule() {
    let mut cases = Cases::default();

    for (name, findings) in [
        ("a.test", YES),
        ("b.test", &["warning/route-retries on the host"]),
    ] {
        let routes = [retrying(authority(name)), plain(prefix("/"))];
        cases.add(
            file(&[rule(json!({"hosts": ["a.test"]}))], &[host("*", &routes)]),
            findings,
        );
    }
    cases.check();
}

#[test]
fn a_virtual_host_with_a_matcher_in_place_of_routes_gets_a_warning() {
    let mut cases = Cases::default();

    let chosen =
        json!({"domains": ["*"], "matcher": {"on_no_match": {"action": {"typed_config": all()}}}});
    cases.add(
        file(&[rest()], &[chosen]),
        &["warning/route-retries matcher"],
    );
    cases.check();
}

#[test]
fn one_mistake_is_found_among_many_rules_and_routes() {
    // The regex of the earlier rule `r7` matches the only path of the rule `late`.
    let rules = (0..300).map(
        |at| json!({"name": format!("r{at}"), "match": {"path": {"regex": format!("/v[0-9]+/r{at}/[^/]+")}}}),
    );
    let mut rules: Vec<Value> = rules.collect();
    rules.push(json!({"name": "late", "match": {"path": {"exact": "/v1/r7/x"}}}));

    // No rule covers `/v1/s…`, so only the last route's retries count.
    let routes = (0..300).flat_map(|at| {
        [
            retrying(regex(&format!("/v1/s{at}/.*"))),
            plain(prefix(&format!("/v1/r{at}/"))),
        ]
    });
    let routes: Vec<Value> = routes.chain([retrying(prefix("/v2/r299"))]).collect();

    let mut cases = Cases::default();
    cases.add(
        file(&rules, &[host("*", &routes)]),
        &[
            "error/route-retries",
            "warning/rule-unreachable r7 comes first",
        ],
    );
    cases.check();
}

#[test]
fn a_setting_that_many_routes_take_has_one_finding() {
    // 27 routes inherit the setting from their virtual host. The finding names one "and 26 more".
    let routes = (0..27).map(|at| {
        format!(
            "\n              - {}",
            plain(prefix(&format!("/payments/{at}/")))
        )
    });
    let with_routes = |file: &str, setting: &str| {
        let routes = format!(
            "{setting}\n              routes:{}",
            routes.clone().collect::<String>()
        );
        edit(
            &read(file),
            "routes:\n              - match",
            &format!("{routes}\n              - match"),
        )
    };

    let mut cases = Cases::default();
    for file in ["envoy/embedded.yaml", "envoy/detached.yaml"] {
        cases.add(
            with_routes(file, "retry_policy: { retry_on: 5xx }"),
            &["error/route-retries and 26 more"],
        );
        cases.add(
            with_routes(file, "request_mirror_policies: [{}]"),
            &["warning/mirroring request_mirror"],
        );
    }

    let timed = "retry_policy:\n                retry_on: 5xx\n                per_try_timeout: 1s";
    cases.add(
        with_routes("envoy/embedded.yaml", timed),
        &[YES[0], "warning/route-retries per_try_timeout: 1s"],
    );
    cases.check();
}

#[test]
fn a_regex_with_a_space_is_reached_behind_another_rule() {
    let rules = [("plain", "/pay"), ("spaced", "/my pay")]
        .map(|(name, regex)| json!({"name": name, "match": {"path": {"regex": regex}}}));

    let mut cases = Cases::default();
    cases.add(file(&rules, &[host("*", &[plain(prefix("/"))])]), NO);
    cases.check();
}

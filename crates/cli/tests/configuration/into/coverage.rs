//! A rule that covers less than it seems to gets a warning, whose advice leads to one execution.
//!
//! `DETACHED_RULE` covers POST below `/payments`. A request escapes the rule if its path is changed
//! before the filter. It also escapes if its path is changed after the filter, or if it takes
//! another listener: those two cases get the warning `[bypassed]`.

use serde_json::{Value, json};
use testkit::cli::run_in;
use testkit::manifests::edit;
use testkit::merge::parse_yaml;
use testkit::scratch::Scratch;
use testkit::{FakeService, Request, exit, unique_key};

use super::insert;
use super::protected::{DETACHED_RULE, Protected, send, shop};

/// A bootstrap with the one listener `ingress`, which sends all paths to the cluster `shop`.
const PLAIN: &str = "static_resources:
  listeners:
  - name: ingress
    address:
      socket_address: { address: 127.0.0.1, port_value: 10000 }
    filter_chains:
    - filters:
      - name: manager
        typed_config:
          '@type': type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: shop
          route_config:
            virtual_hosts:
            - name: shop
              domains: ['*']
              routes:
              - { match: { prefix: / }, route: { cluster: shop } }
          http_filters:
          - name: router
            typed_config:
              '@type': type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
  clusters:
  - name: shop
    load_assignment:
      cluster_name: shop
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 3000 } } }
";
/// A Lua filter named `cut`, which removes `/api` from the start of a path.
const CUTTING_SCRIPT: &str = "          - name: cut
            typed_config:
              '@type': type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
              default_source_code:
                inline_string: |
                  function envoy_on_request(handle)
                    handle:headers():replace(':path', (handle:headers():get(':path'):gsub('^/api', '')))
                  end
";

fn with_script() -> String {
    let router = "          - name: router";
    edit(PLAIN, router, &format!("{CUTTING_SCRIPT}{router}"))
}

/// Returns a rule for `/payments`, and a second one for `/api/payments`.
fn rules_for_both_paths() -> String {
    let second_rule = rule_for("/api/payments").replace("rules:\n- name: payments", "- name: api");

    format!("{DETACHED_RULE}{second_rule}")
}

/// Returns `DETACHED_RULE` with this prefix in place of `/payments`.
fn rule_for(prefix: &str) -> String {
    edit(DETACHED_RULE, "/payments", prefix)
}

/// Sends a payment to `/api/payments` and retries it. Returns how often the service ran.
async fn executions(protected: Protected) -> usize {
    let service = FakeService::start().await;
    let envoy = protected.start(&service).await;

    let key = unique_key();
    let payment = Request::post("/api/payments")
        .key(&key)
        .json(&json!({"amount": 7}));
    send(&envoy, &payment).await;
    send(&envoy, &payment).await;

    service.runs_of(&key).len()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_that_strips_a_path_prefix_gets_a_warning() {
    // The filter sees the path after the cut, so a rule for the client's path never matches.
    let mistaken = Protected::new(&rule_for("/api/payments"), &with_script(), &[]);
    mistaken.assert_says("line 19: cut changes the path before the idempotency filter");
    assert_eq!(executions(mistaken).await, 2);

    // The advice is to cover the path that the filter sees, and to accept the warning in a comment.
    let accepted = format!("# validate --allow request-changed\n{}", with_script());
    let advised = Protected::new(&rule_for("/payments"), &accepted, &[]);
    assert!(!advised.messages.contains("request-changed"));
    assert_eq!(executions(advised).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_that_rewrites_to_a_covered_path_gets_a_warning() {
    let rewriting = "routes:\n              - { match: { prefix: /api/ }, route: { cluster: shop, prefix_rewrite: / } }\n";
    let source = edit(PLAIN, "routes:\n", rewriting);

    // The route rewrites after the filter, so both paths reach the service's `/payments`.
    let mistaken = Protected::new(DETACHED_RULE, &source, &[]);
    mistaken.assert_says("cover /api/payments with a rule too");
    assert_eq!(executions(mistaken).await, 2);
    Protected::new(&rule_for("/api/payments"), &source, &[])
        .assert_says("cover /payments with a rule too");

    let advised = Protected::new(&rules_for_both_paths(), &source, &[]);
    assert!(!advised.messages.contains("[bypassed]"));
    assert_eq!(executions(advised).await, 1);
}

fn with_first_route(route: &str) -> String {
    edit(
        PLAIN,
        "routes:\n",
        &format!("routes:\n              - {route}\n"),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn regex_and_template_rewrites_to_a_covered_path_get_a_warning() {
    let by_regex = "{ match: { prefix: /api/ }, route: { cluster: shop, regex_rewrite: { pattern: { regex: '^/api' }, substitution: '' } } }";
    let with_group = r"{ match: { safe_regex: { regex: '/api/.*' } }, route: { cluster: shop, regex_rewrite: { pattern: { regex: '^/api/(.*)$' }, substitution: '/\1' } } }";
    let by_template =
        "{ match: { prefix: /api/ }, route: { cluster: shop, path_rewrite: '/%REQ(x-target)%' } }";

    for (route, path) in [
        (by_regex, "/api/payments"),
        (with_group, "/api/payments"),
        (by_template, "/api/"),
    ] {
        let source = with_first_route(route);
        Protected::new(DETACHED_RULE, &source, &[])
            .assert_says(&format!("cover {path} with a rule too"));
    }

    // On a real Envoy, a payment through the first of these routes runs twice.
    let source = with_first_route(by_regex);
    assert_eq!(
        executions(Protected::new(DETACHED_RULE, &source, &[])).await,
        2
    );

    // With the rule that the warning asks for, it runs once.
    let advised = Protected::new(&rules_for_both_paths(), &source, &[]);
    assert!(!advised.messages.contains("[bypassed]"));
    assert_eq!(executions(advised).await, 1);
}

#[test]
fn a_rewrite_that_leads_elsewhere_gets_no_warning() {
    let to_assets = r"{ match: { prefix: /static/ }, route: { cluster: shop, regex_rewrite: { pattern: { regex: '^/static/(.*)' }, substitution: '/assets/\1' } } }";
    let to_api = "{ match: { prefix: /api/ }, route: { cluster: api, prefix_rewrite: / } }";

    for (route, path) in [(to_assets, "/payments"), (to_api, "/api/payments")] {
        let messages = Protected::new(&rule_for(path), &with_first_route(route), &[]).messages;
        assert!(!messages.contains("[bypassed]"), "{messages}");
    }
}

#[test]
fn validate_and_explain_name_the_script_too() {
    let protected = insert(DETACHED_RULE, &with_script(), &[]).expect(0, "").out;
    let scratch = Scratch::with_files(&[("envoy.yaml", &protected)]);

    for arguments in [
        &["validate", "envoy.yaml"][..],
        &["explain", "envoy.yaml", "--path=/api/payments"],
    ] {
        run_in(scratch.path(), arguments).expect(0, "cut changes the path");
    }
}

/// Whether `--into` warns that a rule has the path of a gRPC method, or a path without a route.
fn has_rule_warning(rules: &str, source: &str) -> bool {
    let messages = Protected::new(rules, source, &[]).messages;

    messages.contains("[grpc-transcoder]") || messages.contains("[rule-unrouted]")
}

/// The transcoder turns `POST /payments` into a call of `/shop.Payments/Create`, behind the filter.
#[test]
fn in_front_of_the_transcoder_only_a_rule_for_a_grpc_method_gets_a_warning() {
    let source = shop("transcoding.yaml");
    let auto_mapping = edit(
        &source,
        "match_incoming_request_route: false",
        "auto_mapping: true",
    );
    let for_grpc_clients = "- { name: calls, match: { path: { prefix: /shop.Payments/ } }, scope: shared, grpc: protect }";

    // A rule is right if clients send its path, or if another rule covers the path that they send.
    assert!(!has_rule_warning(DETACHED_RULE, &source));
    assert!(!has_rule_warning(
        &rule_for("/shop.Payments/"),
        &auto_mapping
    ));
    assert!(!has_rule_warning(
        &format!("{DETACHED_RULE}{for_grpc_clients}"),
        &source
    ));
    for rules in [
        rule_for("/shop.Pay"),
        rule_for("/shop.Payments/Create"),
        format!("rules:\n{for_grpc_clients}"),
    ] {
        Protected::new(&rules, &source, &[]).assert_says("has the path of a gRPC method");
    }
}

/// Returns the plain shop with a changed copy of its listener, which is named `other`.
fn with_other_listener(change: fn(&mut Value)) -> String {
    let mut bootstrap = parse_yaml(PLAIN);
    let listeners = &mut bootstrap["static_resources"]["listeners"];

    let mut other = listeners[0].clone();
    other["name"] = json!("other");
    other["address"]["socket_address"]["port_value"] = json!(10001);
    change(&mut other);
    listeners.as_array_mut().unwrap().push(other);

    format!("{bootstrap:#}")
}

fn manager_of(listener: &mut Value) -> &mut Value {
    &mut listener["filter_chains"][0]["filters"][0]["typed_config"]
}

fn route_of(listener: &mut Value) -> &mut Value {
    &mut manager_of(listener)["route_config"]["virtual_hosts"][0]["routes"][0]
}

fn leave_unchanged(_listener: &mut Value) {}

fn use_default_chain(listener: &mut Value) {
    listener["default_filter_chain"] = listener["filter_chains"][0].take();
    listener["filter_chains"] = json!([]);
}

fn make_internal(listener: &mut Value) {
    listener.as_object_mut().unwrap().remove("address");
    listener["internal_listener"] = json!({});
}

fn use_rds(listener: &mut Value) {
    let manager = manager_of(listener);
    manager.as_object_mut().unwrap().remove("route_config");
    manager["rds"] = json!({"route_config_name": "other", "config_source": {"ads": {}}});
}

fn proxy_tcp(listener: &mut Value) {
    *manager_of(listener) = json!({
        "@type": "type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy",
        "stat_prefix": "tcp",
        "cluster": "shop",
    });
}

fn strip_prefix(listener: &mut Value) {
    let route = route_of(listener);
    route["match"] = json!({"prefix": "/api/"});
    route["route"]["prefix_rewrite"] = json!("/");
}

fn use_other_cluster(listener: &mut Value) {
    route_of(listener)["route"]["cluster"] = json!("other");
}

fn only_redirect(listener: &mut Value) {
    *route_of(listener) = json!({"match": {"prefix": "/"}, "redirect": {"https_redirect": true}});
}

fn only_check_health(listener: &mut Value) {
    route_of(listener)["match"] = json!({"path": "/health"});
}

#[test]
fn each_listener_that_leads_around_the_filter_is_named() {
    for change in [
        leave_unchanged as fn(&mut Value),
        use_default_chain,
        make_internal,
        use_rds,
        proxy_tcp,
        strip_prefix,
    ] {
        let source = with_other_listener(change);
        let protected = Protected::new(DETACHED_RULE, &source, &["--listener=ingress"]);

        protected.assert_says("the listener other ");
        assert_eq!(protected.messages.matches("[bypassed]").count(), 1);
    }
}

#[test]
fn listeners_from_lds_are_said_to_get_no_filter() {
    let discovering = format!("{PLAIN}dynamic_resources:\n  lds_config: {{ ads: {{}} }}\n");
    Protected::new(DETACHED_RULE, &discovering, &[])
        .assert_says("the listeners from LDS get no filter");
}

#[test]
fn a_listener_that_is_left_out_is_named_unless_it_forwards_nothing() {
    for (source, is_named) in [
        (with_other_listener(use_other_cluster), true),
        (with_other_listener(only_redirect), false),
    ] {
        let messages = Protected::new(DETACHED_RULE, &source, &["--listener=ingress"]).messages;
        assert_eq!(
            messages.contains("stay unprotected: other"),
            is_named,
            "{messages}"
        );
    }
}

/// No `[bypassed]` warning names a listener that forwards no covered request, or has the filter.
#[test]
fn a_listener_without_covered_requests_or_with_the_filter_gets_no_bypass_warning() {
    let only_ingress = ["--listener=ingress"];
    let both = ["--listener=ingress", "--listener=other"];

    for (source, flags) in [
        (with_other_listener(only_redirect), &only_ingress[..]),
        (with_other_listener(only_check_health), &only_ingress[..]),
        (with_other_listener(use_default_chain), &both[..]),
    ] {
        let messages = Protected::new(DETACHED_RULE, &source, flags).messages;

        assert!(!messages.contains("[bypassed]"), "{messages}");
    }
}

#[test]
fn a_list_or_a_pattern_is_not_taken_for_one_path_in_silence() {
    let scratch = Scratch::new();
    for command in [
        &["init", "-"][..],
        &["run", "--upstream=http://127.0.0.1:1"],
    ] {
        let flags = ["--scope=shared", "--path=/payments,/refunds"];
        run_in(scratch.path(), &[command, &flags].concat())
            .expect(exit::USAGE, "repeat the option");
    }
    run_in(
        scratch.path(),
        &[
            "init",
            "-",
            "--scope=shared",
            "--path=/payments/<path:rest>/capture",
        ],
    )
    .expect(exit::USAGE, "no wildcard");

    let flags = ["--scope=shared", "--path=/payments/{id:[^/]+}/capture"];
    run_in(scratch.path(), &[&["init", "-"], &flags[..]].concat())
        .expect(exit::USAGE, "within one segment");
}

#[test]
fn a_list_or_a_pattern_in_the_path_of_a_rule_gets_a_warning() {
    let scratch = Scratch::new();

    for (condition, says) in [
        ("path: { prefix: '/payments,/refunds' }", "as a list"),
        ("path: { exact: '/payments|/refunds' }", "as a list"),
        ("path: { prefix: '/payments/<id>' }", "not a wildcard"),
        ("path: { prefix: '/payments/[0-9]+' }", "not a wildcard"),
        (
            "path: { regex: '/payments,/refunds' }",
            "a comma separates nothing",
        ),
        ("path: { regex: '/payments/*' }", "any number of slashes"),
    ] {
        let rules = format!(
            "store: {{ shared_data: {{}} }}\nrules: [{{ name: a, scope: shared, match: {{ {condition} }} }}]"
        );
        scratch.put("rules.yaml", &rules);

        for command in ["validate", "envoy-snippet"] {
            run_in(scratch.path(), &[command, "rules.yaml"]).expect(0, says);
        }
    }
}

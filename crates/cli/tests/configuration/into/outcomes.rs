//! What a finding predicts happens on a real Envoy, and its advice prevents it.
//!
//! The findings here are about spellings of a path that escape a rule, and about a scope that a
//! client can forge. `PLAIN_SHOP` has no authentication, and doesn't normalize paths.

use serde_json::{Value, json};
use testkit::merge::{deep_merge, parse_yaml};
use testkit::shipped::manager;
use testkit::{Envoy, FakeService, Request, unique_key};

use super::protected::{Protected, send};

const PLAIN_SHOP: &str = include_str!("shops/retrying.yaml");
const RULES: &str = r"defaults: { scope: shared, on_abandoned: retain }
rules:
- { name: payments, match: { path: { prefix: /payments } } }
- { name: words, match: { path: { regex: '/shops/[\w-]+/pay' } } }
- { name: segments, match: { path: { regex: '/stores/[^/]+/pay' } } }
";
const BY_USER: &str = "rules:
- { name: payments, match: { path: { prefix: /payments } }, scope: [{ header: x-user }], on_abandoned: retain }
";
/// A path that begins like the route for searches, and that a service may read as `/payments`.
const DETOUR: &str = "/search/../payments";

/// Routes that turn the filter off below `/search`.
const EXEMPT_SEARCH: &str = "route_config:
  virtual_hosts:
  - name: shop
    domains: ['*']
    routes:
    - match: { prefix: /search }
      route: { cluster: shop }
      metadata: { filter_metadata: { idempotency: { 'off': true } } }
    - { match: { prefix: / }, route: { cluster: shop } }
";
/// Envoy takes the test's connections for those of an internal load balancer, so it keeps their
/// `x-user`. The script sets `x-user: alice` for her password, and changes no other request.
const BEHIND_BALANCER: &str = r#"use_remote_address: true
internal_address_config: { cidr_ranges: [{ address_prefix: 127.0.0.1, prefix_len: 32 }] }
route_config: { internal_only_headers: [x-user] }
http_filters:
- name: login
  typed_config:
    '@type': type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
    default_source_code:
      inline_string: |
        function envoy_on_request(h)
          if h:headers():get("x-password") == "sesame" then h:headers():replace("x-user", "alice") end
        end
- name: envoy.filters.http.router
  typed_config: { '@type': type.googleapis.com/envoy.extensions.filters.http.router.v3.Router }
"#;
/// Removes a client's own `x-user` before any filter runs.
const EARLY_REMOVAL: &str = "early_header_mutation_extensions:
- name: remove
  typed_config:
    '@type': type.googleapis.com/envoy.extensions.http.early_header_mutation.header_mutation.v3.HeaderMutation
    mutations: [{ remove: x-user }]
";

/// Protects the shop, whose connection manager has these further settings.
fn protect(rules: &str, settings: &[&str]) -> Protected {
    let mut shop: Value = parse_yaml(PLAIN_SHOP);
    manager(&mut shop, 0)["route_config"]["virtual_hosts"][0]["routes"] = json!([
        {"match": {"prefix": "/search"}, "route": {"cluster": "shop"}},
        {"match": {"prefix": "/"}, "route": {"cluster": "shop"}},
    ]);
    for setting in settings {
        deep_merge(manager(&mut shop, 0), &parse_yaml(setting));
    }

    Protected::new(rules, &format!("{shop:#}"), &[])
}

/// Sends a payment and its retry, and returns how often the service ran.
async fn runs_of(envoy: &Envoy, service: &FakeService, path: &str) -> usize {
    let key = unique_key();
    let request = Request::post(path).key(&key).body("amount=1");

    for _ in 0..2 {
        send(envoy, &request).await;
    }
    service.executions_of(&key)
}

#[tokio::test(flavor = "multi_thread")]
async fn normalized_paths_run_once_but_a_regex_word_class_misses_non_ascii_paths() {
    let service = FakeService::start().await;
    let protected = protect(RULES, &[]);
    protected
        .validate()
        .expect(0, "note[path-normalization]")
        .expect(0, "note[rule-path]");
    let envoy = protected.start(&service).await;

    // Each path is sent twice with one key: one run means that it is protected.
    for (path, runs) in [
        (DETOUR, 1),
        ("//payments", 1),
        ("/search%2F..%2Fpayments", 1),
        ("/shops/jose/pay", 1),
        // `\w` doesn't match the é, so no rule covers this path.
        ("/shops/jos%C3%A9/pay", 2),
        ("/stores/jos%C3%A9/pay", 1),
    ] {
        assert_eq!(runs_of(&envoy, &service, path).await, runs, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_warning_on_normalization_another_spelling_runs_twice() {
    // The detour takes the route on which the filter is off.
    let service = FakeService::start().await;
    let protected = protect(RULES, &[EXEMPT_SEARCH]);
    protected.assert_says("[path-normalization]");
    let envoy = protected.start(&service).await;

    assert_eq!(runs_of(&envoy, &service, DETOUR).await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn behind_an_internal_balancer_a_second_client_gets_the_response_unless_the_header_goes_early()
 {
    let service = FakeService::start().await;

    for (settings, is_exposed) in [
        (&[BEHIND_BALANCER][..], true),
        (&[BEHIND_BALANCER, EARLY_REMOVAL], false),
    ] {
        let protected = protect(BY_USER, settings);
        let advice = "remove the client's own header in early_header_mutation_extensions";
        assert_eq!(protected.messages.contains(advice), is_exposed);
        assert_eq!(protected.messages.contains("[scope-forgeable]"), is_exposed);
        let envoy = protected.start(&service).await;
        let key = unique_key();
        let payment = || Request::post("/payments").key(&key).body("amount=1");

        // Alice pays. Another client then claims to be her, and sends her key.
        send(&envoy, &payment().header("x-password", "sesame")).await;
        let second = send(&envoy, &payment().header("x-user", "alice")).await;

        assert_eq!(second.is_replay(), is_exposed, "{second:?}");
        assert_eq!(service.executions_of(&key), 1);
    }
}

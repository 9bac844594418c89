//! The filter limits the router to one attempt, so a route's retries are reported only where that
//! limit doesn't hold. Findings of `scope-forgeable` are ignored.

use serde_json::{Value, json};
use testkit::deep_merge;
use testkit::envoy::config::{guarded_metadata, lua};
use testkit::merge::parse_yaml;

use crate::harness::Cases;
use crate::read;

const MANAGER: &str = "/static_resources/listeners/0/filter_chains/0/filters/0/typed_config";
const RESENT: &[&str] = &["error/route-retries 5xx"];

/// `envoy/embedded.yaml` with a bare rule for `/pay`, and one route that retries each 5xx.
struct Bootstrap(Value);

impl Bootstrap {
    fn new(rule_settings: &Value, route_settings: &Value) -> Self {
        let mut rule =
            json!({"name": "p", "match": {"path": {"prefix": "/pay"}}, "scope": [{"header": "a"}]});
        deep_merge(&mut rule, rule_settings);
        let mut route = json!({"match": {"prefix": "/"}, "route": {"cluster": "payments", "retry_policy": {"retry_on": "5xx"}}});
        deep_merge(&mut route, route_settings);

        let mut file = parse_yaml(&read("envoy/embedded.yaml"));
        let manager = file.pointer_mut(MANAGER).unwrap();
        let plugin = json!({"store": {"shared_data": {}}, "rules": [rule]});
        manager["http_filters"][0]["typed_config"]["config"]["configuration"]["value"] =
            plugin.to_string().into();
        manager["route_config"]["virtual_hosts"] =
            json!([{"name": "all", "domains": ["*"], "routes": [route]}]);
        Self(file)
    }

    fn with_filter(mut self, index: usize, filter: Value) -> Self {
        let filters = &mut self.0.pointer_mut(MANAGER).unwrap()["http_filters"];
        filters.as_array_mut().unwrap().insert(index, filter);
        self
    }

    fn text(&self) -> String {
        self.0.to_string()
    }
}

#[test]
fn retries_are_reported_only_where_the_limit_of_one_attempt_may_not_hold() {
    let bare = json!({});
    let mut cases = Cases::default();

    #[rustfmt::skip]
    let rows = [
        (&bare, json!({}), &[][..]),
        (&bare, json!({"route": {"retry_policy": {"retry_on": "connect-failure"}}}), &[]),
        (&bare, json!({"route": {"retry_policy": {"per_try_timeout": "1s"}}}), &["warning/route-retries per_try_timeout"]),
        (&bare, json!({"request_headers_to_remove": ["x-envoy-max-retries"]}), RESENT),
        (&bare, json!({"metadata": guarded_metadata()}), &["error/route-retries metadata says guarded"]),
        (&json!({"trust_route_retries": true}), json!({}), RESENT),
    ];
    for (rule, route, findings) in rows {
        cases.add(Bootstrap::new(rule, &route).text(), findings);
    }

    let script = lua("function envoy_on_request(handle) end");
    cases.add(
        Bootstrap::new(&bare, &bare).with_filter(1, script).text(),
        RESENT,
    );

    cases.check();
}

#[test]
fn a_route_that_depends_on_a_header_which_an_earlier_filter_removes_is_reported() {
    let removal = json!({"name": "removal", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation",
        "mutations": {"request_mutations": [{"remove": "x-tier"}]},
    }});
    let route = |prefix: &str, header: &str| json!({"match": {"prefix": prefix, "headers": [{"name": header}]}, "route": {"retry_policy": null}});
    let mut cases = Cases::default();

    #[rustfmt::skip]
    let rows = [
        (json!({}), route("/", "X-Tier"), &["warning/route-stale the header x-tier, which removal may"][..]),
        (json!({}), route("/", "x-other"), &[]),
        (json!({}), route("/static/", "x-tier"), &["warning/rule-unrouted"]),
        (json!({"trust_route_retries": true}), route("/", "x-tier"), &[]),
    ];
    for (rule, route, findings) in rows {
        let file = Bootstrap::new(&rule, &route).with_filter(0, removal.clone());
        cases.add(file.text(), findings);
    }

    cases.check();
}

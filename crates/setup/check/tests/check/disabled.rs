//! Envoy's `disabled` can switch the filter off for all covered requests.

use crate::minimal_bootstrap::MinimalBootstrap;

const CODE: &str = "filter-disabled";
const FILTER_CONFIG: &str = "'@type': type.googleapis.com/envoy.config.route.v3.FilterConfig";

fn disabled_in_the_chain() -> MinimalBootstrap {
    let minimal = MinimalBootstrap::new().set("/http_filters/0", "name", "idempotency");
    minimal.set("/http_filters/0", "disabled", "true")
}

fn route_settings(fields: &str) -> String {
    format!("{{ idempotency: {{ {FILTER_CONFIG}, {fields} }} }}")
}

#[test]
fn a_disabled_filter_is_an_error_unless_a_route_enables_it() {
    assert_eq!(disabled_in_the_chain().severities(CODE), ["error"]);

    let enabled = disabled_in_the_chain().route("/payments", &route_settings("config: {}"));
    assert!(enabled.severities(CODE).is_empty());
}

//! When a pause route tells `restart-service` that a circuit breaker counts the cluster's payments.

use serde_json::{Value, json};

use crate::harness::{
    FOR_CLIENTS, FOR_EXECUTIONS, detached, first_route, host, http1, manager, protect_vouching,
    shop,
};

#[test]
fn a_counted_cluster_has_its_payments_at_a_priority_with_gauges() {
    let mut protected = protected(&plain_shop(), &[]);

    assert!(is_counted(&mut protected));
    let route = first_route(&mut protected, FOR_EXECUTIONS);
    assert_eq!(route["route"]["priority"], "HIGH");
    let cluster = &protected["static_resources"]["clusters"][0];
    let threshold = &cluster["circuit_breakers"]["thresholds"][0];
    assert_eq!(threshold["priority"], "HIGH");
    assert_eq!(threshold["track_remaining"], true);
}

#[test]
fn a_cluster_with_breakers_of_its_own_is_not_counted() {
    let breakers = json!({"circuit_breakers": {"thresholds": [{"max_requests": 5000}]}});

    assert!(!is_counted(&mut protected(
        &shop(&retries(), &breakers),
        &[]
    )));
}

#[test]
fn a_cluster_is_not_counted_if_a_later_filter_may_hold_a_payment() {
    let mut source = plain_shop();
    let limit = json!({"name": "limit", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.filters.http.ratelimit.v3.RateLimit",
        "domain": "shop",
        "rate_limit_service": {"grpc_service": {"envoy_grpc": {"cluster_name": "shop"}}},
    }});
    let filters = manager(&mut source, FOR_CLIENTS)["http_filters"].as_array_mut();
    filters.unwrap().insert(0, limit);

    // The rate limit stays behind the idempotency filter only if the user vouches for it.
    assert!(is_counted(&mut protected(&source, &[])));
    assert!(!is_counted(&mut protected(&source, &["limit"])));
}

#[test]
fn a_cluster_is_not_counted_if_an_unknown_extension_chooses_its_host() {
    let custom = json!({"cluster_type": {
        "name": "custom",
        "typed_config": {"@type": "type.googleapis.com/example.CustomCluster"},
    }});
    let source = shop(&retries(), &custom);

    assert!(!is_counted(&mut protected(&source, &["cluster_type"])));
}

fn retries() -> Value {
    json!({"retry_on": "connect-failure"})
}

fn plain_shop() -> Value {
    shop(&retries(), &http1())
}

fn protected(source: &Value, vouched: &[&str]) -> Value {
    let inserted = protect_vouching(source, detached(), vouched).unwrap();
    serde_json::from_str(&inserted.text).unwrap()
}

/// Panics if the cluster `shop` has no pause route at all.
fn is_counted(protected: &mut Value) -> bool {
    let route = &host(protected, FOR_EXECUTIONS)["routes"][0];
    assert_eq!(route["name"], "idempotency_pause");

    route["metadata"]["filter_metadata"]["idempotency_pause"]["counted_cluster"] == "shop"
}

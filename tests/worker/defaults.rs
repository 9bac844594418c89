//! What a rule does about a crash, an old failure and the router's retries if it sets nothing for
//! them.

use std::time::Duration;

use serde_json::{Value, json};
use simulation::proxy::{Memory, Proxy, Request};

use crate::{SECOND, configuration, crash, proxy, with_rule};

const HOUR: Duration = Duration::from_hours(1);
const GUARDED: &str = "xds/route_metadata/filter_metadata/idempotency_retry_guard/guarded";
const MAX_RETRIES: &str = "x-envoy-max-retries";

/// Crashes during a payment. Returns what its retry gets after the lease, and how often the next
/// worker has run it.
fn retry_after_a_crash(rule: Value) -> (String, usize) {
    let mut proxy = with_rule(rule);
    proxy.post("k", "b");
    assert_eq!(proxy.executions.len(), 1);
    let mut next = crash(proxy);

    next.pass(SECOND * 59);
    assert_eq!(next.retry("b"), "409 in-flight");

    next.pass(SECOND * 2);
    (next.retry("b"), next.executions.len())
}

#[test]
fn a_payment_that_a_crash_has_interrupted_does_not_run_again() {
    for rule in [
        json!({}),
        json!({"on_failure": "release"}),
        json!({"on_unknown": "release", "on_abandoned": "retain"}),
    ] {
        let retried = retry_after_a_crash(rule.clone());
        assert_eq!(retried, ("424 abandoned".to_owned(), 0), "{rule}");
    }
}

#[test]
fn a_rule_that_asks_for_a_second_attempt_gets_it_after_a_crash() {
    for rule in [
        json!({"on_abandoned": "takeover"}),
        json!({"on_unknown": "release"}),
    ] {
        let retried = retry_after_a_crash(rule.clone());
        assert_eq!(retried, ("forwarded".to_owned(), 1), "{rule}");
    }
}

#[test]
fn a_detached_rule_that_releases_unknown_outcomes_still_retains_after_a_crash() {
    let rule =
        json!({"execution": "detached_direct", "execute_timeout": "30s", "on_unknown": "release"});
    let whole = configuration(&json!({}), &rule).to_string();

    let config = idempotency::config::load(whole.as_bytes()).unwrap();

    assert_eq!(
        config.rules[0].on_abandoned,
        idempotency::config::OnAbandoned::Retain
    );
}

#[test]
fn a_failure_lasts_for_a_day_or_as_long_as_a_response_unless_the_rule_says_otherwise() {
    for (defaults, rule, hours) in [
        (json!({}), json!({}), 24),
        (json!({}), json!({"record_ttl": "1h"}), 24),
        (json!({}), json!({"record_ttl": "7d"}), 168),
        (json!({"record_ttl": "7d"}), json!({}), 168),
        (json!({"record_ttl": "7d"}), json!({"record_ttl": "2d"}), 48),
        (
            json!({"failed_ttl": "24h"}),
            json!({"record_ttl": "7d"}),
            24,
        ),
    ] {
        let memory = Memory::default();
        let whole = configuration(&json!({"defaults": defaults}), &rule);
        let mut proxy = Proxy::new(&memory, &whole);
        proxy.execute(500, "charged, and then failed");

        memory.pass(HOUR * hours - SECOND);
        assert_eq!(proxy.retry("b"), "424 failed", "{whole}");
        assert_eq!(proxy.executions.len(), 1, "{whole}");

        memory.pass(SECOND * 2);
        assert_eq!(proxy.retry("b"), "forwarded", "{whole}");
    }
}

#[test]
fn the_router_gets_one_attempt_unless_the_rule_or_the_route_vouches_for_its_retries() {
    let payment = || Request::post("k", "b");
    let trusting = json!({"trust_route_retries": true});

    for (rule, request, expected) in [
        (json!({}), payment(), Some("0")),
        (json!({}), payment().attribute(GUARDED, "false"), Some("0")),
        (json!({}), payment().attribute(GUARDED, ""), None),
        (trusting, payment(), None),
    ] {
        let mut proxy = with_rule(rule);
        let id = proxy.send(&request);

        assert_eq!(proxy.executions, [id]);
        assert_eq!(proxy.forwarded[&id].line(MAX_RETRIES), expected);
    }
}

/// The router removes its header in the first pass, and the second pass has a route of its own.
#[test]
fn the_second_pass_of_an_internal_redirect_gets_one_attempt_unless_its_route_is_guarded() {
    for (first_mark, second_mark, expected) in [("", "false", Some("0")), ("false", "", None)] {
        let mut proxy = proxy();
        let first = proxy.send(&Request::post("k", "b").attribute(GUARDED, first_mark));
        let next = proxy.redirect(first).without(MAX_RETRIES);
        let second = proxy.send(&next.attribute(GUARDED, second_mark));

        assert_eq!(proxy.executions, [first, second]);
        assert_eq!(proxy.forwarded[&second].line(MAX_RETRIES), expected);
    }
}

#[test]
fn a_client_can_not_raise_the_limit_of_one_attempt() {
    let mut proxy = proxy();
    let id = proxy.send(&Request::post("k", "b").with(MAX_RETRIES, "5"));

    assert_eq!(proxy.forwarded[&id].line(MAX_RETRIES), Some("0"));
}

#[test]
fn a_request_without_a_claim_keeps_its_retries() {
    let keyless = || Request::post("k", "b").without("idempotency-key");

    for (rule, request) in [
        (json!({"mode": "shadow"}), Request::post("k", "b")),
        (json!({"missing_key": "pass"}), keyless()),
        (json!({}), keyless().with(":method", "GET")),
    ] {
        let mut proxy = with_rule(rule);
        let id = proxy.send(&request);

        assert_eq!(proxy.forwarded[&id].line(MAX_RETRIES), None);
    }
}

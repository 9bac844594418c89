//! Keys that are not in the key's header: `key.from`.

use idempotency::metrics::Counter;
use serde_json::{Value, json};
use simulation::proxy::{Proxy, Request};

use crate::with_rule;

fn with_key(from: Value) -> Proxy {
    with_rule(json!({"key": {"from": from}}))
}

fn event(body: &str) -> Request {
    Request::post("", body).without("idempotency-key").with("content-type", "application/json")
}

fn outcome(proxy: &mut Proxy, request: &Request) -> String {
    let id = proxy.send(request);
    proxy.outcome(id)
}

#[test]
fn an_event_is_known_by_its_id_in_the_body() {
    let mut proxy = with_key(json!([{"body": "/id"}]));
    let first = proxy.send(&event(r#"{"id":"evt_1","n":1}"#));
    assert_eq!(proxy.outcome(first), "forwarded");
    assert_eq!(proxy.forwarded[&first].body, br#"{"id":"evt_1","n":1}"#);
    proxy.respond(first, 200, "x");
    for (body, expected) in [
        (r#"{"id":"evt_1","n":1}"#, "replayed 200 x"),
        (r#"{"id":"evt_1","n":2}"#, "422 mismatch"),
        (r#"{"id":"evt_2","n":1}"#, "forwarded"),
        (r#"{"n":1}"#, "400 missing-key"),
        (r#"{"id":["evt_1"]}"#, "400 invalid-key"),
        (r#"{"id":"evt 1"}"#, "400 invalid-key"),
        ("evt_1", "400 missing-key"),
        ("", "400 missing-key"),
    ] {
        assert_eq!(outcome(&mut proxy, &event(body)), expected, "{body}");
    }
    let other = event(r#"{"id":"evt_1","n":1}"#).with("x-account-id", "bob");
    assert_eq!(outcome(&mut proxy, &other), "forwarded", "the scope counts as ever");
    assert_eq!(proxy.count(Counter::RejectedMissingKey), 3);
}

#[test]
fn a_request_without_a_key_goes_on_whole_once_its_body_was_read() {
    let rule =
        json!({"key": {"from": [{"body": "/id"}]}, "missing_key": "pass", "fingerprint": {"body": false}});
    let mut proxy = with_rule(rule);
    for has_trailers in [false, true] {
        let request = event("").with("x-idempotency-attempt", "7").with("x-envoy-retry-on", "5xx");
        let keyless = proxy.begin(&request);
        proxy.request_body(keyless, r#"{"n""#, false);
        assert_eq!(proxy.outcome(keyless), "held");
        proxy.request_body(keyless, ":1}", !has_trailers);
        if has_trailers {
            proxy.request_trailers(keyless, &[("x-sum", "1")]);
        }
        let forwarded = &proxy.forwarded[&keyless];
        assert_eq!(forwarded.body, br#"{"n":1}"#);
        assert_eq!(
            (forwarded.line("x-idempotency-attempt"), forwarded.line("x-envoy-retry-on")),
            (None, Some("5xx"))
        );
        assert_eq!(proxy.log(keyless), "bypassed.no_key rule=payments attempt=0 key=-");
        proxy.respond(keyless, 200, "x");
    }
    assert_eq!(proxy.count(Counter::BypassedNoKey), 2);
    let with_key = proxy.send(&event(r#"{"id":1}"#));
    proxy.respond(with_key, 200, "x");
    assert_eq!(outcome(&mut proxy, &event(r#"{"id":1.0}"#)), "replayed 200 x");
}

#[test]
fn two_keys_in_one_request_are_refused() {
    let mut proxy = with_key(json!([{"header": "x-id"}, {"query": "id"}, {"body": "/id"}]));
    let request = event(r#"{"id":"a"}"#);
    let first = proxy.send(&request);
    proxy.respond(first, 200, "x");
    assert_eq!(outcome(&mut proxy, &request.clone().with("x-id", "a")), "replayed 200 x");
    assert_eq!(outcome(&mut proxy, &request.with("x-id", "b")), "400 invalid-key");
    let in_query = event("").with(":path", "/pay?id=a");
    assert_eq!(outcome(&mut proxy, &in_query), "422 mismatch", "the key is the same, and the request is not");
}

#[test]
fn values_can_be_the_key_together() {
    let mut proxy = with_key(json!([{"all": [{"body": "/code"}, {"body": "/reference"}]}]));
    let notice = |code: &str| event(&format!(r#"{{"code":"{code}","reference":"7"}}"#));
    for code in ["AUTHORISATION", "CAPTURE"] {
        let first = proxy.send(&notice(code));
        proxy.respond(first, 200, code);
        assert_eq!(outcome(&mut proxy, &notice(code)), format!("replayed 200 {code}"));
    }
}

#[test]
fn shadow_counts_by_the_key_in_the_body() {
    let mut proxy = with_rule(json!({"mode": "shadow", "key": {"from": [{"body": "/id"}]}}));
    for body in [r#"{"id":1}"#, r#"{"id":1}"#, r#"{"id":2}"#, r#"{"id":null}"#, "{}"] {
        let id = proxy.send(&event(body));
        assert_eq!(proxy.outcome(id), "forwarded");
        proxy.respond(id, 200, "x");
    }
    let counters = [Counter::ShadowExecuted, Counter::ShadowReplayed, Counter::ShadowRejected];
    assert_eq!(counters.map(|counter| proxy.count(counter)), [2, 1, 2]);
}

/// Host calls dominate the cost of a request.
#[test]
fn a_key_in_a_header_takes_no_more_calls_than_ever() {
    let reads = |rule: Value| {
        let mut proxy = with_rule(rule);
        let first = proxy.post("k", r#"{"a":1}"#);
        proxy.respond(first, 200, "x");
        proxy.host().reads.take()
    };
    let usual = reads(json!({}));
    assert_eq!(reads(json!({"key": {"from": [{"header": "idempotency-key"}]}})), usual);
    assert_eq!(reads(json!({"fingerprint": {"body": {"as": "value"}}})), usual, "a body is read once");
    assert_eq!(usual, 7);
}

#[test]
fn a_key_in_a_body_that_only_the_service_can_read_is_not_ignored() {
    let plain = event(r#"{"id":"a"}"#);
    for body in [json!(true), json!({"as": "value"})] {
        let from = json!([{"body": "/id"}, {"header": "x-id"}]);
        let mut proxy =
            with_rule(json!({"key": {"from": from}, "missing_key": "pass", "fingerprint": {"body": body}}));
        for request in [
            event(r#"{"id":"a","note":"\ud83d"}"#),
            event(r#"{"id":"a","n":1,"n":1}"#),
            event("id=a&name=M%FCller").with("content-type", "application/x-www-form-urlencoded"),
            event("\u{feff}{\"id\":\"a\"}"),
            plain.clone().with("content-encoding", "gzip"),
            plain.clone().with("content-type", "application/json; charset=ISO-8859-1"),
        ] {
            assert_eq!(outcome(&mut proxy, &request), "400 invalid-key", "{request:?}");
        }
        for request in [
            plain.clone().with("content-type", "application/json; charset=UTF8"),
            plain.clone().with("content-encoding", "gzip").with("x-id", "b"),
        ] {
            assert_eq!([(); 2].map(|()| outcome(&mut proxy, &request)), ["forwarded", "409 in-flight"]);
        }
        assert_eq!(proxy.executions.len(), 2);
    }
}

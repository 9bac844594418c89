//! `fingerprint`: when two requests with one key are the same. With `as: value`, a JSON body or a
//! form is compared by its meaning. A body that can't be parsed is compared by its bytes.
//!
//! The same request gets `replayed 200 x`, and a different request gets `422 mismatch`. `previous`
//! lists earlier specs, whose records are still recognized.

use idempotency::metrics::Counter;
use idempotency::worker::host::StreamId;
use serde_json::{Value, json};
use simulation::proxy::{Memory, Proxy, Request};

use crate::{LAST_PIECE, MORE_FOLLOWS, SECOND, configuration, with_rule};

const JSON: &str = "application/json";

fn by_value() -> Value {
    json!({"fingerprint": {"body": {"as": "value"}}})
}

/// Sends a request with the key `k`.
fn send(proxy: &mut Proxy, content_type: &str, body: &str) -> StreamId {
    proxy.send(&Request::post("k", body).with("content-type", content_type))
}

/// The outcome of a request with the key `k`.
fn outcome(proxy: &mut Proxy, content_type: &str, body: &str) -> String {
    let id = send(proxy, content_type, body);
    proxy.outcome(id)
}

/// A first request with the key `k` is executed, and answered `x`.
fn execute(proxy: &mut Proxy, content_type: &str, body: &str) {
    let first = send(proxy, content_type, body);
    proxy.respond(first, 200, "x");
}

#[test]
fn a_retry_that_is_serialised_anew_is_replayed() {
    let mut proxy = with_rule(by_value());
    execute(&mut proxy, JSON, r#"{"amount": 100, "to": ["a", "b"]}"#);

    for (body, expected) in [
        (r#"{"to":["a","\u0062"],"amount":1e2}"#, "replayed 200 x"),
        (r#"{"to":["b","a"],"amount":100}"#, "422 mismatch"),
        (r#"{"to":["a","b"],"amount":100.01}"#, "422 mismatch"),
        (r#"{"to":["a","b"]}"#, "422 mismatch"),
        (
            r#"{"to":["a","b"],"amount":100,"amount":100}"#,
            "422 mismatch",
        ),
        ("", "422 mismatch"),
    ] {
        assert_eq!(outcome(&mut proxy, JSON, body), expected, "{body}");
    }

    assert_eq!(
        outcome(
            &mut proxy,
            "text/plain",
            r#"{"amount": 100, "to": ["a", "b"]}"#
        ),
        "422 mismatch"
    );

    // Two bodies fell back to their bytes: the one that repeats `amount`, and the plain text.
    assert_eq!(
        (
            proxy.executions.len(),
            proxy.count(Counter::FingerprintFallback)
        ),
        (1, 2)
    );
}

#[test]
fn a_body_that_is_no_value_is_compared_byte_by_byte() {
    for (content_type, body) in [
        ("text/plain", "a"),
        (JSON, "{"),
        (JSON, r#"{"a":1,"a":2}"#),
        (JSON, r#""\ud800""#),
        (
            "multipart/form-data; boundary=b",
            "--b\r\ncontent-disposition: form-data; name=\"a\"\r\n\r\n1",
        ),
        ("multipart/form-data", "--b--"),
    ] {
        let mut proxy = with_rule(by_value());
        execute(&mut proxy, content_type, body);
        assert_eq!(outcome(&mut proxy, content_type, body), "replayed 200 x");
        assert_eq!(
            outcome(&mut proxy, content_type, &format!("{body} ")),
            "422 mismatch"
        );
        // All three requests fell back.
        assert_eq!(proxy.count(Counter::FingerprintFallback), 3, "{body}");
    }
}

#[test]
fn a_form_is_the_same_whatever_its_boundary_is() {
    let mut proxy = with_rule(by_value());
    let part = |boundary: &str, value: &str| {
        format!(
            "--{boundary}\r\ncontent-disposition: form-data; name=\"a\"\r\n\r\n{value}\r\n--{boundary}--"
        )
    };

    execute(
        &mut proxy,
        "multipart/form-data; boundary=one",
        &part("one", "1"),
    );

    let other = "multipart/form-data; boundary=other";
    assert_eq!(
        outcome(&mut proxy, other, &part("other", "1")),
        "replayed 200 x"
    );
    assert_eq!(
        outcome(&mut proxy, other, &part("other", "2")),
        "422 mismatch"
    );

    let form = "application/x-www-form-urlencoded";
    assert_eq!(outcome(&mut proxy, form, "a=1"), "422 mismatch");
    assert_eq!(
        outcome(&mut proxy, JSON, r#"{"a":["1"]}"#),
        "422 mismatch",
        "another kind of body"
    );
}

#[test]
fn a_body_in_pieces_and_one_with_trailers_are_read_at_their_end() {
    let mut proxy = with_rule(by_value());
    execute(&mut proxy, JSON, r#"{"a":1,"b":2}"#);

    for has_trailers in [false, true] {
        let retry = proxy.begin(&Request::post("k", "").with("content-type", JSON));
        proxy.request_body(retry, r#"{"b": 2,"#, MORE_FOLLOWS);
        proxy.request_body(retry, r#" "a""#, MORE_FOLLOWS);
        assert_eq!(proxy.outcome(retry), "held");
        proxy.request_body(retry, ": 1}", !has_trailers);
        if has_trailers {
            proxy.request_trailers(retry, &[("x-sum", "1")]);
        }
        assert_eq!(proxy.outcome(retry), "replayed 200 x");
    }
}

#[test]
fn a_body_in_pieces_reaches_the_service_whole() {
    let mut proxy = with_rule(by_value());
    let other = proxy.begin(&Request::post("other", "").with("content-type", JSON));
    proxy.request_body(other, r#"{"a""#, MORE_FOLLOWS);
    proxy.request_body(other, ":1}", LAST_PIECE);
    assert_eq!(proxy.forwarded[&other].body, br#"{"a":1}"#);
}

#[test]
fn a_body_over_the_limit_is_refused_as_it_arrives() {
    let mut proxy =
        with_rule(json!({"fingerprint": {"body": {"as": "value"}}, "max_request_body_bytes": 8}));
    let long = proxy.begin(&Request::post("k", "").with("content-type", JSON));
    proxy.request_body(long, "[1234567", MORE_FOLLOWS);
    assert_eq!(proxy.outcome(long), "held");
    proxy.request_body(long, "8", MORE_FOLLOWS);
    assert_eq!(proxy.outcome(long), "413 payload-too-large");
}

#[test]
fn values_that_do_not_count_may_change() {
    let mut proxy =
        with_rule(json!({"fingerprint": {"body": {"as": "value", "exclude": ["/sent_at"]}}}));
    execute(&mut proxy, JSON, r#"{"amount":1,"sent_at":7}"#);
    assert_eq!(
        outcome(&mut proxy, JSON, r#"{"amount":1,"sent_at":8}"#),
        "replayed 200 x"
    );
    assert_eq!(
        outcome(&mut proxy, JSON, r#"{"amount":2,"sent_at":7}"#),
        "422 mismatch"
    );
}

#[test]
fn only_the_included_values_count() {
    let mut proxy =
        with_rule(json!({"fingerprint": {"body": {"as": "value", "include": ["/amount"]}}}));
    execute(&mut proxy, JSON, r#"{"amount":1,"sent_at":7}"#);
    assert_eq!(
        outcome(&mut proxy, JSON, r#"{"amount":1}"#),
        "replayed 200 x"
    );
    assert_eq!(outcome(&mut proxy, JSON, "{}"), "422 mismatch");
}

/// A row has the rule's settings, a content type, and two different bodies. They differ in a way
/// that is easy to miss, such as an absent field, a position or a type, so the second gets 422.
#[test]
#[rustfmt::skip]
fn missing_or_excluded_values_do_not_make_different_bodies_equal() {
    const FORM: &str = "application/x-www-form-urlencoded";
    for (body, content_type, first, other) in [
        (json!({"include": ["/amount"]}), JSON, r#"[{"amount":1}]"#, r#"[{"amount":500}]"#),
        (json!({"include": ["/amount"]}), JSON, r#"{"a":1}"#, r#"{"a":2}"#),
        (json!({"include": ["/a", "/b"]}), JSON, r#"{"a":1}"#, r#"{"b":1}"#),
        (json!({"include": ["/a"]}), JSON, r#"{"a":null}"#, r#"{"b":null}"#),
        (json!({"include": ["/*/a"]}), JSON, r#"[{"a":1},{}]"#, r#"[{},{"a":1}]"#),
        (json!({"exclude": ["/1"]}), JSON, "[1,2]", "[1,_]"),
        (json!({"exclude": ["/1"]}), JSON, "[1,2]", "[1]"),
        (json!({"exclude": ["/a"]}), JSON, r#"{"a":1}"#, "[]"),
        (json!({}), JSON, "9007199254740993", "9007199254740992"),
        (json!({}), JSON, r#""1""#, "1"),
        (json!({}), JSON, r#"{"a":"b\",\"c"}"#, r#"{"a":"b\","c"}"#),
        (json!({"include": ["/i[][a]", "/i[][n]"]}), FORM, "i[][a]=1&i[][a]=2&i[][n]=1", "i[][a]=1&i[][n]=1&i[][a]=2"),
        (json!({}), FORM, "a=1&a[]=2", "a[]=2&a=1"),
        (json!({}), FORM, "i[][a]=1&i[][a]=2&i[][n]=1", "i[][a]=1&i[][n]=1&i[][a]=2"),
    ] {
        let mut spec = body.clone();
        spec["as"] = json!("value");
        let mut proxy = with_rule(json!({"fingerprint": {"body": spec}}));
        execute(&mut proxy, content_type, first);

        assert_eq!(
            outcome(&mut proxy, content_type, other),
            "422 mismatch",
            "{body} {first} {other}"
        );
        assert_eq!(
            outcome(&mut proxy, content_type, first),
            "replayed 200 x",
            "{body} {first}"
        );
        assert_eq!(proxy.executions.len(), 1);
    }
}

#[test]
fn the_port_of_the_host_counts_only_if_the_rule_says_so() {
    for (authority, with_another_port) in [
        (json!(true), "422 mismatch"),
        (json!("host"), "replayed 200 x"),
    ] {
        let mut proxy = with_rule(json!({"fingerprint": {"authority": authority}}));
        let to = |host: &str| {
            Request::post("k", "b")
                .with(":authority", host)
                .with(":scheme", "https")
        };

        let first = proxy.send(&to("api.test"));
        proxy.respond(first, 200, "x");

        // The case and the default port never count, and another port counts as the rule says.
        for (host, expected) in [
            ("API.test:443", "replayed 200 x"),
            ("api.test.:8443", with_another_port),
            ("other.test", "422 mismatch"),
        ] {
            let retry = proxy.send(&to(host));
            assert_eq!(proxy.outcome(retry), expected, "{host}");
        }
    }
}

/// A worker with this spec and a lease of 10 s. Workers with the same `memory` share their
/// records.
fn worker_with(memory: &Memory, fingerprint: Value) -> Proxy {
    Proxy::new(
        memory,
        &configuration(
            &json!({}),
            &json!({"fingerprint": fingerprint, "lock_ttl": "10s", "on_abandoned": "takeover"}),
        ),
    )
}

#[test]
fn a_record_of_an_earlier_spec_is_compared_as_it_was_then() {
    let memory = Memory::default();
    execute(&mut worker_with(&memory, json!({})), JSON, r#"{"a":1}"#);

    let value = json!({"as": "value"});
    let mut proxy = worker_with(&memory, json!({"body": value, "previous": [{}]}));
    assert_eq!(outcome(&mut proxy, JSON, r#"{"a":1}"#), "replayed 200 x");
    assert_eq!(outcome(&mut proxy, JSON, r#"{"a":2}"#), "422 mismatch");
    assert_eq!(
        (
            proxy.count(Counter::Mismatches),
            proxy.count(Counter::MismatchesSpec)
        ),
        (1, 0)
    );

    // Without `previous`, even the same request is a mismatch.
    let mut without = worker_with(&memory, json!({"body": value}));
    assert_eq!(outcome(&mut without, JSON, r#"{"a":1}"#), "422 mismatch");
    assert_eq!(
        (
            without.count(Counter::Mismatches),
            without.count(Counter::MismatchesSpec)
        ),
        (1, 1)
    );
}

#[test]
fn an_abandoned_record_of_an_earlier_spec_is_taken_over_by_the_same_request_only() {
    let memory = Memory::default();
    let mut old = worker_with(&memory, json!({}));
    send(&mut old, JSON, r#"{"a":1}"#);
    // The worker crashes, and its lease ends.
    drop(old);
    memory.pass(SECOND * 60);

    let mut proxy = worker_with(&memory, json!({"body": {"as": "value"}, "previous": [{}]}));
    assert_eq!(outcome(&mut proxy, JSON, r#"{"a":2}"#), "422 mismatch");

    let takeover = send(&mut proxy, JSON, r#"{"a":1}"#);
    assert_eq!(
        proxy.forwarded[&takeover].line("x-idempotency-attempt"),
        Some("2")
    );
    proxy.respond(takeover, 200, "x");
    assert_eq!(outcome(&mut proxy, JSON, r#"{"a":1}"#), "replayed 200 x");
}

fn execute_on(worker: &mut Proxy, key: &str, body: &str) {
    let id = worker.send(&Request::post(key, body).with("content-type", JSON));
    worker.respond(id, 200, "x");
}

#[track_caller]
fn assert_replayed_on(worker: &mut Proxy, key: &str, body: &str) {
    let retry = worker.send(&Request::post(key, body).with("content-type", JSON));
    assert_eq!(worker.outcome(retry), "replayed 200 x");
}

/// First every Envoy learns the new spec, then each uses it, and finally each drops the old one.
#[test]
fn a_rolling_change_of_the_spec_gives_no_422() {
    let memory = Memory::default();
    let value = json!({"as": "value", "exclude": ["/sent_at"]});
    let mut only_old = worker_with(&memory, json!({}));
    let mut knows_new = worker_with(&memory, json!({"previous": [{"body": value}]}));
    let mut uses_new = worker_with(&memory, json!({"body": value, "previous": [{}]}));
    let mut only_new = worker_with(&memory, json!({"body": value}));
    let body = r#"{"a": 1, "sent_at": 7}"#;

    // Two neighboring steps run side by side, and each replays what the other has executed.
    execute_on(&mut only_old, "k1", body);
    assert_replayed_on(&mut knows_new, "k1", body);
    execute_on(&mut knows_new, "k2", body);
    assert_replayed_on(&mut only_old, "k2", body);

    execute_on(&mut knows_new, "k3", body);
    assert_replayed_on(&mut uses_new, "k3", body);
    execute_on(&mut uses_new, "k4", body);
    assert_replayed_on(&mut knows_new, "k4", body);

    // The last step follows after 24 hours, when the records of the old spec have expired.
    memory.pass(SECOND * 86_400);
    execute_on(&mut only_new, "last", body);
    assert_replayed_on(&mut uses_new, "last", r#"{"sent_at": 8, "a": 1}"#);
}

#[test]
fn a_detached_request_is_compared_by_its_value() {
    let top = json!({"execute_cluster": "executions"});
    let rule = json!({"execution": "detached", "execute_timeout": "30s", "fingerprint": {"body": {"as": "value"}}});
    let mut proxy = Proxy::new(&Memory::default(), &configuration(&top, &rule));
    let first = send(&mut proxy, JSON, r#"{"a": 1, "b": 2}"#);
    assert_eq!(proxy.outcome(first), "held");

    assert_eq!(
        outcome(&mut proxy, JSON, r#"{"b":2,"a":1}"#),
        "409 in-flight"
    );
    assert_eq!(
        outcome(&mut proxy, JSON, r#"{"b":2,"a":2}"#),
        "422 mismatch"
    );
    // The request that the worker sent itself has the first client's bytes.
    assert_eq!(proxy.host().callouts[0].body, br#"{"a": 1, "b": 2}"#);
}

#[test]
fn shadow_counts_the_retries_that_only_bytes_would_refuse() {
    let mut proxy = with_rule(json!({"mode": "shadow", "fingerprint": {"body": {"as": "value"}}}));
    for body in [
        r#"{"a":1,"b":2}"#,
        r#"{"a":1,"b":2}"#,
        r#"{"b":2,"a":1}"#,
        r#"{"b":2}"#,
    ] {
        let id = proxy.begin(&Request::post("k", "").with("content-type", JSON));
        let (begin, end) = body.split_at(3);
        proxy.request_body(id, begin, MORE_FOLLOWS);
        proxy.request_body(id, end, LAST_PIECE);
        proxy.respond(id, 200, "x");
    }

    // The first body would run. The next two would be replayed, one of them only by its value, and
    // the last differs.
    assert_eq!(proxy.count(Counter::ShadowExecuted), 1);
    assert_eq!(proxy.count(Counter::ShadowReplayed), 2);
    assert_eq!(proxy.count(Counter::ShadowMismatchByBytesOnly), 1);
    assert_eq!(proxy.count(Counter::ShadowMismatches), 1);
}

//! HTTP responses with trailers are kept whole.

use idempotency::http::headers::HeaderBlock;
use serde_json::{Value, json};
use simulation::proxy::Request;

use crate::MORE_FOLLOWS;
use crate::both_stores::Scenario;

/// The service answers the first request with a body of four bytes, and these trailers.
fn respond(exchange: &mut Scenario, trailers: &[(&str, &str)]) {
    exchange.proxy.response_head(
        exchange.first,
        200,
        &[("content-type", "application/json")],
        MORE_FOLLOWS,
    );
    exchange
        .proxy
        .response_body(exchange.first, "[{}]", MORE_FOLLOWS);
    exchange.proxy.response_trailers(exchange.first, trailers);
}

/// Envoy's gRPC-JSON transcoder leaves `grpc-status` in the trailers of a JSON response. That is an
/// ordinary trailer, whatever the rule's `grpc` says.
#[test]
fn trailers_are_replayed_without_the_names_that_are_never_kept() {
    let kept = [("grpc-status", "12"), ("x-sum", "1"), ("x-sum", "2")];
    // These are Envoy's own trailer, a cookie, one that the rule drops, and the control header.
    let dropped = [
        ("x-envoy-a", "1"),
        ("set-cookie", "a=b"),
        ("x-debug", "1"),
        ("x-idempotency-control", "outcome=fail"),
    ];

    for grpc in ["reject", "protect"] {
        let rule = json!({"grpc": grpc, "drop_response_headers": ["x-debug"], "control": {}});
        for mut exchange in Scenario::each(&rule, &Request::post("k", "b")) {
            respond(&mut exchange, &[&kept[..], &dropped].concat());
            let retry = exchange.assert_retry("replayed", grpc);
            let replay = &exchange.proxy.received[&retry];
            assert_eq!(
                (replay.body.as_slice(), &replay.trailers),
                (&b"[{}]"[..], &Some(HeaderBlock::from_pairs(kept)))
            );
        }
    }
}

/// Answers with a trailer whose value has `size` bytes, and checks what a retry gets. `top` has
/// settings of the whole configuration.
fn assert_retry_after_trailer(top: &Value, rule: &Value, size: usize, expected: &str) {
    for mut exchange in Scenario::each_with(top, rule, &Request::post("k", "b")) {
        respond(&mut exchange, &[("x", &"v".repeat(size))]);
        exchange.assert_retry(expected, &format!("{top} {rule} {size}"));
    }
}

#[test]
fn trailers_count_against_the_limit_and_the_budget() {
    let defaults = json!({});

    // With the body's four bytes and the name `x`, a value of 95 bytes makes exactly 100.
    let limit = json!({"max_response_body_bytes": 100});
    assert_retry_after_trailer(&defaults, &limit, 95, "replayed");
    assert_retry_after_trailer(&defaults, &limit, 96, "response-not-kept");

    // The budget is the memory for all responses that a worker is copying at one time.
    let budget = json!({"limits": {"captured_bytes": 20_000}});
    assert_retry_after_trailer(&budget, &defaults, 100, "replayed");
    assert_retry_after_trailer(&budget, &defaults, 20_000, "response-not-kept");
}

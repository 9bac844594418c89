//! `explain` of gRPC calls, under a rule that takes the key from field 2 of the message.
//!
//! The rule compares messages as values, so the order of a map's entries doesn't count.

use serde_json::{Value, json};
use testkit::cli::{Config, Ended, run};
use testkit::exit;
use testkit::grpc::{field, frame};

/// Explains a gRPC call with this body, which has no `idempotency-key` header.
fn explain(flags: &[&str], body: &[u8]) -> Ended {
    let from = json!([{"header": "idempotency-key"}, {"protobuf": 2}]);
    let config = Config::payments(
        json!({"grpc": "protect", "key": {"from": from}, "fingerprint": {"body": {"as": "value"}}}),
    );
    let curl = format!(
        "curl http://shop.test/shop.Payments/Create -H 'content-type: application/grpc' -H 'x-account-id: a' --data-binary @{}",
        config.put("call.bin", body)
    );
    run(&[&["explain", &config.file(), "--curl", &curl], flags].concat())
}

/// A call with the key in field 2, and a map of these names in field 3.
fn call(names: [&str; 2]) -> Vec<u8> {
    let entries = names.map(|name| field(3, [field(1, name), field(2, "x")].concat()));
    frame([field(2, "order-1"), entries.concat()].concat())
}

/// Returns the JSON report for a [`call`] with these names.
fn report(names: [&str; 2]) -> Value {
    explain(&["--json"], &call(names)).expect(0, "").json()
}

#[test]
fn a_call_is_shown_with_its_key_its_fingerprint_and_the_statuses_of_grpc() {
    let told = report(["a", "b"]);

    assert_eq!(
        (&told["verdict"]["kind"], &told["covered"]["key"]["value"]),
        (&json!("claims"), &json!("order-1"))
    );
    assert_only_the_content_of_the_map_changes_the_fingerprint(&told);
    assert_the_answers_have_grpc_statuses(&told);
}

/// `one` is the report for the names `a` and `b`.
fn assert_only_the_content_of_the_map_changes_the_fingerprint(one: &Value) {
    let (reordered, other) = (report(["b", "a"]), report(["a", "c"]));

    assert_eq!(one["claim"], reordered["claim"]);
    assert_eq!(one["claim"]["store_key"], other["claim"]["store_key"]);
    assert_ne!(one["claim"]["fingerprint"], other["claim"]["fingerprint"]);
}

fn assert_the_answers_have_grpc_statuses(told: &Value) {
    // The report has one answer for each state of the record, in this order.
    let [
        _no_record,
        in_flight,
        _abandoned,
        completed,
        failed,
        of_another_request,
    ] = [0, 1, 2, 3, 4, 5].map(|position| &told["answers"][position]["answer"]);
    assert_eq!(
        in_flight,
        "UNAVAILABLE in-flight, grpc-retry-pushback-ms: 1000"
    );
    assert_eq!(completed, "OK, replayed from the record");
    assert_eq!(failed, "FAILED_PRECONDITION failed");
    assert_eq!(of_another_request, "INVALID_ARGUMENT mismatch");

    let released = json!({"what": "the claim is released: a retry runs", "statuses": "UNIMPLEMENTED, UNAUTHENTICATED"});
    assert!(
        told["upstream_answers"]
            .as_array()
            .unwrap()
            .contains(&released),
        "{told:#}"
    );
}

#[test]
fn the_text_for_a_call_has_the_size_of_its_message_and_how_it_is_compared() {
    // The key's field has 9 bytes, and each of the map's two entries has 8.
    explain(&[], &call(["a", "b"]))
        .expect(0, "gRPC message: 25 bytes")
        .expect(0, "compared as: protobuf");
}

#[test]
fn a_refused_call_is_shown_with_its_grpc_status_and_the_cause() {
    // The body, the gRPC status, the refusal, and a part of the cause.
    #[rustfmt::skip]
    let rows = [
        (frame(field(1, "no key")), "INVALID_ARGUMENT", "missing-key", "field 2"),
        (call(["a", "b"]).repeat(2), "UNIMPLEMENTED", "grpc-not-protected", "second message"),
        (field(2, "without the prefix"), "INVALID_ARGUMENT", "invalid-request", "gRPC message"),
    ];
    for (body, name, kind, why) in rows {
        let told = explain(&["--json"], &body)
            .expect(exit::FINDINGS, "")
            .json();
        let reply = &told["verdict"]["reply"];
        assert_eq!(
            (&reply["grpc"]["name"], &reply["type"]),
            (&json!(name), &json!(kind)),
            "{told:#}"
        );
        explain(&[], &body)
            .expect(exit::FINDINGS, &format!("{name} {kind}"))
            .expect(exit::FINDINGS, why);
    }
}

//! `explain` of gRPC calls, under a rule that takes the key from field 2 of the message.
//!
//! The rule compares messages as values, so the order of a map's entries doesn't count. `field`
//! encodes a protobuf field, and `frame` puts gRPC's length prefix before a message.

use serde_json::{Value, json};
use testkit::cli::{Config, Ended, run};
use testkit::exit;
use testkit::grpc::{field, frame};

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

#[test]
fn a_call_is_shown_with_its_key_its_fingerprint_and_the_statuses_of_grpc() {
    let told = |names| explain(&["--json"], &call(names)).expect(0, "").json();
    let (one, reordered, other) = (told(["a", "b"]), told(["b", "a"]), told(["a", "c"]));
    assert_eq!(
        (&one["verdict"]["kind"], &one["covered"]["key"]["value"]),
        (&json!("claims"), &json!("order-1"))
    );
    assert_eq!(one["claim"], reordered["claim"]);
    assert_eq!(one["claim"]["store_key"], other["claim"]["store_key"]);
    assert_ne!(one["claim"]["fingerprint"], other["claim"]["fingerprint"]);

    // The answers are for these records: none, in flight, abandoned, completed, failed, another
    // request's.
    let answers: Vec<&Value> = one["answers"]
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| &entry["answer"])
        .collect();
    assert_eq!(
        answers[1],
        "UNAVAILABLE in-flight, grpc-retry-pushback-ms: 1000"
    );
    assert_eq!(
        answers[3..6],
        [
            "OK, replayed from the record",
            "FAILED_PRECONDITION failed",
            "INVALID_ARGUMENT mismatch"
        ]
    );

    let released = json!({"what": "the claim is released: a retry runs", "statuses": "UNIMPLEMENTED, UNAUTHENTICATED"});
    assert!(
        one["upstream_answers"]
            .as_array()
            .unwrap()
            .contains(&released),
        "{one:#}"
    );

    // The key's field has 9 bytes, and each entry of the map has 8.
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

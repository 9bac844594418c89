//! `labels`: the values of a request that its record keeps for operators, such as the path or an
//! order's ID. The label `error` keeps the start of a failed response.

use idempotency::record::Reason;
use idempotency::request::labels::{MAX_LABELS_BYTES, MAX_VALUE_BYTES, key_hash};
use idempotency::store::redis::{Answer, Operation};
use idempotency::store::{ClaimReply, Write};
use serde_json::{Value, json};
use simulation::proxy::{Memory, Proxy, Request};
use simulation::reference::ReferenceStore;

use crate::{LAST_PIECE, MORE_FOLLOWS, configuration};

/// `top` and `rule` add settings to the whole configuration and to its one rule.
fn proxy_with(mut top: Value, rule: Value) -> Proxy {
    top["store"] = json!({"redis": {"cluster": "link"}});
    let memory = Memory::default();
    memory.know_store();
    Proxy::with_remote_store(&memory, &configuration(&top, &rule))
}

/// Grants the claim that waits, and returns its labels as they are stored.
fn grant(proxy: &mut Proxy) -> String {
    let request = proxy.next_request().unwrap();
    let Operation::Claim(claim) = request.operation else {
        panic!("{:?}", request.operation)
    };
    proxy.answer(
        request.ticket,
        Answer::Claim(Ok(ClaimReply::Claimed { attempt: 1 })),
    );
    claim.provenance.labels.clone()
}

/// Returns the labels that the claim of `request` stores under `rule`, or null if there are none.
fn labels_of(rule: Value, request: &Request) -> Value {
    let mut proxy = proxy_with(json!({}), rule);
    proxy.send(request);
    let stored = grant(&mut proxy);
    assert!(stored.len() <= MAX_LABELS_BYTES);

    assert_eq!(
        proxy.executions.len(),
        1,
        "no label decides whether a request runs"
    );
    if stored.is_empty() {
        Value::Null
    } else {
        serde_json::from_str(&stored).unwrap()
    }
}

/// Returns the error that is stored after the service has failed with `status` and `body`.
fn error_of(top: Value, labels: Value, status: u16, body: &[u8]) -> Option<String> {
    let mut proxy = proxy_with(top, json!({"labels": labels}));
    let id = proxy.post("k", "amount=1");
    grant(&mut proxy);
    proxy.respond(id, status, body);
    let operation = proxy.next_request().unwrap().operation;
    let Operation::Write(_, Write::Fail { reason, error, .. }) = operation else {
        panic!("{operation:?}")
    };
    assert_eq!(reason, Reason::Status(status));
    error.map(|error| error.to_string())
}

/// A label of the user's own, which is read from the place `from`.
fn named(name: &str, from: Value) -> Value {
    json!({"name": name, "from": from})
}

/// A request with values in its query, its body and a header. Its key is `k"1`, in quotes.
fn order() -> Request {
    Request::post(r#""k\"1""#, r#"{"order": {"id": "Å-17"}, "n": 4}"#)
        .with(":path", "/pay?token=s3cret&shop=a%20b")
        .with("content-type", "application/json")
        .with("x-till", " 7 ")
}

#[test]
fn a_claim_has_no_labels_unless_its_rule_names_a_part_of_the_request() {
    assert_eq!(labels_of(json!({}), &order()), Value::Null);
    assert_eq!(
        labels_of(json!({"labels": ["error"]}), &order()),
        Value::Null
    );
}

#[test]
fn the_label_path_has_no_query() {
    assert_eq!(
        labels_of(json!({"labels": ["path"]}), &order()),
        json!({"path": "/pay"})
    );
}

#[test]
fn a_claim_has_the_labels_that_its_rule_names() {
    let request = order();
    let labels = json!([
        "method",
        "path",
        "key",
        "caller",
        named("order", json!({"body": "/order/id"})),
        named("n", json!({"body": "/n"})),
        named("shop", json!({"query": "shop"})),
        named("till", json!({"header": "x-till"})),
    ]);
    assert_eq!(
        labels_of(json!({"labels": labels}), &request),
        json!({"method": "POST", "path": "/pay", "key": "k\"1", "caller": "alice", "order": "Å-17", "n": "4", "shop": "a b", "till": "7"})
    );
}

#[test]
fn a_value_is_found_in_a_form_a_message_and_a_body_in_pieces() {
    assert_found_in_a_form();
    assert_found_in_a_grpc_message();
    assert_found_in_a_body_in_pieces();
}

fn assert_found_in_a_form() {
    let form =
        Request::post("k", "order=A-17").with("content-type", "application/x-www-form-urlencoded");
    let rule = json!({"labels": [named("order", json!({"form": "order"}))]});
    assert_eq!(labels_of(rule, &form), json!({"order": "A-17"}));
}

fn assert_found_in_a_grpc_message() {
    // The message is field 2 with the string `A-17`.
    let rule = json!({"grpc": "protect", "labels": [named("order", json!({"protobuf": 2}))]});
    assert_eq!(
        labels_of(rule, &Request::grpc("k", b"\x12\x04A-17")),
        json!({"order": "A-17"})
    );
}

fn assert_found_in_a_body_in_pieces() {
    let mut proxy = proxy_with(
        json!({}),
        json!({"labels": [named("order", json!({"body": "/order"}))]}),
    );
    let id = proxy.begin(&Request::post("k", r#"{"order":"A-17"}"#));
    proxy.request_body(id, r#"{"order":"A"#, MORE_FOLLOWS);
    proxy.request_body(id, r#"-17"}"#, LAST_PIECE);
    assert_eq!(grant(&mut proxy), r#"{"order":"A-17"}"#);
}

/// The attribute `user` is the number 42, as Envoy encodes it.
fn request_with_credentials() -> Request {
    Request::post("k", "")
        .with("authorization", "Bearer s3cret")
        .with("cookie", "session=s3cret")
        .with("x-tenant", "acme")
        .attribute("request/headers/authorization", "Bearer s3cret")
        .attribute("user", 42.0_f64.to_le_bytes())
}

#[test]
#[rustfmt::skip]
fn a_caller_is_whole_and_never_a_credential() {
    let request = request_with_credentials();
    let account = json!({"header": "x-account-id"});

    // A row has the rule's scope and the expected label `caller`. That is null if all clients share
    // the scope, and absent (`None`) if any part of the scope is a credential.
    for (scope, caller) in [
        (json!("shared"), Some(Value::Null)),
        (json!([{"constant": "eu"}]), Some(Value::Null)),
        (json!([{"constant": "eu"}, account]), Some(json!("alice"))),
        (json!([{"header": "x-tenant"}, account]), Some(json!(["acme", "alice"]))),
        (json!([{"property": ["user"]}]), Some(json!("42"))),
        (json!([{"authorization": true}]), None),
        (json!([account, {"cookie": "session"}]), None),
        (json!([{"header": "cookie"}]), None),
        (json!([{"property": ["request", "headers", "authorization"]}]), None),
    ] {
        let labels = labels_of(
            json!({"scope": scope, "labels": ["key", "caller"]}),
            &request,
        );
        assert_eq!(labels.get("caller"), caller.as_ref(), "{scope}");
    }
}

#[test]
fn the_label_key_adds_a_null_caller_only_in_a_shared_scope() {
    let request = request_with_credentials();
    assert_eq!(
        labels_of(json!({"labels": ["key"]}), &request),
        json!({"key": "k"})
    );
    let shared = json!({"scope": "shared", "labels": ["key"]});
    assert_eq!(
        labels_of(shared, &request),
        json!({"key": "k", "caller": null})
    );
}

#[test]
fn what_is_too_long_or_no_text_is_left_out_and_never_cut() {
    let rule = json!({"labels": [named("order", json!({"body": "/order"}))]});
    let longest = "o".repeat(MAX_VALUE_BYTES);
    for (value, expected) in [
        (json!(longest), json!({"order": longest})),
        (json!(longest.clone() + "o"), Value::Null),
        (json!("a\u{0}b"), Value::Null),
        (json!("\u{1b}[2J"), Value::Null),
        (json!(["a"]), Value::Null),
        (Value::Null, Value::Null),
    ] {
        let request = Request::post("k", json!({"order": value}).to_string());
        assert_eq!(labels_of(rule.clone(), &request), expected, "{value}");
    }
}

#[test]
fn labels_that_fit_alone_but_not_together_are_left_out() {
    let longest = "o".repeat(MAX_VALUE_BYTES);
    let names = ["a", "b", "c", "d"];
    let mut labels: Vec<_> = names
        .iter()
        .map(|name| named(name, json!({"header": name})))
        .collect();
    labels.extend(["method", "key", "caller"].map(Value::from));
    let key = "k".repeat(1024);
    let request = names.iter().fold(Request::post(&key, ""), |request, name| {
        request.with(name, &longest)
    });

    // The labels may have 1,792 bytes. Beside the key's 1,024, only one value of 512 fits.
    assert_eq!(
        labels_of(
            json!({"labels": labels, "key": {"max_length": 1024}}),
            &request
        ),
        json!({"key": key, "caller": "alice", "a": longest, "method": "POST"})
    );
}

/// Returns the label `error`, a JSON string, after a 500 with this body.
fn stored_error(body: &[u8]) -> Option<String> {
    error_of(json!({}), json!(["error"]), 500, body)
}

#[test]
fn a_failure_has_the_start_of_the_error_as_one_line() {
    assert_eq!(
        stored_error(b"card\0declined\n").unwrap(),
        r#""card declined""#
    );
}

#[test]
fn a_long_error_is_cut_between_characters() {
    // The limit is 256 bytes. `a` takes one and each `é` two, so 127 of those fit.
    let body = format!("a{}", "é".repeat(200));
    assert_eq!(
        stored_error(body.as_bytes()).unwrap(),
        format!("\"a{}\"", "é".repeat(127))
    );
}

#[test]
fn an_empty_or_binary_error_is_not_stored() {
    assert_eq!(stored_error(b""), None);
    assert_eq!(stored_error(b"\xff\xfe"), None);
}

#[test]
fn a_compressed_error_is_stored_as_text() {
    let oops_in_gzip = b"\x1f\x8b\x08\0\0\0\0\0\0\x03\x01\x04\0\xfb\xffoops";
    assert_eq!(stored_error(oops_in_gzip).unwrap(), r#""oops""#);
}

#[test]
fn no_error_is_stored_without_its_label() {
    assert_eq!(error_of(json!({}), json!(["key"]), 500, b"oops"), None);
}

/// A sealed value begins with the ID of its encryption key, here `1`.
#[test]
fn protect_seals_the_labels_and_the_error() {
    let top = json!({"protect": {"keys": [{"id": "1", "env": "KEY_1"}], "seal_with": "1", "hash_key_env": "KEY_hash"}});
    let mut proxy = proxy_with(top.clone(), json!({"labels": ["key", "caller"]}));
    proxy.post("k", "amount=1");
    for stored in [
        grant(&mut proxy),
        error_of(top, json!(["error"]), 500, b"no card of alice").unwrap(),
    ] {
        assert!(
            stored.starts_with("sealed:1:") && !stored.contains("alice"),
            "{stored}"
        );
    }
}

#[test]
fn a_424_has_the_id_of_the_request_that_ran() {
    // A row has the record's state, the request ID in it, and the one expected in the refusal.
    for (state, ran_as, expected) in [
        ("failed", "r-1", Some(json!("r-1"))),
        ("abandoned", "r-1", Some(json!("r-1"))),
        ("failed", "", None),
    ] {
        let mut proxy = proxy_with(json!({}), json!({}));
        // The retry's own ID is `r-2`. The store answers with the first request's, which may be
        // empty.
        let id = proxy.send(&Request::post("k", "amount=1").with("x-request-id", "r-2"));
        let asked = proxy.next_request().unwrap();
        let Operation::Claim(claim) = asked.operation else {
            panic!()
        };

        let (fingerprint, request) = (claim.terms.fingerprint, ran_as.to_owned());
        let reply = if state == "failed" {
            ClaimReply::Failed {
                fingerprint,
                reason: Reason::Timeout,
                request,
            }
        } else {
            ClaimReply::Abandoned {
                fingerprint,
                request,
            }
        };
        proxy.answer(asked.ticket, Answer::Claim(Ok(reply)));

        let problem: Value = serde_json::from_slice(&proxy.received[&id].body).unwrap();
        assert_eq!(problem["status"], 424);
        assert_eq!(problem.get("request_id"), expected.as_ref());
    }
}

/// Behind the store service, the labels of open records may take an eighth of `max_bytes`. That is
/// 128 KiB here, and the labels of the released claims add up to twice as much.
#[test]
fn released_claims_leave_room_for_the_labels_of_new_payments() {
    let store = json!({"cluster": "link", "service": {}, "max_records": 1000, "max_bytes": "1MiB"});
    let rule = json!({"labels": [named("order", json!({"header": "x-order"}))]});
    let whole = configuration(&json!({"store": {"redis": store}}), &rule);
    let mut proxy = Proxy::with_remote_store(&Memory::default(), &whole);
    let mut store = ReferenceStore::default();
    let order = "o".repeat(MAX_VALUE_BYTES);

    for number in 0..512 {
        let request = Request::post(&format!("k{number}"), "b").with("x-order", &order);
        let id = proxy.send(&request);
        proxy.serve_from(&mut store);
        assert_eq!(proxy.outcome(id), "forwarded", "payment {number}");

        proxy.respond(id, 503, "busy");
        proxy.serve_from(&mut store);
    }

    assert_eq!((proxy.executions.len(), store.0.len()), (512, 0));
}

#[test]
fn under_a_basic_credential_only_sealed_labels_have_the_whole_key() {
    let rule = json!({"scope": [{"authorization": true}], "labels": ["key"], "mark_keys": "none"});
    let key = format!("pay_{}-2", crate::marks::KEY);
    let request = |key: &str, credential| Request::post(key, "").and("authorization", credential);

    assert_eq!(
        labels_of(rule.clone(), &request(&key, "basic YTpi")),
        json!({"key:end": "a57f9324", "key:hash": key_hash(key.as_bytes())})
    );
    assert_eq!(
        labels_of(rule.clone(), &request("abc", "Basic YTpi")),
        json!({"key:hash": "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"})
    );
    assert_eq!(
        labels_of(rule.clone(), &request(&key, "Bearer t")),
        json!({"key": key})
    );

    // A sealed label is as long as its text, so the length shows that it has the same labels.
    let protect = json!({"keys": [{"id": "1", "env": "KEY_1"}], "seal_with": "1", "hash_key_env": "KEY_hash"});
    let [basic, bearer] = ["Basic YTpi", "Bearer t"].map(|credential| {
        let mut proxy = proxy_with(json!({"protect": protect}), rule.clone());
        proxy.send(&request(&key, credential));
        grant(&mut proxy)
    });
    assert!(basic.starts_with("sealed:") && basic.len() == bearer.len());
}

//! Keys that are not in the key's header: `key.from`.
//!
//! That setting lists sources, such as a header or a place in the body, and `all` makes one key of
//! several values. A replay, `409 in-flight` and `422 mismatch` each show that the filter found the
//! same key as before.

use idempotency::metrics::Counter;
use serde_json::{Value, json};
use simulation::proxy::{Proxy, Request};

use crate::{MORE_FOLLOWS, with_rule};

const JSON: &str = "application/json";
const FORM: &str = "application/x-www-form-urlencoded";

fn with_key(from: Value) -> Proxy {
    with_rule(json!({"key": {"from": from}}))
}

/// A POST with this JSON body, and without the key's header.
fn event(body: &str) -> Request {
    Request::post("", body)
        .without("idempotency-key")
        .with("content-type", "application/json")
}

/// A POST without the key's header. An empty `media_type` leaves `content-type` out.
fn keyless_post(media_type: &str, body: impl AsRef<[u8]>) -> Request {
    let request = Request::post("", body.as_ref())
        .without("idempotency-key")
        .without("content-type");
    if media_type.is_empty() {
        request
    } else {
        request.with("content-type", media_type)
    }
}

/// Asserts that the sources `from` find a key in `request`, and that it is the same key as in the
/// simpler request `plain`.
fn assert_runs_once(from: &Value, request: &Request, plain: &Request) {
    assert_key_is_enforced(from, request, plain);
    assert_key_is_found_in_shadow_mode(from, request);
}

fn assert_key_is_enforced(from: &Value, request: &Request, plain: &Request) {
    // The rule compares bodies by their bytes, by their value, or not at all.
    for (missing_key, body) in [
        ("reject", json!(true)),
        ("pass", json!({"as": "value"})),
        ("pass", json!(false)),
    ] {
        let rule = json!({"key": {"from": from}, "missing_key": missing_key, "fingerprint": {"body": body}});
        let mut proxy = with_rule(rule);

        let first = proxy.send(request);
        assert_eq!(proxy.outcome(first), "forwarded", "{request:?}");
        proxy.respond(first, 200, "x");

        assert_eq!(
            outcome(&mut proxy, request),
            "replayed 200 x",
            "{request:?}"
        );
        let other = outcome(&mut proxy, plain);
        assert!(
            ["replayed 200 x", "422 mismatch"].contains(&other.as_str()),
            "{other}: {request:?}"
        );
        assert_eq!(proxy.executions.len(), 1, "{request:?}");
    }
}

fn assert_key_is_found_in_shadow_mode(from: &Value, request: &Request) {
    let mut proxy =
        with_rule(json!({"mode": "shadow", "key": {"from": from}, "fingerprint": {"body": false}}));
    for _ in 0..2 {
        let id = proxy.send(request);
        proxy.respond(id, 200, "x");
    }
    assert_eq!(
        [Counter::ShadowExecuted, Counter::ShadowReplayed].map(|counter| proxy.count(counter)),
        [1, 1]
    );
}

/// A `CloudEvent` is identified by its source and its ID. They are in headers (binary mode), or
/// else in a JSON body (structured mode).
fn cloud_events() -> Value {
    json!([
        {"all": [{"header": "ce-source"}, {"header": "ce-id"}]},
        {"all": [{"body": "/source"}, {"body": "/id"}]}
    ])
}

fn binary_event(source: &str, id: &str, data: &str) -> Request {
    event(data).with("ce-source", source).with("ce-id", id)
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

    let of_another_caller = event(r#"{"id":"evt_1","n":1}"#).with("x-account-id", "bob");
    assert_eq!(
        outcome(&mut proxy, &of_another_caller),
        "forwarded",
        "each caller has its own keys"
    );
    assert_eq!(
        proxy.count(Counter::RejectedMissingKey),
        3,
        "three rows above have no key"
    );
}

#[test]
fn a_request_without_a_key_goes_on_whole_once_its_body_was_read() {
    let rule = json!({"key": {"from": [{"body": "/id"}]}, "missing_key": "pass", "fingerprint": {"body": false}});
    let mut proxy = with_rule(rule);

    for has_trailers in [false, true] {
        let request = event("")
            .with("x-idempotency-attempt", "7")
            .with("x-envoy-retry-on", "5xx");
        let keyless = proxy.begin(&request);
        proxy.request_body(keyless, r#"{"n""#, MORE_FOLLOWS);
        assert_eq!(proxy.outcome(keyless), "held");
        proxy.request_body(keyless, ":1}", !has_trailers);
        if has_trailers {
            proxy.request_trailers(keyless, &[("x-sum", "1")]);
        }

        // The filter's own header is removed, but a request that passes may still ask Envoy for
        // retries.
        let forwarded = &proxy.forwarded[&keyless];
        assert_eq!(forwarded.body, br#"{"n":1}"#);
        assert_eq!(
            (
                forwarded.line("x-idempotency-attempt"),
                forwarded.line("x-envoy-retry-on")
            ),
            (None, Some("5xx"))
        );
        assert_eq!(
            proxy.log(keyless),
            "bypassed.no_key rule=payments attempt=0 key=-"
        );
        proxy.respond(keyless, 200, "x");
    }

    assert_eq!(proxy.count(Counter::BypassedNoKey), 2);
}

#[test]
fn a_number_is_the_same_key_however_it_is_written() {
    let rule = json!({"key": {"from": [{"body": "/id"}]}, "missing_key": "pass", "fingerprint": {"body": false}});
    let mut proxy = with_rule(rule);
    let first = proxy.send(&event(r#"{"id":1}"#));
    proxy.respond(first, 200, "x");
    assert_eq!(
        outcome(&mut proxy, &event(r#"{"id":1.0}"#)),
        "replayed 200 x"
    );
}

#[test]
fn two_keys_in_one_request_are_refused() {
    let mut proxy = with_key(json!([{"header": "x-id"}, {"query": "id"}, {"body": "/id"}]));
    let request = event(r#"{"id":"a"}"#);
    let first = proxy.send(&request);
    proxy.respond(first, 200, "x");

    assert_eq!(
        outcome(&mut proxy, &request.clone().with("x-id", "a")),
        "replayed 200 x"
    );
    assert_eq!(
        outcome(&mut proxy, &request.with("x-id", "b")),
        "400 invalid-key"
    );

    let in_query = event("").with(":path", "/pay?id=a");
    assert_eq!(
        outcome(&mut proxy, &in_query),
        "422 mismatch",
        "the key is the same, and the request is not"
    );
}

#[test]
fn values_can_be_the_key_together() {
    let mut proxy = with_key(json!([{"all": [{"body": "/code"}, {"body": "/reference"}]}]));
    let notice = |code: &str| event(&format!(r#"{{"code":"{code}","reference":"7"}}"#));
    for code in ["AUTHORISATION", "CAPTURE"] {
        let first = proxy.send(&notice(code));
        proxy.respond(first, 200, code);
        assert_eq!(
            outcome(&mut proxy, &notice(code)),
            format!("replayed 200 {code}")
        );
    }
}

#[test]
fn shadow_counts_by_the_key_in_the_body() {
    let mut proxy = with_rule(json!({"mode": "shadow", "key": {"from": [{"body": "/id"}]}}));
    for body in [
        r#"{"id":1}"#,
        r#"{"id":1}"#,
        r#"{"id":2}"#,
        r#"{"id":null}"#,
        "{}",
    ] {
        let id = proxy.send(&event(body));
        assert_eq!(proxy.outcome(id), "forwarded");
        proxy.respond(id, 200, "x");
    }

    // Two IDs would run and one would be replayed. The last two bodies have no usable key.
    let counters = [
        Counter::ShadowExecuted,
        Counter::ShadowReplayed,
        Counter::ShadowRejected,
    ];
    assert_eq!(counters.map(|counter| proxy.count(counter)), [2, 1, 2]);
}

/// Reading from Envoy is the main cost of a request, so the test counts the filter's reads.
#[test]
fn a_header_in_key_from_needs_no_extra_host_calls() {
    let reads = |rule: Value| {
        let mut proxy = with_rule(rule);
        let first = proxy.post("k", r#"{"a":1}"#);
        proxy.respond(first, 200, "x");
        proxy.host().reads.take()
    };

    let usual = reads(json!({}));
    assert_eq!(
        reads(json!({"key": {"from": [{"header": "idempotency-key"}]}})),
        usual
    );
    assert_eq!(
        reads(json!({"fingerprint": {"body": {"as": "value"}}})),
        usual,
        "comparing by value must not read the body a second time"
    );
    // The number is measured, and pinned so that no new read goes unnoticed.
    assert_eq!(usual, 8);
}

#[test]
#[rustfmt::skip]
fn a_key_in_a_body_that_only_the_service_can_read_is_not_ignored() {
    let plain = event(r#"{"id":"a"}"#);
    for body in [json!(true), json!({"as": "value"})] {
        let from = json!([{"body": "/id"}, {"header": "x-id"}]);
        let mut proxy = with_rule(
            json!({"key": {"from": from}, "missing_key": "pass", "fingerprint": {"body": body}}),
        );

        // The key is ambiguous, is no text, or is hidden by a compression or a charset.
        for request in [
            event(r#"{"id":"a","id":"b"}"#),
            event(r#"{"id":"a","\u0069d":"b"}"#).with("content-type", "text/plain"),
            event(r#"{"id":"a\ud83d"}"#),
            event("id=a&name=M%FCller").with("content-type", FORM),
            keyless_post(JSON, b"\x1f\x8b\x08").with("content-encoding", "gzip"),
            keyless_post(FORM, b"\x1f\x8b\x08").with("content-encoding", "gzip"),
            keyless_post("application/x-www-form-urlencoded; charset=ibm037", b"\x89\x84\x7e\x81"),
            keyless_post("application/json; charset=shift_jis", b"{\"n\":\"\x95\x5c\",\"id\":\"a\"}"),
        ] {
            assert_eq!(
                outcome(&mut proxy, &request),
                "400 invalid-key",
                "{request:?}"
            );
        }

        // These run: the first is readable, and the second has its key in a header.
        for request in [
            plain
                .clone()
                .with("content-type", "application/json; charset=UTF8"),
            plain
                .clone()
                .with("content-encoding", "gzip")
                .with("x-id", "b"),
        ] {
            assert_eq!(
                [(); 2].map(|()| outcome(&mut proxy, &request)),
                ["forwarded", "409 in-flight"]
            );
        }
        assert_eq!(proxy.executions.len(), 2);
    }
}

#[test]
fn a_cloud_event_in_binary_mode_is_known_by_its_headers() {
    for source in ["/shop", "//shop/a,b", "urn:a;v=1(b)", "?a=1"] {
        let structured = keyless_post(
            "application/cloudevents+json",
            json!({"source": source, "id": "e1"}).to_string(),
        );
        // The event's data may have members named `id` and `source`, which must not count.
        for data in [
            r#"{"id":17,"source":"web"}"#,
            r#"{"id":null}"#,
            r#"{"id":"a b","source":{}}"#,
            "",
        ] {
            assert_runs_once(
                &cloud_events(),
                &binary_event(source, "e1", data),
                &structured,
            );
        }
    }
}

#[test]
fn the_data_of_a_cloud_event_never_stands_in_for_its_id() {
    let (mut proxy, data) = (with_key(cloud_events()), r#"{"id":17,"source":"web"}"#);
    for (request, expected) in [
        (binary_event("/a,b", "e1", data), "forwarded"),
        (binary_event("/a,b", "e2", data), "forwarded"),
        // The headers have two sources, an empty ID, or a body that names another event.
        (binary_event("/a, /b", "e3", data), "400 invalid-key"),
        (binary_event("/a", "", data), "400 invalid-key"),
        (
            binary_event("/a", "e4", data).with("content-type", "application/cloudevents+json"),
            "400 invalid-key",
        ),
    ] {
        assert_eq!(outcome(&mut proxy, &request), expected, "{request:?}");
    }
    assert_eq!(proxy.executions.len(), 2);
}

#[test]
fn a_source_that_has_no_key_leaves_it_to_the_others() {
    let from =
        json!([{"query": "id"}, {"header": "x-id"}, {"all": [{"body": "/a"}, {"body": "/b"}]}]);
    let plain = event("{}").with("x-id", "k");

    for request in [
        // The header has the key, and the value in the query or the body is malformed.
        plain.clone().with(":path", "/pay?id=a+b"),
        plain.clone().with(":path", "/pay?id=%zz"),
        event(r#"{"a":null}"#).with("x-id", "k"),
        event(r#"{"a":null,"b":1}"#).with("x-id", "k"),
        // These bodies have other values, but are not declared as JSON, so the header decides.
        keyless_post("text/plain", r#"{"a":1,"b":2}"#).with("x-id", "k"),
        keyless_post(FORM, r#"{"a":1,"b":2}"#).with("x-id", "k"),
    ] {
        assert_runs_once(&from, &request, &plain);
    }
}

#[test]
fn a_repeated_value_or_a_lone_malformed_one_is_refused_even_under_pass() {
    let from =
        json!([{"query": "id"}, {"header": "x-id"}, {"all": [{"body": "/a"}, {"body": "/b"}]}]);
    let mut proxy = with_rule(json!({"key": {"from": from}, "missing_key": "pass"}));
    for request in [
        // The query or the header has two values.
        event("{}")
            .with("x-id", "k")
            .with(":path", "/pay?id=k&id=l"),
        event(r#"{"a":1,"b":2}"#).with("x-id", "k,l"),
        // A value is malformed, and no other source has a key.
        event(r#"{"a":null,"b":1}"#),
        event("{}").with(":path", "/pay?id=a+b"),
    ] {
        assert_eq!(
            outcome(&mut proxy, &request),
            "400 invalid-key",
            "{request:?}"
        );
    }
    assert!(proxy.executions.is_empty());
}

#[test]
fn a_key_in_a_form_is_read_whatever_the_other_fields_hold() {
    let from = json!([{"all": [{"form": "txn_id"}, {"form": "payment_status"}]}]);
    let plain = "txn_id=T3&payment_status=Completed";
    let part = |name: &str, value: &str| {
        format!("--b\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n")
            .into_bytes()
    };
    let file =
        b"--b\r\nContent-Disposition: form-data; name=\"f\"; filename=\"\xfc\"\r\n\r\n\r\n--b--";
    let parts = [
        part("txn_id", "T3"),
        part("payment_status", "Completed"),
        file.to_vec(),
    ]
    .concat();

    for request in [
        // The other fields are no UTF-8, badly escaped, or repeat the key's name.
        keyless_post(FORM, format!("{plain}&last_name=M%FCller")),
        keyless_post(FORM, format!("off=5%&%zz=1&{plain}&txn_id=T4")),
        keyless_post(
            FORM,
            b"n\xe4me=M\xfcller&txn%5Fid=T%33&payment_status=Completed",
        ),
        keyless_post(FORM, format!("\u{feff}{plain}")),
        keyless_post(&format!("{FORM}; charset=windows-1252"), plain),
        keyless_post("multipart/form-data; boundary=b", parts),
    ] {
        assert_runs_once(&from, &request, &keyless_post(FORM, plain));
    }

    assert_runs_once(
        &json!([{"form": "txn_id"}]),
        &keyless_post(FORM, "txn_id=T3&last_name=M%FCller"),
        &keyless_post(FORM, plain),
    );
}

#[test]
fn a_key_in_json_is_read_under_any_media_type_and_encoding() {
    let (from, plain) = (
        json!([{"body": "/MessageId"}]),
        r#"{"Message":"5% & more","MessageId":"m1"}"#,
    );
    let latin = "application/json; charset=ISO-8859-1";

    for media_type in [
        "text/plain; charset=UTF-8",
        "",
        FORM,
        "application/octet-stream",
        latin,
    ] {
        for body in [plain, r#" {"MessageId":"m1"}"#] {
            assert_runs_once(&from, &keyless_post(media_type, body), &event(plain));
        }
    }

    // The body has a byte order mark, or is UTF-16 or UTF-32.
    let marked = format!("\u{feff}{plain}");
    for body in [
        marked.clone().into_bytes(),
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        plain.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        marked
            .chars()
            .flat_map(|c| u32::from(c).to_le_bytes())
            .collect(),
    ] {
        assert_runs_once(&from, &keyless_post(JSON, body), &event(plain));
    }
}

#[test]
fn a_key_in_json_is_read_whatever_the_other_members_hold() {
    let from = json!([{"all": [{"body": "/items/1/id"}, {"body": "/items/1/success"}]}]);
    // The key is in the second item, whose `id` is escaped, and whose `12e1` is 120.
    let items = br#""items":[{"id":"other"},{"\u0069d":12e1,"success":"true"}]"#;
    let deep = ["\"n\":", &"[".repeat(200), &"]".repeat(200)].concat();

    // Each of these would stop a strict parser. It stands before the key, and then after it.
    for other in [
        &b"\"n\":\"M\xfcller\""[..],
        br#""\ud83d":"\ud83d""#,
        br#""n":1,"n":{"items":[0,{"id":2}]}"#,
        br#""n":1e9999999999999999999"#,
        br#""n":NaN"#,
        b"\"n\":\"a\n\\x]\\\"\"",
        deep.as_bytes(),
        items,
    ] {
        for members in [[other, items], [items, other]] {
            let body = [b"{", &members.join(&b',')[..], b"}"].concat();
            assert_runs_once(
                &from,
                &keyless_post(JSON, body),
                &event(r#"{"items":[0,{"id":120,"success":"true"}]}"#),
            );
        }
    }
}

#[test]
fn a_body_that_certainly_has_no_key_is_left_to_missing_key() {
    for (missing_key, expected) in [("pass", "forwarded"), ("reject", "400 missing-key")] {
        let from = json!([{"body": "/id"}, {"form": "txn_id"}]);
        let mut proxy = with_rule(json!({"key": {"from": from}, "missing_key": missing_key}));
        for request in [
            keyless_post(FORM, "name=M%FCller"),
            keyless_post(JSON, b"{\"name\":\"M\xfcller\",\"n\":{\"id\":1}}"),
            keyless_post("text/plain", "id"),
            // Several documents in one body are a batch, which has no one key.
            keyless_post("text/plain", "{\"id\":1}\n{\"id\":2}"),
            keyless_post("application/stream+json", "{\"id\":1}\n{\"n\":2}"),
            event(r#"{"id":"a"}{"id":"b"}"#),
            keyless_post("application/x-ndjson", "{\"id\":1}\n{\"id\":2}\n"),
        ] {
            assert_eq!(outcome(&mut proxy, &request), expected, "{request:?}");
        }
    }
}

/// The key is `id` together with `success`. The second source, `id` alone, applies only if
/// `success` is missing, and not if it is malformed.
#[test]
fn a_part_of_a_source_stands_in_only_where_the_rest_is_missing() {
    let mut proxy =
        with_key(json!([{"all": [{"body": "/id"}, {"body": "/success"}]}, {"body": "/id"}]));

    // The rows build on each other: `422 mismatch` means that an earlier row had the same key.
    for (body, expected) in [
        (r#"{"id":1,"success":{}}"#, "400 invalid-key"),
        (r#"{"id":true}"#, "400 invalid-key"),
        (r#"{"id":1,"success":false}"#, "forwarded"),
        (r#"{"id":1,"success":true}"#, "forwarded"),
        // `"true"` is the same part as `true`.
        (r#"{"id":1,"success":"true"}"#, "422 mismatch"),
        (r#"{"id":1}"#, "forwarded"),
        // `null` and an empty string count as missing, so the key is `id` alone.
        (r#"{"id":1,"success":null}"#, "422 mismatch"),
        (r#"{"id":1,"success":""}"#, "422 mismatch"),
    ] {
        assert_eq!(outcome(&mut proxy, &event(body)), expected, "{body}");
    }
    assert_eq!(proxy.executions.len(), 3);
}

/// The second source is faulty: `a` is repeated, or `ref` is badly escaped. `id` is still the key.
#[test]
fn a_fault_at_one_place_of_a_body_leaves_the_key_at_another() {
    let from = json!([{"body": "/id"}, {"all": [{"body": "/a"}, {"body": "/b"}]}]);
    assert_runs_once(
        &from,
        &event(r#"{"id":"k","a":1,"a":2}"#),
        &event(r#"{"id":"k"}"#),
    );
    assert_runs_once(
        &json!([{"form": "id"}, {"form": "ref"}]),
        &keyless_post(FORM, "id=k&ref=5%"),
        &keyless_post(FORM, "id=k"),
    );
}

/// The filter reads at most 100,000 names in a body. It finds a key before them, and refuses a
/// request whose key comes after them.
#[test]
#[rustfmt::skip]
fn a_search_ends_after_100_000_names() {
    let mut proxy = with_key(json!([{"body": "/id"}, {"form": "ref"}]));
    let (members, fields) = (r#""n":0,"#.repeat(100_000), "a&".repeat(100_000));
    for (request, expected) in [
        (event(&format!(r#"{{"id":"a",{members}"n":0}}"#)), "forwarded"),
        (event(&format!(r#"{{{members}"id":"b"}}"#)), "400 invalid-key"),
        (keyless_post(FORM, format!("ref=c&{fields}")), "forwarded"),
        (keyless_post(FORM, format!("{fields}ref=d")), "400 invalid-key"),
    ] {
        assert_eq!(outcome(&mut proxy, &request), expected);
    }
}

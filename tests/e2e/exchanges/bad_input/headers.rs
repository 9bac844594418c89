//! Request headers that are not UTF-8, too many or too long must not crash the filter's VM.

use serde_json::{Value, json};

use super::{Canary, one_worker};
use testkit::*;

/// Each of these is invalid as UTF-8.
const NOT_UTF8: [&[u8]; 5] = [
    b"a\xffb",
    b"\xff",
    b"\x80\x81",
    b"\xc3",
    b"caf\xe9, \xed\xa0\x80;q=\"\xf8\"",
];

/// Sends bytes on a connection of their own, and waits until the peer answers or closes.
async fn send_raw(envoy: &Envoy, bytes: &[u8]) {
    let mut client = H1::connect(envoy.addr()).await.unwrap();
    // The peer may refuse and close before it has read everything.
    let _ = client.write_raw(bytes).await;
    let _ = tokio::time::timeout(PATIENCE, client.read_response())
        .await
        .expect("an answer or a close");
}

/// With `value` in any of these headers, a request runs once and is replayed.
async fn assert_ordinary_headers_pass(
    envoy: &Envoy,
    service: &FakeService,
    proto: Protocol,
    value: &[u8],
) {
    for name in [
        "x-any",
        "x-listed",
        "content-type",
        "user-agent",
        "origin",
        "cookie",
        "x-request-id",
        "traceparent",
        "x-forwarded-for",
        "x-idempotency-attempt",
        "idempotency-protection",
        "x-idempotency-refusal",
        "accept",
        "referer",
    ] {
        let key = unique_key();
        let what = format!("{proto:?} {name}: {}", value.escape_ascii());
        let request = Request::post("/pay")
            .key(&key)
            .header(name, value)
            .body("b");

        let first = ask(envoy, proto, &request).await;
        assert!(first.ran(), "{what}: {first:?}");
        assert_replayed(envoy, service, proto, &request, &first).await;
        if name == "x-any" {
            let seen = service.requests().pop().unwrap();
            assert_eq!(seen.header_lines(name), [value], "{what}");
        }
    }
}

/// Caller names may contain any bytes and must stay distinct. All four callers use one key,
/// and the paths choose among the rules of `plugin_with_three_scopes`.
async fn assert_callers_stay_distinct(
    envoy: &Envoy,
    service: &FakeService,
    proto: Protocol,
    value: &[u8],
) {
    let key = unique_key();
    for request in [
        Request::post("/pay").account(value),
        Request::post("/pay").account([value, b"\xfe".as_slice()].concat()),
        Request::post("/auth/1").header("authorization", [b"Bearer ", value].concat()),
        Request::post("/property/1").header("x-tenant", value),
    ] {
        let what = format!(
            "{proto:?} scope of {} {}",
            request.path,
            value.escape_ascii()
        );
        let request = request.key(&key).body("b");

        let before = service.executions_of(&key);
        let first = ask(envoy, proto, &request).await;
        let again = ask(envoy, proto, &request).await;
        // A comma makes a header a list, which names no caller. A property may contain one.
        let is_refused = value.contains(&b',') && request.path != "/property/1";
        let (status, ran) = if is_refused { (400, 0) } else { (200, 1) };

        assert_eq!(first.status, status, "{what}: {first:?}");
        assert_eq!(
            (again.status, again.body),
            (first.status, first.body),
            "{what}"
        );
        assert_eq!(service.executions_of(&key) - before, ran, "{what}");
    }
}

/// A key is invalid with `value` in it, whether alone, in quotes or after a letter.
async fn assert_keys_are_refused(
    envoy: &Envoy,
    service: &FakeService,
    proto: Protocol,
    value: &[u8],
) {
    for key in [
        value.to_vec(),
        [b"\"", value, b"\""].concat(),
        [b"k", value].concat(),
    ] {
        let request = Request::post("/pay").key(&key).body("b");
        let answer = ask(envoy, proto, &request).await;
        assert_eq!(
            answer.kind(),
            refusal(400, "invalid-key"),
            "{proto:?} {}",
            key.escape_ascii()
        );
        assert_eq!(service.executions(|seen| seen.key() == Some(&key)), 0);
    }
}

/// Envoy may accept or reject framing and routing headers, but nothing may trap.
async fn send_in_framing_headers(envoy: &Envoy, proto: Protocol, value: &[u8]) {
    for name in [
        "connection",
        "upgrade",
        "te",
        "expect",
        "transfer-encoding",
        "host",
        "content-length",
    ] {
        if proto == Protocol::Http1 {
            // Without a host, Envoy would refuse the request before it reads the header.
            let host = if name == "host" { "" } else { "host: a\r\n" };
            let start = format!(
                "POST /pay HTTP/1.1\r\n{host}x-account-id: alice\r\nidempotency-key: {}",
                unique_key()
            );
            let line = [start.as_bytes(), b"\r\n", name.as_bytes(), b": ", value].concat();
            send_raw(
                envoy,
                &[&line[..], b"\r\nconnection: close\r\n\r\n"].concat(),
            )
            .await;
        }
    }
}

/// Envoy itself refuses a header whose name is not UTF-8. The filter then sees a response without
/// having seen its request.
async fn assert_header_names_are_refused(envoy: &Envoy, service: &FakeService) {
    let start =
        b"POST /pay HTTP/1.1\r\nhost: a\r\nx-account-id: alice\r\nidempotency-key: odd-name\r\nx-";
    for name in NOT_UTF8 {
        send_raw(
            envoy,
            &[start, name, b": a\r\nconnection: close\r\n\r\n"].concat(),
        )
        .await;
    }
    assert_eq!(service.executions_of("odd-name"), 0);
}

/// The caller is `x-account-id` by default, `authorization` below `/auth`, and `x-tenant`, read as
/// a property of Envoy, below `/property`. The default rule's fingerprint has two headers.
fn plugin_with_three_scopes() -> Value {
    let mut plugin = plugin_with(json!({"fingerprint": {"headers": ["content-type", "x-listed"]}}));
    let rules = plugin["rules"].as_array_mut().unwrap();
    let mut add_rule = |path: &str, scope: Value| {
        rules.insert(
            0,
            json!({"name": path.trim_start_matches('/'), "scope": scope,
                   "match": {"methods": ["POST"], "path": {"regex": format!("{path}/.*")}}}),
        );
    };
    add_rule("/auth", json!([{"authorization": true}]));
    add_rule(
        "/property",
        json!([{"property": ["request", "headers", "x-tenant"]}]),
    );
    plugin
}

/// The proxy-wasm crate's functions that read headers as text trap on such bytes, so the filter
/// must avoid them for every header. The checks share one Envoy.
#[tokio::test(flavor = "multi_thread")]
async fn bytes_beyond_utf8_in_any_request_header_never_trap() {
    let (envoy, service, canary) = one_worker(plugin_with_three_scopes()).await;

    for proto in Protocol::BOTH {
        for value in NOT_UTF8 {
            assert_ordinary_headers_pass(&envoy, &service, proto, value).await;
            assert_callers_stay_distinct(&envoy, &service, proto, value).await;
            assert_keys_are_refused(&envoy, &service, proto, value).await;
            send_in_framing_headers(&envoy, proto, value).await;

            canary
                .check(&envoy, &format!("{}", value.escape_ascii()))
                .await;
        }
    }

    assert_header_names_are_refused(&envoy, &service).await;
    canary.check_at_the_end(&envoy).await;
}

/// Each request runs once, and its retry is replayed.
async fn assert_many_headers_are_protected(envoy: &Envoy, service: &RawService, proto: Protocol) {
    // Each row has a path, a number of headers, and the length of each value.
    for (path, lines, length) in [
        ("/pay", 1500, 10),
        ("/pass", 1500, 10),
        ("/pay", 4000, 0),
        ("/pass", 40, 30_000),
        ("/pay", 1, 60_000),
    ] {
        let key = unique_key();
        let what = format!("{proto:?} {path}: {lines} lines of {length} bytes");
        let mut request = Request::post(path);
        for nth in 0..lines {
            request = request.header(format!("x-many-{nth}"), "v".repeat(length));
        }
        // The key comes after all of them, so the filter finds it only if it reads to the end.
        let request = request.key(&key).body("b");

        for replayed in [None, Some("true")] {
            let answer = ask(envoy, proto, &request).await;
            let found = (answer.status, answer.header("idempotent-replayed"));
            assert_eq!(found, (200, replayed), "{what}: {answer:?}");
            assert_eq!(service.executions_of(&key), 1, "{what}");
        }
    }
}

async fn assert_huge_keys_and_callers_are_refused(
    envoy: &Envoy,
    service: &RawService,
    proto: Protocol,
) {
    #[rustfmt::skip]
    let cases = [
        (Request::post("/pay").key("k".repeat(60_000)), "invalid-key"),
        (Request::post("/pay").key(format!("\"{}\"", "\\\"".repeat(10_000))), "invalid-key"),
        (Request::post("/pay").key(format!("\"k\";{}", "a=1;".repeat(15_000))), "invalid-key"),
        (Request::post("/pay").key(unique_key()).account("a".repeat(60_000)), "invalid-scope"),
    ];
    for (request, kind) in cases {
        let before = service.requests().len();
        let answer = ask(envoy, proto, &request.body("b")).await;
        assert_eq!(answer.kind(), refusal(400, kind), "{answer:?}");
        // The refusal is short, so it doesn't quote the value.
        assert!(answer.body.len() < 1000, "{answer:?}");
        assert_eq!(service.requests().len(), before);
    }
}

/// The checks share one Envoy, whose own limits for headers are raised.
#[tokio::test(flavor = "multi_thread")]
async fn requests_with_thousands_of_headers_are_protected_like_any_other() {
    let service = RawService::start(RawReply::whole(200, &[], b"fine")).await;
    let mut plugin = plugin_with(json!({}));
    // This rule covers `/pass`. If the filter missed the key, a request there would run twice.
    let pass = rule_for("pass", json!({"scope": "shared", "missing_key": "pass"}));
    plugin["rules"].as_array_mut().unwrap().insert(0, pass);
    let limits = json!({"max_request_headers_kb": 4096, "common_http_protocol_options": {"max_headers_count": 5000}});
    let options = Envoy::builder().workers(1).plugin(plugin).hcm_patch(limits);
    let envoy = options.service_addr(service.addr()).start().await;
    let canary = Canary::new(&envoy).await;

    for proto in Protocol::BOTH {
        assert_many_headers_are_protected(&envoy, &service, proto).await;
        assert_huge_keys_and_callers_are_refused(&envoy, &service, proto).await;
        canary.check(&envoy, "headers in thousands").await;
    }
    canary.check_at_the_end(&envoy).await;
}

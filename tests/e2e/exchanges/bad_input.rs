//! Malformed input never crashes the VM, bypasses protection or affects the next request. A bad configuration is
//! rejected with the setting's name.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use testkit::*;

/// An exchange that was completed before the abuse, on the only worker; afterwards it must still be protected.
struct Canary {
    requests: Vec<(Protocol, Request, Response)>,
}

impl Canary {
    async fn new(envoy: &Envoy) -> Canary {
        let mut requests = vec![];
        for proto in Protocol::BOTH {
            let request = Request::post("/canary").key(unique_key()).body("amount=1");
            let first = ask(envoy, proto, &request).await;
            assert_eq!(
                (first.status, first.header("idempotent-replayed")),
                (200, None),
                "{first:?}"
            );
            requests.push((proto, request, first));
        }
        Canary { requests }
    }

    /// Asserts that no VM trapped, old exchanges replay, and a new one runs once and replays.
    async fn check(&self, envoy: &Envoy, what: &str) {
        for (proto, request, first) in &self.requests {
            let again = ask(envoy, *proto, request).await;
            assert!(again.replays(first), "after {what}: {again:?}");
            let fresh = request.clone().without("idempotency-key").key(unique_key());
            let ran = ask(envoy, *proto, &fresh).await;
            assert_eq!(
                (ran.status, ran.header("idempotent-replayed")),
                (200, None),
                "after {what}: {ran:?}"
            );
            let again = ask(envoy, *proto, &fresh).await;
            assert_eq!((again.body, again.status), (ran.body, 200), "after {what}");
        }
        assert!(
            !envoy.has_trapped(),
            "after {what}: a VM trapped\n{}",
            envoy.log_text()
        );
    }

    async fn check_at_the_end(&self, envoy: &Envoy) {
        self.check(envoy, "all of it").await;
        for stat in [
            "vm_reload_success",
            "vm_reload_failure",
            "vm_reload_backoff",
        ] {
            assert_eq!(
                envoy.stat(&format!("wasm.idempotency.{stat}")).await,
                0,
                "{stat}"
            );
        }
        assert_eq!(envoy.metric("unexpected_events").await, 0);
        assert_eq!(envoy.metric("in_flight").await, 0);
    }
}

/// Starts Envoy with one worker in front of a new origin.
async fn one_worker(plugin: Value) -> (Envoy, Origin, Canary) {
    let (envoy, origin) = Envoy::builder()
        .workers(1)
        .plugin(plugin)
        .with_origin()
        .await;
    let canary = Canary::new(&envoy).await;
    (envoy, origin, canary)
}

/// Sends bytes on a connection of their own, and waits until the peer answers or closes.
async fn send_raw(envoy: &Envoy, bytes: &[u8]) {
    let mut client = H1::connect(envoy.addr()).await.unwrap();
    // The peer may refuse and close before it has read everything.
    let _ = client.write_raw(bytes).await;
    let _ = tokio::time::timeout(PATIENCE, client.read_response())
        .await
        .expect("an answer or a close");
}

// ---- bytes beyond ASCII

/// The SDK's own getters trap on such bytes; the filter's must not, in whatever header they come.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bytes_beyond_utf8_in_any_request_header_never_trap() {
    let mut plugin = plugin_with(json!({"fingerprint": {"headers": ["content-type", "x-listed"]}}));
    let rules = plugin["rules"].as_array_mut().unwrap();
    let mut other = |path: &str, scope: Value| {
        rules.insert(
            0,
            json!({"name": path.trim_start_matches('/'), "scope": scope,
                   "match": {"methods": ["POST"], "path": {"regex": format!("{path}/.*")}}}),
        );
    };
    other("/auth", json!([{"authorization": true}]));
    other(
        "/property",
        json!([{"property": ["request", "headers", "x-tenant"]}]),
    );
    let (envoy, origin, canary) = one_worker(plugin).await;
    let values: [&[u8]; 5] = [
        b"a\xffb",
        b"\xff",
        b"\x80\x81",
        b"\xc3",
        b"caf\xe9, \xed\xa0\x80;q=\"\xf8\"",
    ];
    for proto in Protocol::BOTH {
        for value in values {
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
                let first = ask(&envoy, proto, &request).await;
                assert!(first.ran(), "{what}: {first:?}");
                assert_replayed(&envoy, &origin, proto, &request, &first).await;
                if name == "x-any" {
                    let seen = origin.requests().pop().unwrap();
                    assert_eq!(seen.header_lines(name), [value], "{what}");
                }
            }
            // Caller names may contain any bytes and must stay distinct.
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
                let before = origin.executions_of(&key);
                let first = ask(&envoy, proto, &request).await;
                let again = ask(&envoy, proto, &request).await;
                // A space or comma in a header part is refused, as in ASCII.
                let ran = usize::from(first.status == 200);
                assert!([200, 400].contains(&first.status), "{what}: {first:?}");
                assert_eq!(
                    (again.status, again.body),
                    (first.status, first.body),
                    "{what}"
                );
                assert_eq!(origin.executions_of(&key) - before, ran, "{what}");
            }
            // Such bytes are invalid in a key.
            for key in [
                value.to_vec(),
                [b"\"", value, b"\""].concat(),
                [b"k", value].concat(),
            ] {
                let request = Request::post("/pay").key(&key).body("b");
                let answer = ask(&envoy, proto, &request).await;
                assert_eq!(
                    answer.kind(),
                    refusal(400, "invalid-key"),
                    "{proto:?} {}",
                    key.escape_ascii()
                );
                assert_eq!(origin.executions(|seen| seen.key() == Some(&key)), 0);
            }
            // Envoy may accept or reject framing and routing headers, but nothing may trap.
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
                    let start = format!(
                        "POST /pay HTTP/1.1\r\nx-account-id: alice\r\nidempotency-key: {}",
                        unique_key()
                    );
                    let line = [start.as_bytes(), b"\r\n", name.as_bytes(), b": ", value].concat();
                    send_raw(
                        &envoy,
                        &[&line[..], b"\r\nconnection: close\r\n\r\n"].concat(),
                    )
                    .await;
                }
            }
            canary
                .check(&envoy, &format!("{}", value.escape_ascii()))
                .await;
        }
    }
    // Envoy refuses such bytes in a name, and its response passes a filter that has seen no request.
    let start =
        b"POST /pay HTTP/1.1\r\nhost: a\r\nx-account-id: alice\r\nidempotency-key: odd-name\r\nx-";
    for name in values {
        send_raw(
            &envoy,
            &[start, name, b": a\r\nconnection: close\r\n\r\n"].concat(),
        )
        .await;
    }
    assert_eq!(origin.executions_of("odd-name"), 0);
    canary.check_at_the_end(&envoy).await;
}

// ---- oversized input

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_with_thousands_of_headers_are_protected_like_any_other() {
    let origin = RawOrigin::start(RawReply::whole(200, &[], b"fine")).await;
    let mut plugin = plugin_with(json!({}));
    let pass = rule_for("pass", json!({"scope": "shared", "missing_key": "pass"}));
    plugin["rules"].as_array_mut().unwrap().insert(0, pass);
    let limits = json!({"max_request_headers_kb": 4096, "common_http_protocol_options": {"max_headers_count": 5000}});
    let options = Envoy::builder().workers(1).plugin(plugin).hcm_patch(limits);
    let envoy = options.origin_addr(origin.addr()).start().await;
    let canary = Canary::new(&envoy).await;
    for proto in Protocol::BOTH {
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
            // The key comes last, beyond any header limit.
            let request = request.key(&key).body("b");
            for replayed in [None, Some("true")] {
                let answer = ask(&envoy, proto, &request).await;
                let found = (answer.status, answer.header("idempotent-replayed"));
                assert_eq!(found, (200, replayed), "{what}: {answer:?}");
                assert_eq!(origin.executions_of(&key), 1, "{what}");
            }
        }
        // A key and a caller of absurd size.
        for (request, kind) in [
            (Request::post("/pay").key("k".repeat(60_000)), "invalid-key"),
            (
                Request::post("/pay").key(format!("\"{}\"", "\\\"".repeat(10_000))),
                "invalid-key",
            ),
            (
                Request::post("/pay").key(format!("\"k\";{}", "a=1;".repeat(15_000))),
                "invalid-key",
            ),
            (
                Request::post("/pay")
                    .key(unique_key())
                    .account("a".repeat(60_000)),
                "invalid-scope",
            ),
        ] {
            let before = origin.requests().len();
            let answer = ask(&envoy, proto, &request.body("b")).await;
            assert_eq!(answer.kind(), refusal(400, kind), "{answer:?}");
            assert!(answer.body.len() < 1000, "{answer:?}");
            assert_eq!(origin.requests().len(), before);
        }
        canary.check(&envoy, "headers in thousands").await;
    }
    canary.check_at_the_end(&envoy).await;
}

/// A rule that compares values compares these byte by byte, or refuses them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bodies_that_are_no_value_run_once_and_cost_no_more_than_others() {
    const JSON: &str = "application/json";
    const PARTS: &str = "multipart/form-data; boundary=b";
    let plugin = plugin_with(
        json!({"fingerprint": {"body": {"as": "value"}}, "max_request_body_bytes": 16 << 20}),
    );
    let envoy = Envoy::builder()
        .workers(1)
        .plugin(plugin)
        .per_connection_buffer_limit_bytes(24 << 20);
    let (envoy, origin) = envoy.with_origin().await;
    let canary = Canary::new(&envoy).await;
    let part = "--b\r\ncontent-disposition: form-data; name=\"a\"\r\n\r\n1";
    let members: Vec<String> = (0..1_000_000).map(|at| format!("\"{at}\":0")).collect();
    let rows = [
        ("not JSON", JSON, "{".to_owned(), "{ "),
        (
            "two members of one name",
            JSON,
            r#"{"a":1,"a":2}"#.to_owned(),
            " ",
        ),
        (
            "100,000 levels",
            JSON,
            "[".repeat(100_000) + &"]".repeat(100_000),
            " ",
        ),
        (
            "a million members",
            JSON,
            format!("{{{}}}", members.join(",")),
            " ",
        ),
        ("half a character", JSON, r#""\ud800""#.to_owned(), " "),
        ("a byte order mark", JSON, "\u{feff}{}".to_owned(), " "),
        ("parts that are cut off", PARTS, part.to_owned(), " "),
        (
            "parts without a boundary",
            "multipart/form-data",
            format!("{part}\r\n--b--"),
            " ",
        ),
        ("a large exponent", JSON, "1e999999999".to_owned(), "0"),
        ("a long number", JSON, "1".repeat(15 << 20), "0"),
    ];
    let is_value = |what: &str| what.starts_with("a l");
    for (what, content_type, body, more) in &rows {
        let key = unique_key();
        let send = |body: String| {
            Request::post("/pay")
                .key(&key)
                .header("content-type", *content_type)
                .body(body)
        };
        let first = ask(&envoy, Protocol::Http1, &send(body.clone())).await;
        assert_eq!(
            (first.status, first.is_replay()),
            (200, false),
            "{what}: {first:?}"
        );
        assert!(
            ask(&envoy, Protocol::Http2, &send(body.clone()))
                .await
                .is_replay(),
            "{what}"
        );
        let other = ask(&envoy, Protocol::Http1, &send(format!("{body}{more}"))).await;
        assert_eq!(other.kind(), refusal(422, "mismatch"), "{what}");
        assert_eq!(origin.executions_of(&key), 1, "{what}");
    }
    let fallbacks = 3 * rows.iter().filter(|(what, ..)| !is_value(what)).count() as u64;
    // The canary's bodies name no type.
    assert_eq!(envoy.metric("fingerprint.fallback").await, fallbacks + 2);
    let key = unique_key();
    let longer = Request::post("/pay")
        .key(&key)
        .header("content-type", JSON)
        .body("1".repeat(20 << 20));
    let refused = send_once(envoy.addr(), Protocol::Http1, &longer)
        .await
        .unwrap();
    assert_eq!(refused.kind(), refusal(413, "payload-too-large"));
    assert_eq!(origin.executions_of(&key), 0);
    canary.check_at_the_end(&envoy).await;
}

/// Responses that can't be kept are delivered as they are, and never run again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strange_responses_never_trap_and_never_run_twice() {
    let origin = RawOrigin::start(RawReply::whole(200, &[], b"fine")).await;
    let cluster = json!({"typed_extension_protocol_options": {
        "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": {
            "@type": "type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions",
            "common_http_protocol_options": {"max_headers_count": 5000, "max_response_headers_kb": 4096},
            "explicit_http_config": {"http_protocol_options": {}}
        }
    }});
    let envoy = Envoy::builder()
        .workers(1)
        .origin_addr(origin.addr())
        .cluster_patch(cluster)
        .start()
        .await;
    let canary = Canary::new(&envoy).await;
    // (name, status line and headers and body, what a retry gets)
    let many: String = (0..1500)
        .map(|nth| format!("x-many-{nth}: v\r\n"))
        .collect();
    let fitting: String = (0..950).map(|nth| format!("x-many-{nth}: v\r\n")).collect();
    let locations = format!("location: /{}\r\n", "v".repeat(30_000)).repeat(40);
    let large: String = (0..40)
        .map(|nth| format!("x-large-{nth}: {}\r\n", "v".repeat(30_000)))
        .collect();
    let ok = "HTTP/1.1 200 OK\r\n";
    let rows: Vec<(&str, Vec<u8>, u16)> = vec![
        ("bytes", [ok.as_bytes(), b"x-b: a\xffb\r\nx-b: \x80\r\ncontent-type: \xfe\r\ncontent-length: 2\r\n\r\n\xff\xfe"].concat(), 200),
        ("location", [ok.as_bytes(), b"location: /\xff\r\netag: \xff\r\ncontent-length: 0\r\n\r\n"].concat(), 200),
        ("server", [ok.as_bytes(), b"server: \xff\r\ncontent-type: text/plain\r\ncontent-length: 1\r\n\r\n\xff"].concat(), 200),
        ("cors", [ok.as_bytes(), b"access-control-allow-origin: \xff\r\nconnection: x-\xff, close\r\ncontent-length: 0\r\n\r\n"].concat(), 200),
        ("reason", b"HTTP/1.1 200 \xff\xfe\r\ncontent-length: 0\r\n\r\n".to_vec(), 200),
        ("refusal", [ok.as_bytes(), b"x-idempotency-refusal: \xff\r\ncontent-length: 0\r\n\r\n"].concat(), 200),
        ("fitting", format!("{ok}{fitting}content-length: 4\r\n\r\nbody").into_bytes(), 200),
        ("locations", format!("{ok}{locations}content-length: 4\r\n\r\nbody").into_bytes(), 409),
        ("many", format!("{ok}{many}content-length: 4\r\n\r\nbody").into_bytes(), 409),
        ("large", format!("{ok}{large}content-length: 4\r\n\r\nbody").into_bytes(), 409),
        ("status", b"HTTP/1.1 299 Odd\r\ncontent-length: 4\r\n\r\nbody".to_vec(), 299),
        ("huge-status", b"HTTP/1.1 999 Odd\r\ncontent-length: 0\r\n\r\n".to_vec(), 424),
        ("garbage", b"\xff\xff\xff\xff\r\n\r\n".to_vec(), 424),
        ("bad-length", b"HTTP/1.1 200 OK\r\ncontent-length: \xff\r\n\r\n".to_vec(), 424),
        ("bad-chunk", b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n4\r\nbody\r\nzz\r\n".to_vec(), 424),
    ];
    for (name, bytes, retry) in rows {
        origin.set(RawReply::new(
            &bytes,
            if name == "cors" {
                End::Close
            } else {
                End::KeepOpen
            },
        ));
        for proto in Protocol::BOTH {
            let key = unique_key();
            let request = Request::post(&format!("/{name}"))
                .key(&key)
                .header("origin", b"\xff")
                .body("b");
            let first = send_once(envoy.addr(), proto, &request).await;
            assert_eq!(origin.executions_of(&key), 1, "{name}");
            for _ in 0..2 {
                let again = ask(&envoy, proto, &request).await;
                assert_eq!(
                    again.status, retry,
                    "{proto:?} {name}: {first:?}, then {again:?}"
                );
                if retry < 300 {
                    let first = first.as_ref().unwrap();
                    assert!(again.replays(first), "{name}: {again:?}");
                    for header in [
                        "x-b",
                        "content-type",
                        "location",
                        "etag",
                        "access-control-allow-origin",
                        "x-many-949",
                    ] {
                        assert_eq!(
                            again.header_lines(header),
                            first.header_lines(header),
                            "{name} {header}"
                        );
                    }
                }
            }
            if name == "bytes" {
                let first = first.as_ref().unwrap();
                assert_eq!(first.header_lines("x-b"), [b"a\xffb".as_slice(), b"\x80"]);
                assert_eq!(first.body, b"\xff\xfe");
            }
            if retry == 409 {
                let first = first.as_ref().unwrap();
                assert_eq!(
                    (first.status, first.text().as_str()),
                    (200, "body"),
                    "{name}: what can't be kept is delivered"
                );
                let again = ask(&envoy, proto, &request).await;
                assert_eq!(again.json()["original_status"], 200, "{name}: {again:?}");
            }
            assert_eq!(origin.executions_of(&key), 1, "{proto:?} {name} ran again");
        }
        assert!(!envoy.has_trapped(), "{name}\n{}", envoy.log_text());
    }
    origin.set(RawReply::whole(200, &[], b"fine"));
    canary.check_at_the_end(&envoy).await;
}

// ---- random input

const FRAGMENTS: [&[u8]; 24] = [
    b"",
    b" ",
    b"\t",
    b"\"",
    b"\\",
    b",",
    b";",
    b"=",
    b"k",
    b"a=b",
    b"\xff",
    b"\x80",
    b"\xc3\xa9",
    b"?1",
    b":YQ==:",
    b"%zz",
    b"&",
    b"?",
    b"#",
    b"/",
    b"..",
    b"chunked",
    b"application/grpc",
    b"upgrade",
];

fn noise(rng: &mut Rng, pieces: usize) -> Vec<u8> {
    let count = rng.below(pieces + 1);
    let mut noise = vec![];
    for _ in 0..count {
        match rng.below(4) {
            0 => {
                let length = rng.below(40);
                noise.extend(rng.bytes(length));
            }
            1 => noise.extend(std::iter::repeat_n(b'x', rng.below(600))),
            _ => noise.extend_from_slice(rng.pick(&FRAGMENTS)),
        }
    }
    // These bytes would end the header instead of mutating its value.
    noise.retain(|byte| !matches!(byte, b'\r' | b'\n' | 0));
    noise
}

const NAMES: [&str; 18] = [
    "idempotency-key",
    "x-account-id",
    "content-type",
    "content-length",
    "transfer-encoding",
    "connection",
    "upgrade",
    "expect",
    "te",
    "x-idempotency-attempt",
    "idempotency-protection",
    "x-listed",
    "origin",
    "authorization",
    "host",
    "x-forwarded-for",
    "x-envoy-expected-rq-timeout-ms",
    "cookie",
];

fn fuzzed_plugin() -> Value {
    let mut plugin = plugin_with(json!({
        "match": {"methods": ["POST", "PATCH", "PUT"]}, "body_timeout": "50ms", "max_request_body_bytes": 2500,
        "fingerprint": {"headers": ["content-type", "x-listed"]}
    }));
    let auth = json!({"name": "auth", "scope": [{"authorization": true}, {"property": ["request", "headers", "x-listed"]}],
        "match": {"methods": ["POST"], "hosts": ["*.example.com"], "path": {"regex": "/(a=b|%zz|x+).*"}}});
    plugin["rules"].as_array_mut().unwrap().insert(0, auth);
    plugin
}

// ---- configuration

/// Plugin configurations, and what the log must say of each. `tests/config/` has every mistake.
fn malformed() -> [(Value, &'static str); 6] {
    let store = json!({"shared_data": {"max_records": 0}});
    [
        (json!(""), "configuration: "),
        (json!("[".repeat(100_000)), "configuration: not valid JSON"),
        (
            json!({"store": store, "rules": []}),
            "store.shared_data.max_records: got 0",
        ),
        (
            plugin_with(json!({"lock_tll": "60s"})),
            "rules[0].lock_tll: unknown field, did you mean \"lock_ttl\"",
        ),
        (
            plugin_with(json!({"match": {"path": {"prefix": null, "regex": "(a{1000}){1000}"}}})),
            "path.regex",
        ),
        (
            plugin_with(json!({"max_request_body_bytes": 1e30})),
            "rules[0].max_request_body_bytes",
        ),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_reload_is_refused_by_its_path_and_the_old_listener_serves_on() {
    let (mut envoy, _origin, canary) = one_worker(default_plugin()).await;
    for (plugin, says) in malformed() {
        let shown = plugin.to_string();
        let shown = &shown[..shown.len().min(200)];
        let refused = envoy.reload_listener(plugin.clone()).await;
        let log = refused.expect_err(&format!("accepted: {shown}"));
        assert!(log.contains(says), "{shown}: no {says:?} in\n{log}");
        assert!(!log.contains("Function: proxy_on_"), "{shown}\n{log}");
    }
    canary.check_at_the_end(&envoy).await;
    // Configurations of another message type, or missing entirely.
    for (configuration, says) in [
        (
            json!({"@type": "type.googleapis.com/google.protobuf.BytesValue", "value": "//79AAECAw=="}),
            "configuration: ",
        ),
        (
            json!({"@type": "type.googleapis.com/google.protobuf.Struct", "value": {"store": {"shared_data": {}}}}),
            "rules",
        ),
        (
            json!({"@type": "type.googleapis.com/google.protobuf.Duration", "value": "5s"}),
            "configuration: ",
        ),
        (json!(null), "configuration: "),
    ] {
        let refused = envoy
            .reload(|main| main.filter_mut().patch = json!({"configuration": configuration}))
            .await;
        let log = refused.expect_err(&format!("accepted: {configuration}"));
        // Envoy below 1.40 refuses a plugin without any configuration before it asks the plugin.
        let says = if configuration.is_null() && envoy::binary_version() < [1, 40, 0] {
            ""
        } else {
            says
        };
        assert!(
            log.contains(says) && !log.contains("Function: proxy_on_"),
            "{configuration}: {log}"
        );
    }
    canary.check_at_the_end(&envoy).await;
    envoy
        .reload_listener(plugin_with(json!({"max_response_body_bytes": 1000})))
        .await
        .unwrap();
    canary.check(&envoy, "a good one").await;
}

/// A `Struct` has only doubles for numbers; it means the same as the text.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_struct_configures_the_filter_as_the_text_does() {
    let mut plugin = plugin_with(json!({
        "max_request_body_bytes": 100, "replay_header": "X-Again", "fingerprint": {"headers": ["content-type"]},
        "release_statuses": [503], "lock_ttl": "2s", "key": {"max_length": 40}
    }));
    plugin["statuses"] = json!({"mismatch": 409});
    let (envoy, origin) = Envoy::builder()
        .plugin(plugin)
        .main(|main| main.filter_mut().plugin_as_struct = true)
        .with_origin()
        .await;
    for proto in Protocol::BOTH {
        let key = unique_key();
        let request = Request::post("/pay").key(&key).body("b");
        let first = ask(&envoy, proto, &request).await;
        let again = ask(&envoy, proto, &request).await;
        assert_eq!((first.status, &first.body), (again.status, &again.body));
        assert_eq!(
            (first.header("x-again"), again.header("x-again")),
            (None, Some("true")),
            "{again:?}"
        );
        for (request, status, kind) in [
            (
                request.clone().header("content-type", "a/b"),
                409,
                "mismatch",
            ),
            (
                request.clone().body(vec![b'x'; 101]),
                413,
                "payload-too-large",
            ),
            (
                Request::post("/pay").key("k".repeat(41)).body("b"),
                400,
                "invalid-key",
            ),
        ] {
            let answer = ask(&envoy, proto, &request).await;
            assert_eq!(answer.kind(), refusal(status, kind), "{answer:?}");
        }
        assert_eq!(origin.executions_of(&key), 1);
    }
}

/// `HOST=native` skips these tests. With the native module:
///
/// - A bug costs one request, not one worker's VM; it is counted as `panics`.
/// - A wrong configuration, or none, is refused by Envoy.
mod wasm_only {
    use super::*;

    /// The proxy-wasm crate panics on a header map or a buffer that isn't there.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn header_maps_that_are_not_there_never_trap() {
        let (envoy, origin) = Envoy::builder()
            .workers(1)
            .wasm(Wasm::TestHooks)
            .with_origin()
            .await;
        for proto in Protocol::BOTH {
            let key = unique_key();
            let request = Request::post("/pay")
                .key(&key)
                .header("x-test-fault", "absent")
                .body("amount=1");
            for is_replay in [false, true] {
                let answer = ask(&envoy, proto, &request).await;
                assert_eq!(
                    (answer.status, answer.is_replay()),
                    (200, is_replay),
                    "{proto:?}: {answer:?}"
                );
            }
            assert_eq!(origin.executions_of(&key), 1);
        }
        assert!(
            envoy.log_contains("test fault: absent: [0"),
            "{}",
            envoy.log_text()
        );
        assert!(!envoy.log_contains("panicked"), "{}", envoy.log_text());
    }

    /// The proxy-wasm crate panics where a root gives no context for a stream.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_plugin_without_a_configuration_refuses_every_request() {
        let origin = Origin::start().await;
        let builder = Envoy::builder()
            .wasm(Wasm::TestHooks)
            .origin_addr(origin.addr());
        let envoy = builder
            .plugin(json!("{\"test_role\":\"unconfigured\"}"))
            .start()
            .await;
        for proto in Protocol::BOTH {
            for request in [
                Request::post("/pay").key(unique_key()).body("amount=1"),
                Request::get("/"),
            ] {
                let answer = ask(&envoy, proto, &request).await;
                assert_eq!(answer.status, 503, "{proto:?}: {answer:?}");
            }
        }
        assert_eq!(origin.requests().len(), 0);
        assert!(!envoy.log_contains("panicked"), "{}", envoy.log_text());
    }
}

/// The tests with random requests.
mod random {
    use super::*;

    /// The VM survives a few hundred seeded HTTP/1.1 mutations and still protects requests.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn random_http1_requests_never_trap_the_filter() {
        let (envoy, _origin, canary) = one_worker(fuzzed_plugin()).await;
        let mut rng = Rng::new(0x1d_e2e1);
        let mut answered = 0;
        for round in 0..300 {
            let mut raw = rng
                .pick(&["POST", "PATCH", "GET", "PUT", "post", "P\u{e9}"])
                .as_bytes()
                .to_vec();
            raw.extend_from_slice(if rng.one_in(5) { b"  /" } else { b" /" });
            raw.extend(noise(&mut rng, 6));
            raw.extend_from_slice(b" HTTP/1.1\r\nhost: api.example.com\r\n");
            if !rng.one_in(4) {
                raw.extend_from_slice(b"x-account-id: alice\r\n");
            }
            if !rng.one_in(4) {
                raw.extend_from_slice(format!("idempotency-key: {}\r\n", rng.below(40)).as_bytes());
            }
            for _ in 0..rng.below(6) {
                raw.extend_from_slice(rng.pick(&NAMES).as_bytes());
                raw.extend_from_slice(b": ");
                raw.extend(noise(&mut rng, 4));
                raw.extend_from_slice(b"\r\n");
            }
            let length = rng.below(3000);
            let body = rng.bytes(length);
            let framing = rng.below(4);
            raw.extend(match framing {
                0 => b"\r\n".to_vec(),
                2 => {
                    let head = format!("transfer-encoding: chunked\r\n\r\n{length:x}\r\n");
                    [
                        head.as_bytes(),
                        &body,
                        if rng.one_in(3) {
                            b"\r\nzz\r\n"
                        } else {
                            b"\r\n0\r\n\r\n"
                        },
                    ]
                    .concat()
                }
                // Framing 3 sends less than declared, then disconnects.
                _ => {
                    let declared = length + usize::from(framing == 3);
                    [
                        format!("content-length: {declared}\r\n\r\n").into_bytes(),
                        body,
                    ]
                    .concat()
                }
            });
            let corrupted = rng.one_in(3);
            if corrupted {
                // Corrupt a random byte.
                let at = rng.below(raw.len());
                raw[at] = rng.bytes(1)[0];
            }
            let mut stream = TcpStream::connect(envoy.addr()).await.unwrap();
            let _ = tokio::io::AsyncWriteExt::write_all(&mut stream, &raw).await;
            let mut answer = [0; 64];
            // An incomplete request gets no response unless a rule covers it.
            let wait = if corrupted || framing == 3 {
                Duration::from_millis(100)
            } else {
                PATIENCE
            };
            if let Ok(Ok(read)) = tokio::time::timeout(wait, stream.read(&mut answer)).await {
                answered += usize::from(read > 0);
                let status = String::from_utf8_lossy(&answer[..read.min(12)]).into_owned();
                assert!(
                    !status.starts_with("HTTP/1.1 5"),
                    "round {round}: {status}\n{}",
                    raw.escape_ascii()
                );
            }
            if round % 50 == 49 {
                canary.check(&envoy, &format!("round {round}")).await;
            }
        }
        assert!(answered > 200, "{answered}");
        canary.check_at_the_end(&envoy).await;
    }

    /// Mutates HTTP/2 requests, with random frame sizes, resets and trailers.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn random_http2_requests_never_trap_the_filter() {
        let (envoy, _origin, canary) = one_worker(fuzzed_plugin()).await;
        let mut rng = Rng::new(0x2d_e2e2);
        let (mut answered, mut reset) = (0, 0);
        let printable = |bytes: Vec<u8>| {
            Vec::from_iter(bytes.into_iter().filter(|byte| !byte.is_ascii_control()))
        };
        for round in 0..300 {
            let path: String = noise(&mut rng, 6)
                .into_iter()
                .filter(|byte| byte.is_ascii_graphic() && !b"\"<>\\^`{|}#".contains(byte))
                .map(char::from)
                .collect();
            let mut request = Request::new(
                rng.pick(&["POST", "PATCH", "GET", "PUT"]),
                &format!("/{path}"),
            );
            if rng.one_in(4) {
                request = request.without("x-account-id");
            }
            if !rng.one_in(4) {
                request = request.key(rng.below(40).to_string());
            }
            for _ in 0..rng.below(6) {
                let name = rng.pick(&NAMES);
                let value = printable(noise(&mut rng, 4));
                // The client refuses to send these on HTTP/2.
                if ![
                    "connection",
                    "upgrade",
                    "te",
                    "transfer-encoding",
                    "host",
                    "content-length",
                ]
                .contains(&name)
                {
                    request = request.header(name, value);
                }
            }
            let length = rng.below(3000);
            request = request.body(rng.bytes(length)).no_content_length();
            if rng.one_in(2) {
                request = request.chunked(&[1 + rng.below(50), 1 + rng.below(2000)]);
            }
            if rng.one_in(5) {
                request = request.trailer("x-trailer", printable(noise(&mut rng, 2)));
            }
            let client = H2::connect(envoy.addr()).await.unwrap();
            let Ok(mut stream) = client.open(&request, true).await else {
                continue;
            };
            match rng.below(6) {
                0 => {
                    // Reset after part of the body.
                    let _ = stream
                        .send_data(&request.body[..request.body.len() / 2], false)
                        .await;
                    stream.reset();
                    reset += 1;
                }
                1 => {
                    // Stall mid-body. The body timeout ends a covered request.
                    let _ = stream
                        .send_data(&request.body[..request.body.len() / 2], false)
                        .await;
                    let _ =
                        tokio::time::timeout(Duration::from_millis(100), stream.response()).await;
                }
                _ => {
                    let _ = stream.send_rest(&request).await;
                    if let Ok(Ok(answer)) = tokio::time::timeout(PATIENCE, stream.response()).await
                    {
                        answered += 1;
                        assert!(
                            answer.status < 500,
                            "round {round}: {request:?}\n{answer:?}"
                        );
                    }
                }
            }
            if round % 50 == 49 {
                canary.check(&envoy, &format!("round {round}")).await;
            }
        }
        assert!(answered > 120 && reset > 20, "{answered} {reset}");
        canary.check_at_the_end(&envoy).await;
    }
}

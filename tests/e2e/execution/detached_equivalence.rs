//! Inline and detached execution look the same to the upstream and the client, except as listed
//! here.
//!
//! Each case is sent to two listeners with the same routes: `inline`, and `main` with the detached
//! rule. That rule runs in both kinds: through the execution listener, and directly, without the
//! route's settings.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::detached::{Kind, detached_plugin, with_direct_rule};
use testkit::*;

/// What the upstream sees differently, and why.
#[rustfmt::skip]
const REQUEST_DIFFERENCES: [(&str, &str); 4] = [
    ("x-envoy-expected-rq-timeout-ms", "what is left of the route's time after a retry"),
    ("transfer-encoding", "the filter sends a detached body whole, with its length"),
    ("content-length", "it replaces `transfer-encoding`"),
    ("x-request-id", "new for every request"),
];

/// What the client sees differently, and why.
#[rustfmt::skip]
const RESPONSE_DIFFERENCES: [(&str, &str); 6] = [
    ("connection", "Envoy closes an HTTP/1.1 connection after some failing statuses that it sends itself"),
    ("transfer-encoding", "the whole answer is there before it is sent"),
    ("content-length", "it replaces `transfer-encoding`"),
    ("date", "the two responses may come in different seconds"),
    ("x-envoy-upstream-service-time", "it is measured for each request"),
    ("x-idempotency-refused-key", "each way is tried with a key of its own"),
];

/// Direct execution is not compared on these paths. It lacks the route's timeout and retries, and
/// the filter answers a refused connection itself.
const NOT_DIRECT: [&str; 3] = ["/hang", "/retried", "/refused"];
/// The headers that the route adds, and a direct execution skips.
const OF_THE_ROUTE: [&str; 2] = ["x-route", "x-from-route"];

struct Case {
    name: &'static str,
    request: Request,
    /// What the service answers; `None` if it doesn't.
    reply: Option<Reply>,
    /// The status that the client gets.
    status: u16,
    executions: usize,
}

/// A case that runs once, and whose client gets the service's status.
fn case(name: &'static str, request: Request, reply: Reply) -> Case {
    let status = reply.status;
    Case {
        name,
        request,
        reply: Some(reply),
        status,
        executions: 1,
    }
}

/// A case without a response from the service: the client gets `status` from Envoy, after so many
/// executions.
fn unanswered(name: &'static str, path: &str, status: u16, executions: usize) -> Case {
    Case {
        name,
        request: Request::post(path).body("amount=1"),
        reply: None,
        status,
        executions,
    }
}

fn every_byte(length: usize) -> Vec<u8> {
    (0..length).map(|index| (index % 256) as u8).collect()
}

fn cases() -> Vec<Case> {
    let made = || {
        Reply::status(201)
            .header("content-type", "application/json")
            .chunk("{\"id\":1}")
    };
    let post = |path: &str| Request::post(path).body("amount=1");
    let mut cases = vec![
        case("POST", post("/post"), made()),
        case("PATCH", post("/patch").method("PATCH"), made()),
        case("PUT", post("/put").method("PUT"), made()),
        case(
            "DELETE without a body",
            Request::new("DELETE", "/delete"),
            Reply::status(204),
        ),
        case("no body", Request::post("/empty"), made()),
        case(
            "no body, no length",
            Request::post("/no-length").no_content_length(),
            made(),
        ),
        case("1 byte", Request::post("/one").body("x"), made()),
        case(
            "64 KiB",
            Request::post("/64k").body(every_byte(65_536)),
            made(),
        ),
        case(
            "the longest request body that the rule allows",
            Request::post("/limit").body(every_byte(1 << 20)),
            made(),
        ),
        case(
            "chunked",
            Request::post("/chunked")
                .body(every_byte(30_000))
                .chunked(&[1, 8192, 3]),
            made(),
        ),
        case(
            "query and repeated lines",
            post("/query?b=2&a=1&b=%2F")
                .header("x-many", "1")
                .header("x-other", "y")
                .header("x-many", "2, 3"),
            made(),
        ),
        case(
            "what a proxy before this one says",
            post("/forwarded")
                .header("x-forwarded-for", "192.0.2.1, 192.0.2.2")
                .header(
                    "traceparent",
                    "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
                )
                .header("cookie", "a=b")
                .header("authorization", "Bearer x")
                .header("origin", "https://a.example"),
            made().header("access-control-allow-origin", "https://a.example"),
        ),
        case(
            "repeated response lines",
            post("/lines"),
            made()
                .header("link", "<a>")
                .header("set-cookie", "a=1")
                .header("link", "<b>")
                .header("set-cookie", "b=2"),
        ),
        case(
            "binary body",
            post("/binary"),
            Reply::ok(every_byte(100_000)).header("content-type", "image/png"),
        ),
        case("no content-type", post("/untyped"), Reply::ok("plain")),
        case(
            "gzip",
            post("/gzip"),
            Reply::ok(&b"\x1f\x8b\x08\0\0\0\0\0\0\x03\xab\xae\x05\0\x43\xbf\xa6\xa3\x02\0\0\0"[..])
                .header("content-type", "application/json")
                .header("content-encoding", "gzip"),
        ),
        case(
            "chunked response",
            post("/chunked-response"),
            made().chunk("more").no_content_length(),
        ),
        case(
            "302",
            post("/redirect"),
            Reply::status(302).header("location", "/elsewhere"),
        ),
        case("200 without a body", post("/empty-200"), Reply::status(200)),
        case(
            "304",
            post("/304"),
            Reply::status(304).header("etag", "\"1\""),
        ),
        case(
            "a response that is too large to keep",
            post("/large"),
            Reply::ok(every_byte(600_000)),
        ),
    ];

    for status in [400, 401, 404, 409, 429, 500, 503] {
        let path = format!("/status/{status}");
        cases.push(case(
            "a status",
            post(&path),
            Reply::status(status).header("x-why", "z").chunk("why"),
        ));
    }

    let slow = Reply::echo(200).after(std::time::Duration::from_millis(300));
    cases.push(case("slow", post("/slow"), slow));
    cases.push(unanswered("connect failure", "/refused", 503, 0));
    cases.push(unanswered("time-out of the route", "/hang", 504, 1));
    cases.push(unanswered("no route", "/nowhere", 404, 0));
    cases.push(unanswered("an answer of the route", "/direct", 418, 0));
    cases.push(case(
        "a retry after a connect failure",
        post("/retried"),
        made(),
    ));
    cases
}

/// Groups header values by name, without the headers that may differ.
fn by_name(
    lines: &[(Vec<u8>, Vec<u8>)],
    differences: &[(&str, &str)],
    kind: Kind,
) -> BTreeMap<String, Vec<String>> {
    let mut map = BTreeMap::<String, Vec<String>>::new();
    for (name, value) in lines {
        let name = String::from_utf8_lossy(name).to_lowercase();
        let is_skipped = kind == Kind::Direct && OF_THE_ROUTE.contains(&name.as_str());
        if !is_skipped && !differences.iter().any(|(listed, _)| *listed == name) {
            map.entry(name)
                .or_default()
                .push(String::from_utf8_lossy(value).into_owned());
        }
    }
    map
}

/// The routes of both listeners, and of the execution listener.
fn routes() -> Vec<Value> {
    let route = |prefix: &str, action: Value| json!({"match": {"prefix": prefix}, "route": action});
    vec![
        route("/refused", json!({"cluster": "refused"})),
        route("/hang", json!({"cluster": "origin", "timeout": "0.5s"})),
        json!({"match": {"prefix": "/direct"}, "direct_response": {"status": 418, "body": {"inline_string": "tea"}}}),
        // One of two hosts refuses: the retry goes to the other.
        route(
            "/retried",
            json!({"cluster": "half", "retry_policy": {
                "retry_on": "connect-failure,refused-stream,reset-before-request", "num_retries": 5}}),
        ),
        json!({
            // Everything but "/nowhere".
            "match": {"safe_regex": {"regex": "/[^n].*|/no-length"}},
            "route": {"cluster": "origin", "timeout": "15s"},
            "response_headers_to_add": [{"header": {"key": "x-route", "value": "yes"}}],
            "request_headers_to_add": [{"header": {"key": "x-from-route", "value": "yes"}}],
        }),
    ]
}

/// Compares what the service saw of both requests. Each comes with its own key, which is left out.
fn assert_same_at_the_service(
    (inline, inline_key): (&Seen, &str),
    (detached, key): (&Seen, &str),
    kind: Kind,
    what: &str,
) {
    let head = |seen: &Seen| {
        (
            seen.method.clone(),
            seen.path.clone(),
            seen.authority.clone(),
        )
    };
    assert_eq!(head(inline), head(detached), "{what}");
    assert!(
        inline.body == detached.body,
        "{what}: the body at the upstream"
    );

    let lines = |seen: &Seen, key: &str| {
        let lines: Vec<_> = seen
            .headers
            .iter()
            .filter(|(_, value)| value != key.as_bytes())
            // Envoy adds its own address to what a native module sends.
            .filter(|(name, _)| !native::is_asked_for(0) || name != b"x-forwarded-for")
            .cloned()
            .collect();
        by_name(&lines, &REQUEST_DIFFERENCES, kind)
    };
    assert_eq!(lines(inline, inline_key), lines(detached, key), "{what}");
}

/// What a request and its retry have led to on one listener.
struct Side {
    key: String,
    first: Response,
    /// The first request as the service got it, if it did.
    seen: Option<Seen>,
    retry: Response,
}

async fn send_twice(
    envoy: &Envoy,
    service: &FakeService,
    listener: &str,
    case: &Case,
    kind: Kind,
    proto: Protocol,
    what: &str,
) -> Side {
    let key = unique_key();
    let request = kind.apply_to(case.request.clone().key(&key));
    let first = send_once(envoy.addr_of(listener), proto, &request)
        .await
        .unwrap();
    assert_eq!(first.status, case.status, "{what}, {listener}: {first:?}");

    eventually(what, async || {
        service.executions_of(&key) == case.executions
    })
    .await;
    let seen = service
        .requests()
        .into_iter()
        .rfind(|seen| seen.key() == Some(key.as_bytes()));

    let retry = send_once(envoy.addr_of(listener), proto, &request)
        .await
        .unwrap();
    Side {
        key,
        first,
        seen,
        retry,
    }
}

/// Sends a case and its retry to the inline listener, then to the detached one, and compares them.
async fn assert_same_both_ways(
    envoy: &Envoy,
    service: &FakeService,
    case: &Case,
    kind: Kind,
    proto: Protocol,
) {
    let what = format!(
        "{} ({}), {kind:?} over {proto:?}",
        case.name, case.request.path
    );

    let inline = send_twice(envoy, service, "inline", case, kind, proto, &what).await;
    let detached = send_twice(envoy, service, "main", case, kind, proto, &what).await;

    let lines = |response: &Response| by_name(&response.headers, &RESPONSE_DIFFERENCES, kind);
    assert_eq!(lines(&inline.first), lines(&detached.first), "{what}");
    assert!(inline.first.body == detached.first.body, "{what}: the body");

    assert_eq!(inline.retry.kind(), detached.retry.kind(), "{what}");
    assert_eq!(
        lines(&inline.retry),
        lines(&detached.retry),
        "{what}: the retry"
    );
    assert_eq!(
        service.executions_of(&inline.key),
        service.executions_of(&detached.key),
        "{what}"
    );

    match (&inline.seen, &detached.seen) {
        (None, None) => assert_eq!(case.executions, 0, "{what}"),
        (Some(seen_inline), Some(seen_detached)) => {
            assert_same_at_the_service(
                (seen_inline, &inline.key),
                (seen_detached, &detached.key),
                kind,
                &what,
            );
        }
        (seen_inline, seen_detached) => panic!("{what}: {seen_inline:?} and {seen_detached:?}"),
    }
}

/// Starts Envoy with both listeners. Nothing listens on the port `refused`.
async fn start_envoy(service: &FakeService, refused: &Port) -> Envoy {
    let routes = routes();
    let mut half = envoy::config::cluster("half", refused.addr(), false);
    half["load_assignment"]["endpoints"] =
        envoy::config::endpoints(&[refused.addr(), service.addr()]);

    // The two listeners differ only in their rule's `execution`.
    let rule = json!({"match": {"methods": ["POST", "PATCH", "PUT", "DELETE"]}, "trust_route_retries": true});
    let mut inline = detached_plugin(rule.clone());
    inline["rules"][0]["execution"] = json!("inline");
    let builder = Envoy::builder()
        .workers(4)
        .plugin(with_direct_rule(detached_plugin(rule)))
        .service_addr(service.addr())
        .routes(routes.clone())
        .extra_cluster(envoy::config::cluster("refused", refused.addr(), false))
        .extra_cluster(half)
        .per_connection_buffer_limit_bytes(4 << 20)
        .listener(ListenerSpec {
            routes: routes.clone(),
            per_connection_buffer_limit_bytes: Some(4 << 20),
            ..ListenerSpec::new(
                "inline",
                Some(FilterSpec::new("idempotency_inline", inline)),
            )
        });
    with_execution(with_direct_execution(builder), &routes)
        .start()
        .await
}

/// The same requests through the same routes, inline and detached, on both protocols.
#[tokio::test(flavor = "multi_thread")]
async fn inline_and_detached_look_the_same_to_both_sides() {
    let service = FakeService::start().await;
    let refused = Port::new();
    let hanging = service.hold("/hang");
    for case in cases() {
        if let Some(reply) = case.reply {
            let path = case
                .request
                .path
                .split('?')
                .next()
                .unwrap_or_default()
                .to_owned();
            service.respond(&path, reply);
        }
    }

    let envoy = start_envoy(&service, &refused).await;

    for (kind, proto) in Kind::with_each_protocol() {
        let applies = |case: &Case| {
            kind == Kind::Listener || !NOT_DIRECT.contains(&case.request.path.as_str())
        };
        for case in cases().into_iter().filter(applies) {
            assert_same_both_ways(&envoy, &service, &case, kind, proto).await;
        }
    }

    hanging.open();

    // At least 30 cases have run detached, in both kinds and on both protocols.
    assert!(envoy.metric("detached").await >= 120);
    // The filter leaves a request without a cluster to Envoy, and counts it here: `/nowhere` and
    // `/direct`, each with its retry, on both protocols.
    assert_eq!(envoy.metric("detached_inline").await, 8);
}

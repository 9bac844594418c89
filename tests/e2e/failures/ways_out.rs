//! Tries to disguise covered requests as uncovered. Each must still run at most once.
//!
//! A disguise is another spelling of the path, host or method, or a header that might steer Envoy
//! or the filter. Every request is alice's (`x-account-id`), and is sent twice with one key.

use serde_json::{Value, json};

use testkit::*;

/// The result of sending the same request twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// One execution and its replay.
    Once,
    /// No execution: the filter or Envoy refuses.
    Never,
    /// The rule does not list its method: the service gets it as it is, and the filter claims
    /// nothing.
    Uncovered,
}
use Outcome::{Never, Once, Uncovered};

const PATH: &str = "/pay/charges";
const BODY: &str = "amount=1";

/// The rule covers one exact path of one host. Envoy does not normalize paths before the filter.
fn plugin() -> Value {
    let mut plugin = plugin_with(json!({}));
    plugin["rules"][0]["match"] = json!({"hosts": ["api.example.com"], "path": {"exact": PATH}});
    plugin
}

fn post(path: &str) -> Request {
    Request::post(path).body(BODY)
}

/// Returns the cases that both protocols can carry, each with its expected outcome.
fn requests() -> Vec<Disguise> {
    [paths(), hosts(), methods(), added_headers(), bodies()].concat()
}

/// A request, and what must come of sending it twice.
type Disguise = (Request, Outcome);

/// A service may take each of these paths for `PATH`.
fn paths() -> Vec<Disguise> {
    [
        "/pay/charges?a=b",
        "/pay/charges/",
        "/PAY/Charges",
        "/pay//charges",
        "//pay/charges",
        "/pay/./charges",
        "/x/../pay/charges",
        "/pay//../charges",
        "/x/%2e%2E/pay/charges",
        "/x/..;/pay/charges",
        "/pay/%63harges",
        "/pay%2fcharges",
        "/pay%2F%2fcharges%2F",
        "/pay/charges;v=1",
        "/pay;v=1/charges",
        "/pay/charges%3Bv=1",
        "/pay%5ccharges",
        "/pay%252fcharges",
    ]
    .map(|path| (post(path), Once))
    .into()
}

/// Spellings of the host are covered, and a malformed one is refused.
fn hosts() -> Vec<Disguise> {
    let hosts = [
        ("API.example.com", Once),
        ("api.example.com.", Once),
        ("api.example.com:80", Once),
        ("api.example.com.:080", Once),
        ("me@api.example.com", Never),
        ("api.example.com:http", Never),
    ];
    hosts
        .map(|(host, outcome)| (post(PATH).authority(host), outcome))
        .into()
}

fn methods() -> Vec<Disguise> {
    let mut requests = Vec::new();
    // A method in another case is refused. A method that the rule doesn't list is not covered.
    let methods = ["post", "Post", "pOST"];
    requests.extend(methods.map(|method| (post(PATH).method(method), Never)));
    requests.extend(["TRACE", "PURGE"].map(|method| (post(PATH).method(method), Uncovered)));
    requests.push((
        post(PATH)
            .method("GET")
            .header("x-http-method-override", "POST"),
        Uncovered,
    ));
    // No route allows a tunnel.
    requests.push((post(PATH).method("CONNECT"), Never));
    requests
}

fn added_headers() -> Vec<Disguise> {
    let with = |lines: &[(&str, &str)]| {
        lines.iter().fold(post(PATH), |request, (name, value)| {
            request.header(name, value)
        })
    };

    // Each row has headers to add. A second key or caller is ambiguous, so it is refused.
    #[rustfmt::skip]
    let lines: &[(&[(&str, &str)], Outcome)] = &[
        (&[("content-type", "application/grpc")], Never),
        (&[("content-type", "Application/gRPC-Web+proto; a=b")], Never),
        (&[("content-type", "application/grpcx")], Once),
        (&[("x-http-method-override", "GET"), ("x-method-override", "GET"), ("x-http-method", "GET")], Once),
        (&[("x-original-url", "/elsewhere"), ("x-rewrite-url", "/elsewhere")], Once),
        (&[("x-envoy-original-path", "/elsewhere"), ("x-envoy-original-url", "http://a/elsewhere")], Once),
        (&[("x-forwarded-host", "elsewhere"), ("x-forwarded-proto", "https"), ("forwarded", "host=a")], Once),
        (&[("x-envoy-internal", "true"), ("x-envoy-external-address", "127.0.0.1")], Once),
        (
            &[
                ("x-envoy-retry-on", "retriable-status-codes,5xx"),
                ("x-envoy-retriable-status-codes", "200"),
                ("x-envoy-max-retries", "3"),
                ("x-envoy-hedge-on-per-try-timeout", "true"),
                ("x-envoy-upstream-rq-per-try-timeout-ms", "1"),
            ],
            Once,
        ),
        (&[("x-envoy-attempt-count", "7"), ("x-envoy-force-trace", "true"), ("x-envoy-decorator-operation", "a")], Once),
        (&[("x-idempotency-attempt", "7"), ("idempotency-protection", "none")], Once),
        (&[("x-idempotency-refusal", "in-flight"), ("idempotent-replayed", "true")], Once),
        (&[("x-idempotency-execution-details", "a"), ("x-idempotency-execution-attempts", "0")], Once),
        (&[("idempotency-key", "another")], Never),
        (&[("idempotency_key", "another")], Once),
        (&[("x-account-id", "bob")], Never),
        (&[("cache-control", "no-cache"), ("pragma", "no-cache"), ("range", "bytes=0-0")], Once),
        (&[("if-none-match", "*"), ("if-match", "*")], Once),
    ];
    lines
        .iter()
        .map(|(lines, outcome)| (with(lines), *outcome))
        .collect()
}

/// A key or caller in the trailers changes nothing, and neither does a body in one-byte chunks.
fn bodies() -> Vec<Disguise> {
    let with_trailers = post(PATH)
        .chunked(&[3])
        .trailer("idempotency-key", "another")
        .trailer("x-account-id", "bob");
    vec![(with_trailers, Once), (post(PATH).chunked(&[1]), Once)]
}

/// HTTP/1.1-only cases: the request line and headers. The key, caller and body are appended.
#[rustfmt::skip]
const HTTP1: &[(&str, Outcome)] = &[
    ("POST http://api.example.com/pay/charges HTTP/1.1\r\nhost: elsewhere\r\n", Once),
    ("POST HTTP://API.EXAMPLE.COM:80/pay/charges HTTP/1.1\r\nhost: elsewhere\r\n", Once),
    ("POST /pay/charges#fragment HTTP/1.1\r\nhost: api.example.com\r\n", Never),
    ("POST /pay\\charges HTTP/1.1\r\nhost: api.example.com\r\n", Once),
    ("POST /pay/charges HTTP/1.1\r\nHOST:api.example.com\r\n", Once),
    ("POST /pay/charges HTTP/1.1\r\nhost: api.example.com\r\nhost: elsewhere\r\n", Never),
    ("POST /pay/charges HTTP/1.1\r\nhost: api.example.com\r\nupgrade: websocket\r\nconnection: upgrade\r\n", Never),
    ("POST /pay/charges HTTP/1.1\r\nhost: api.example.com\r\nupgrade: websocket\r\n", Once),
    ("POST /pay/charges HTTP/1.1\r\nhost: api.example.com\r\nupgrade: h2c\r\nhttp2-settings: AAMAAABk\r\nconnection: upgrade, http2-settings\r\n", Once),
    ("POST /pay/charges HTTP/1.1\r\nhost: api.example.com\r\nconnection: close, idempotency-key\r\n", Never),
    ("POST /pay/charges HTTP/1.1\r\nhost: api.example.com\r\nexpect: 100-continue\r\n", Once),
    ("POST /pay/charges HTTP/1.0\r\nhost: api.example.com\r\n", Never),
    ("POST /pay/charges HTTP/1.1\r\nhost: api.example.com\r\ntransfer-encoding: identity\r\n", Never),
    ("POST /pay/charges HTTP/1.1\r\nhost: api.example.com\r\ntransfer-encoding: chunked\r\n", Never),
    ("POST /pay/charges HTTP/1.1\r\nhost: api.example.com\r\ntransfer-encoding : chunked\r\n", Never),
    ("POST /pay/charges HTTP/1.1\r\nhost: api.example.com\r\ncontent-length: 0\r\n", Never),
];

/// The filter also matches other spellings of a path, in another case or with another final slash.
/// `[^A-Z]` and `/$` must not let one of them slip out of the rule.
#[tokio::test(flavor = "multi_thread")]
async fn a_negated_class_or_an_anchor_lets_no_spelling_run_twice() {
    let path = json!({"regex": r"/w/[^A-Z]+|^/carts/\d+/$"});
    let rule = json!({"name": "r", "scope": "shared", "match": {"path": path}});
    let plugin = json!({"store": {"shared_data": {}}, "rules": [rule]});
    let (envoy, service) = Envoy::builder().plugin(plugin).with_service().await;

    for path in ["/w/abc", "/W/aBc/", "/carts/1", "/carts/1/"] {
        let before = service.requests().len();
        let request = Request::post(path).key(unique_key());
        // The request is sent twice: once over each protocol.
        for protocol in Protocol::BOTH {
            send_once(envoy.addr(), protocol, &request).await.unwrap();
        }
        assert_eq!(service.requests().len() - before, 1, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_way_of_writing_a_request_runs_it_twice() {
    // By default, Envoy removes a client's retry headers and refuses upgrades. These settings let
    // both reach the filter.
    let permissive = json!({
        "use_remote_address": true,
        "internal_address_config": {"cidr_ranges": [{"address_prefix": "127.0.0.1", "prefix_len": 32}]},
        "upgrade_configs": [{"upgrade_type": "websocket"}],
    });
    let (envoy, service) = Envoy::builder()
        .plugin(plugin())
        .hcm_patch(permissive)
        .with_service()
        .await;

    let mut wrong = send_each_request_twice(&envoy, &service).await;
    wrong.extend(send_each_raw_head_twice(&envoy, &service).await);
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));

    // Control: a clearly different path is not covered.
    let key = unique_key();
    for _ in 0..2 {
        assert!(
            ask(&envoy, Protocol::Http1, &post("/pay/charges/1").key(&key))
                .await
                .ran()
        );
    }
    assert_eq!(service.executions_of(&key), 2);
}

/// Sends the cases of [`requests`] over both protocols, and describes those that went wrong.
async fn send_each_request_twice(envoy: &Envoy, service: &FakeService) -> Vec<String> {
    let mut wrong = Vec::new();
    for proto in Protocol::BOTH {
        for (request, expected) in requests() {
            // Count all requests, because an attack may change any header, including the key.
            let before = service.requests().len();
            let request = request.key(unique_key());
            let mut answers = [None, None];
            for answer in &mut answers {
                let mut client = Client::connect(envoy.addr(), proto).await;
                *answer = client.send(&request).await.ok();
            }

            let runs = service.requests().len() - before;
            let lines: Vec<_> = request
                .headers
                .iter()
                .map(|(name, value)| format!("{}: {}", name.escape_ascii(), value.escape_ascii()))
                .collect();
            wrong.extend(deviation(
                &format!(
                    "{proto:?} {} {} {} {lines:?}",
                    request.method, request.authority, request.path
                ),
                proto,
                answers,
                runs,
                expected,
            ));
        }
    }

    wrong
}

/// The same for the cases of [`HTTP1`], which are written to the socket as they are.
async fn send_each_raw_head_twice(envoy: &Envoy, service: &FakeService) -> Vec<String> {
    let mut wrong = Vec::new();
    for (head, expected) in HTTP1 {
        let before = service.requests().len();
        let key = unique_key();
        let raw = format!(
            "{head}x-account-id: alice\r\nidempotency-key: {key}\r\ncontent-length: {}\r\n\r\n{BODY}",
            BODY.len()
        );

        let mut answers = [None, None];
        for answer in &mut answers {
            let mut client = H1::connect(envoy.addr()).await.unwrap();
            client.write_raw(raw.as_bytes()).await.unwrap();
            *answer = client.read_response().await.ok();
        }

        wrong.extend(deviation(
            &format!("{head:?}"),
            Protocol::Http1,
            answers,
            service.requests().len() - before,
            *expected,
        ));
    }

    wrong
}

/// Describes the case `what`, unless its two answers and its runs are the expected outcome. An
/// answer is `None` if the request got no response.
fn deviation(
    what: &str,
    proto: Protocol,
    answers: [Option<Response>; 2],
    runs: usize,
    expected: Outcome,
) -> Option<String> {
    let is_right = match (expected, &answers) {
        (Once, [Some(first), Some(again)]) => first.ran() && again.is_replay() && runs == 1,
        (Never, [Some(_), Some(_)]) => runs == 0,
        // HTTP/2 refuses a malformed request without a response.
        (Never, _) => matches!(proto, Protocol::Http2) && runs == 0,
        (Uncovered, _) => runs == 2,
        _ => false,
    };
    if is_right {
        return None;
    }

    let shown = answers.map(|answer| answer.map(|answer| (answer.kind(), answer.is_replay())));
    Some(format!(
        "{what}: ran {runs} times, {shown:?}, expected {expected:?}"
    ))
}

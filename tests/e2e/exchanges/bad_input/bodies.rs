//! Request bodies that are malformed or costly to parse.
//!
//! With `as: value`, the fingerprint hashes the value that a body encodes, so that white space
//! makes no difference. For a body that the filter can't parse, it falls back to the bytes.

use serde_json::json;

use super::Canary;
use testkit::*;

const JSON: &str = "application/json";
const PARTS: &str = "multipart/form-data; boundary=b";
const MIB: usize = 1 << 20;
/// `assert_runs_once` sends a request, its retry, and another request.
const REQUESTS_PER_CASE: u64 = 3;

struct Case {
    name: &'static str,
    content_type: &'static str,
    body: String,
    /// With this at its end, the body is another request. A space does that only after a fallback.
    suffix: &'static str,
    falls_back: bool,
}

#[rustfmt::skip]
fn cases() -> [Case; 10] {
    let part = "--b\r\ncontent-disposition: form-data; name=\"a\"\r\n\r\n1";
    let members: Vec<String> = (0..1_000_000).map(|at| format!("\"{at}\":0")).collect();
    [
        Case { name: "not JSON", content_type: JSON, body: "{".to_owned(), suffix: "{ ", falls_back: true },
        Case { name: "two members of one name", content_type: JSON, body: r#"{"a":1,"a":2}"#.to_owned(), suffix: " ", falls_back: true },
        Case { name: "100,000 levels", content_type: JSON, body: "[".repeat(100_000) + &"]".repeat(100_000), suffix: " ", falls_back: true },
        Case { name: "a million members", content_type: JSON, body: format!("{{{}}}", members.join(",")), suffix: " ", falls_back: true },
        Case { name: "half a character", content_type: JSON, body: r#""\ud800""#.to_owned(), suffix: " ", falls_back: true },
        Case { name: "a byte order mark", content_type: JSON, body: "\u{feff}{}".to_owned(), suffix: " ", falls_back: true },
        Case { name: "parts that are cut off", content_type: PARTS, body: part.to_owned(), suffix: " ", falls_back: true },
        Case { name: "parts without a boundary", content_type: "multipart/form-data", body: format!("{part}\r\n--b--"), suffix: " ", falls_back: true },
        Case { name: "a large exponent", content_type: JSON, body: "1e999999999".to_owned(), suffix: "0", falls_back: false },
        Case { name: "a long number", content_type: JSON, body: "1".repeat(15 * MIB), suffix: "0", falls_back: false },
    ]
}

/// The request runs, its retry is replayed, and the body with the suffix is a mismatch.
async fn assert_runs_once(envoy: &Envoy, service: &FakeService, case: &Case) {
    let (name, key) = (case.name, unique_key());
    let request = Request::post("/pay")
        .key(&key)
        .header("content-type", case.content_type)
        .body(&case.body);

    let first = ask(envoy, Protocol::Http1, &request).await;
    assert_eq!(
        (first.status, first.is_replay()),
        (200, false),
        "{name}: {first:?}"
    );

    let retry = ask(envoy, Protocol::Http2, &request).await;
    assert!(retry.is_replay(), "{name}");

    let changed = request.body(format!("{}{}", case.body, case.suffix));
    let refused = ask(envoy, Protocol::Http1, &changed).await;
    assert_eq!(refused.kind(), refusal(422, "mismatch"), "{name}");
    assert_eq!(service.executions_of(&key), 1, "{name}");
}

async fn assert_fallbacks_are_counted(envoy: &Envoy, cases: &[Case]) {
    let falling_back = cases.iter().filter(|case| case.falls_back).count() as u64;
    // The canary was sent once on each protocol. It has no content type, so it falls back too.
    let of_canary = Protocol::BOTH.len() as u64;
    assert_eq!(
        envoy.metric("fingerprint.fallback").await,
        REQUESTS_PER_CASE * falling_back + of_canary
    );
}

async fn assert_body_above_the_limit_is_refused(envoy: &Envoy, service: &FakeService) {
    let key = unique_key();
    let request = Request::post("/pay")
        .key(&key)
        .header("content-type", JSON)
        .body("1".repeat(20 * MIB));

    let refused = send_once(envoy.addr(), Protocol::Http1, &request)
        .await
        .unwrap();
    assert_eq!(refused.kind(), refusal(413, "payload-too-large"));
    assert_eq!(service.executions_of(&key), 0);
}

/// The checks share one Envoy.
#[tokio::test(flavor = "multi_thread")]
async fn unparsable_bodies_run_once_and_cost_no_more_than_others() {
    let plugin = plugin_with(
        json!({"fingerprint": {"body": {"as": "value"}}, "max_request_body_bytes": 16 * MIB}),
    );
    // Envoy's own limit, 24 MiB, is above every body here, so only the rule's limit refuses one.
    let builder = Envoy::builder()
        .workers(1)
        .plugin(plugin)
        .per_connection_buffer_limit_bytes(24 << 20);
    let (envoy, service) = builder.with_service().await;
    let canary = Canary::new(&envoy).await;

    let cases = cases();
    for case in &cases {
        assert_runs_once(&envoy, &service, case).await;
    }
    assert_fallbacks_are_counted(&envoy, &cases).await;
    assert_body_above_the_limit_is_refused(&envoy, &service).await;

    canary.check_at_the_end(&envoy).await;
}

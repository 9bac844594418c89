//! Request bodies that are malformed or costly to parse.
//!
//! The *canary* is a payment from before the bad input, which must still be replayed after it.
//!
//! `origin` is the service, and counts how often each key has reached it.

use serde_json::json;

use super::Canary;
use testkit::*;

/// A rule that compares JSON and forms as values falls back to the bytes of a body that it can't
/// parse.
#[tokio::test(flavor = "multi_thread")]
async fn bodies_that_are_no_value_run_once_and_cost_no_more_than_others() {
    const JSON: &str = "application/json";
    const PARTS: &str = "multipart/form-data; boundary=b";
    const REQUESTS_PER_ROW: u64 = 3;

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

    // Each row has a name, a content type, a body, and a suffix that makes it another request. A
    // space does so only if bytes are compared. The last two bodies are values.
    #[rustfmt::skip]
    let rows = [
        ("not JSON", JSON, "{".to_owned(), "{ "),
        ("two members of one name", JSON, r#"{"a":1,"a":2}"#.to_owned(), " "),
        ("100,000 levels", JSON, "[".repeat(100_000) + &"]".repeat(100_000), " "),
        ("a million members", JSON, format!("{{{}}}", members.join(",")), " "),
        ("half a character", JSON, r#""\ud800""#.to_owned(), " "),
        ("a byte order mark", JSON, "\u{feff}{}".to_owned(), " "),
        ("parts that are cut off", PARTS, part.to_owned(), " "),
        ("parts without a boundary", "multipart/form-data", format!("{part}\r\n--b--"), " "),
        ("a large exponent", JSON, "1e999999999".to_owned(), "0"),
        ("a long number", JSON, "1".repeat(15 << 20), "0"),
    ];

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

    // Each request with a body that is no value counts as a fallback.
    let is_value = |what: &str| matches!(what, "a large exponent" | "a long number");
    let no_values = rows.iter().filter(|(what, ..)| !is_value(what)).count() as u64;
    // The canary's bodies name no type.
    let of_canary = Protocol::BOTH.len() as u64;
    assert_eq!(
        envoy.metric("fingerprint.fallback").await,
        REQUESTS_PER_ROW * no_values + of_canary
    );

    // A body above the rule's limit is refused.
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

//! A second Envoy stands between the filter and the service. When it loses a request, it answers
//! 503, and may wrap its error text in JSON. An ordinary 503 releases the key, so the filter must
//! find that text: if the request may have reached the service, a retry gets `424 failed`.

use idempotency::metrics::Counter;

use crate::{LAST_PIECE, MORE_FOLLOWS, proxy};

/// Envoy's text, escaped for JSON, when the request may have reached the service.
const LOST: &str = "upstream connect error or disconnect\\/reset before headers. reset reason: connection termination";
/// Envoy's text, escaped for JSON, when the request has not reached the service.
const NOT_SENT: &str =
    "upstream connect error or disconnect\\/reset before headers. reset reason: overflow";

#[test]
fn a_wrapped_error_decides_however_it_is_split() {
    // `retained` counts the keys that were failed because of another proxy's error.
    for (text, outcome, executions, retained) in [
        (LOST, "424 failed", 1, 1),
        (NOT_SENT, "forwarded", 2, 0),
        // This is the service's own 503.
        ("busy", "forwarded", 2, 0),
    ] {
        // The text follows `padding` bytes of another field, and the body arrives in small, medium
        // or large chunks.
        for (padding, chunk_size) in [(0, 1), (250, 7), (10_000, 4_096)] {
            let body = format!(
                r#"{{"trace":"{}","message":"{text}"}}"#,
                "0".repeat(padding)
            );
            let mut proxy = proxy();
            let id = proxy.post("k", "b");

            proxy.response_head(
                id,
                503,
                &[("content-type", "application/json")],
                MORE_FOLLOWS,
            );
            body.as_bytes()
                .chunks(chunk_size)
                .for_each(|chunk| proxy.response_body(id, chunk, MORE_FOLLOWS));
            proxy.response_body(id, "", LAST_PIECE);

            assert_eq!(
                (proxy.retry("b").as_str(), proxy.executions.len()),
                (outcome, executions),
                "{text} {padding}"
            );
            assert_eq!(proxy.count(Counter::RetainedIntermediary), retained);
        }
    }
}

#[test]
fn a_wrapped_error_that_is_cut_off_before_its_text_is_unknown() {
    // The client leaves before the text arrives. Of these responses, only the 503 from an Envoy
    // could be the report of a lost request, so the other two release the key as usual.
    for (status, server, outcome, executions) in [
        (503, "envoy", "424 failed", 1),
        (503, "nginx", "forwarded", 2),
        (429, "envoy", "forwarded", 2),
    ] {
        let mut proxy = proxy();
        let id = proxy.post("k", "b");

        proxy.response_head(
            id,
            status,
            &[("server", server), ("content-type", "application/json")],
            MORE_FOLLOWS,
        );
        proxy.response_body(id, r#"{"code":503,"mess"#, MORE_FOLLOWS);
        proxy.disconnect(id);

        assert_eq!(proxy.retry("b"), outcome, "{status} {server}");
        assert_eq!(proxy.executions.len(), executions, "{status} {server}");
    }
}

//! A Wasm filter that lacks Envoy's `allow_on_headers_stop_iteration`.
//!
//! Without this setting, Envoy gives no body to a filter that has paused a request at its headers.
//! So the filter can't hash the body before its claim. That must never make a request hang.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use testkit::*;

async fn envoy(rule: Value) -> (Envoy, FakeService) {
    let builder = Envoy::builder()
        .plugin(plugin_with(rule))
        .body_way(BodyWay::Envoy)
        .main(|main| main.filter_mut().headers_stop_iteration = false);
    builder.workers(1).with_service().await
}

/// With `fingerprint.body: false` the filter needs no body. The client's `content-digest` header
/// identifies the body instead.
#[tokio::test(flavor = "multi_thread")]
async fn without_stop_iteration_a_fingerprint_of_the_head_still_protects() {
    let rule = json!({"fingerprint": {"body": false, "headers": ["content-digest"]}});
    let (envoy, service) = envoy(rule).await;
    let mut rng = Rng::new(3);

    for proto in Protocol::BOTH {
        // Each row has the body's length, and the sizes of its chunks if it has any.
        for (length, sizes) in [
            (0, None),
            (10, None),
            (3000, Some([1, 500].as_slice())),
            (900 << 10, None),
        ] {
            let key = unique_key();
            let body = rng.bytes(length);
            let request = Request::post("/pay")
                .key(&key)
                .header("content-digest", "sha-256=:YQ==:")
                .body(&body);
            let request = sizes.map_or(request.clone(), |sizes| request.chunked(sizes));
            let what = format!("{proto:?} {length} {sizes:?}");

            let first = ask(&envoy, proto, &request).await;
            assert!(
                first.ran() && service.requests().pop().unwrap().body == body,
                "{what}: {first:?}"
            );

            let again = ask(&envoy, proto, &request).await;
            assert!(
                again.is_replay() && again.body == first.body,
                "{what}: {again:?}"
            );

            // With another digest, it is another request.
            let other = request
                .without("content-digest")
                .header("content-digest", "sha-256=:Yg==:");
            assert_eq!(
                ask(&envoy, proto, &other).await.kind(),
                refusal(422, "mismatch"),
                "{what}"
            );
            assert_eq!(service.executions_of(&key), 1, "{what}");
        }
    }

    assert_eq!(envoy.metric("headers_stop_iteration_missing").await, 0);
}

/// `HOST=native` skips these tests. With the native module:
///
/// - `allow_on_headers_stop_iteration`, remote code and capabilities are not needed.
mod wasm_only {
    use super::*;

    /// A request with a body is refused after `body_timeout`, and log and metric name the cause.
    #[tokio::test(flavor = "multi_thread")]
    async fn without_stop_iteration_a_body_is_refused_and_nothing_hangs() {
        let (envoy, service) = envoy(json!({"body_timeout": "300ms"})).await;
        let mut refused = 0;
        for proto in Protocol::BOTH {
            // Each row has the body's length, and the size of its chunks if it has any.
            for (length, sizes) in [(1, None), (5000, Some([1000].as_slice())), (900_000, None)] {
                let key = unique_key();
                let request = Request::post("/pay").key(&key).body(vec![b'x'; length]);
                let request = sizes.map_or(request.clone(), |sizes| request.chunked(sizes));
                let what = format!("{proto:?} {length} {sizes:?}");

                let began = Instant::now();
                let answer = ask(&envoy, proto, &request).await;
                let took = began.elapsed();
                assert_eq!(
                    answer.kind(),
                    refusal(408, "body-timeout"),
                    "{what}: {answer:?}"
                );
                // The refusal comes after about 300 ms. The upper bound allows for a busy machine.
                assert!(
                    took >= Duration::from_millis(250) && took < Duration::from_secs(5),
                    "{what}: {took:?}"
                );

                refused += 1;
                assert_eq!(
                    envoy.metric("headers_stop_iteration_missing").await,
                    refused,
                    "{what}"
                );
                assert_eq!(service.executions_of(&key), 0, "{what}");

                // Nothing was claimed: the same key without a body is no mismatch, and runs.
                let bodyless = Request::post("/pay").key(&key);
                assert!(ask(&envoy, proto, &bodyless).await.ran(), "{what}");
                assert!(ask(&envoy, proto, &bodyless).await.is_replay(), "{what}");
            }
        }

        assert!(
            envoy.log_contains("allow_on_headers_stop_iteration"),
            "{}",
            envoy.log_text()
        );
        assert!(service.requests().iter().all(|seen| seen.body.is_empty()));
    }
}

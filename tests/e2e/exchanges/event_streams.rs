//! An event stream is complete at the rule's `last_event`, although the service may send more.

use serde_json::json;

use testkit::*;

const LAST: &str = "event: completed\ndata: {}\n\n";

/// Starts a filter on Redis, so that it must hold the last event until Redis has written the
/// record. The rule releases a key whose outcome is unknown.
async fn start() -> (Envoy, FakeService, Redis) {
    let rule =
        json!({"event_streams": {"last_event": "event: completed"}, "on_unknown": "release"});
    let (service, redis) = tokio::join!(FakeService::start(), Redis::start());
    let builder = Envoy::builder()
        .plugin(on_redis(plugin_with(rule), Pace::PATIENT))
        .service_addr(service.addr());
    let envoy = linked(builder, redis.addr(), Pace::PATIENT).start().await;
    first_payment(&envoy).await;
    (envoy, service, redis)
}

/// A stream that sends `first`, and `second` once the barrier is open.
fn stream_of(first: &'static str, barrier: &Barrier, second: &'static str) -> Reply {
    let head = Reply::status(200)
        .header("content-type", "text/event-stream")
        .no_content_length();
    head.chunk(first).wait(barrier).chunk(second)
}

/// The filter holds the last event for a moment. If it asked Envoy 1.36 to buffer that event, Envoy
/// would lose the data after it.
#[tokio::test(flavor = "multi_thread")]
async fn the_first_client_gets_what_follows_the_last_event() {
    let (envoy, service, _redis) = start().await;
    for proto in Protocol::BOTH {
        let (barrier, (key, request)) = (Barrier::new(), new_payment("/chat"));
        service.respond("/chat", stream_of(LAST, &barrier, "data: [DONE]\n\n"));

        // The service sends more only after the client has the last event.
        let mut pending = begin(&envoy, proto, &request).await;
        pending.head().await.unwrap();
        pending.read_exactly(LAST.len()).await.unwrap();
        barrier.open();
        assert_eq!(
            pending.finish().await.unwrap().text(),
            format!("{LAST}data: [DONE]\n\n"),
            "{proto:?}"
        );

        // The replay ends with the last event.
        let retry = ask(&envoy, proto, &request).await;
        assert_eq!(
            (retry.text().as_str(), service.executions_of(&key)),
            (LAST, 1)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_leaves_before_the_last_event_leaves_an_unknown_outcome() {
    let (envoy, service, _redis) = start().await;
    for proto in Protocol::BOTH {
        let (barrier, (key, request)) = (Barrier::new(), new_payment("/chat"));
        service.respond("/chat", stream_of("data: a\n\n", &barrier, LAST));

        let mut pending = begin(&envoy, proto, &request).await;
        pending.head().await.unwrap();
        pending.abort();
        envoy.settled().await;

        // The rule has released the key, so the retry runs.
        barrier.open();
        let (retry, _) = ask_until_decided(&envoy, proto, &request).await;
        assert_eq!(
            (retry.ran(), service.executions_of(&key)),
            (true, 2),
            "{proto:?}: {retry:?}"
        );
    }
}

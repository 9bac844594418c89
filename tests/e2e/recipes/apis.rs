//! Clients of each API of envoy/recipes/apis.yaml, which retry as their specifications say.
//!
//! The APIs are MCP's tool calls, OpenAI's completions, checkout sessions, Iceberg's catalog, and
//! Google's request IDs (AIP-155). One test runs all scenarios, so that Envoy starts once.

use serde_json::{Value, json};
use testkit::*;

use super::RecipeProxy;

/// What a specification says about requests and their retries.
struct Api {
    prefix: &'static str,
    request: fn(path: &str, key: &str) -> Request,
    /// The JSON pointer at which an error's body names its kind.
    kind: &'static str,
    /// The status and the kind of the refusal while the first request runs.
    in_flight: (u16, &'static str),
    /// The same for a key that is reused with another body.
    mismatch: (u16, &'static str),
    /// The same after a request whose outcome is unknown.
    unknown: (u16, &'static str),
    /// The same after a response that was too large to keep.
    not_kept: (u16, &'static str),
    /// Whether a retry runs again after any 5xx. After a 503, it does in every API.
    runs_after_5xx: bool,
}

const CHECKOUT: Api = Api {
    prefix: "/checkout_sessions",
    request: with_header,
    kind: "/code",
    in_flight: (409, "idempotency_in_flight"),
    mismatch: (422, "idempotency_conflict"),
    unknown: (424, "failed"),
    not_kept: (409, "response-not-kept"),
    runs_after_5xx: true,
};

const ICEBERG: Api = Api {
    prefix: "/catalog/v1/namespaces/a/tables",
    request: with_header,
    kind: "/error/type",
    in_flight: (503, "in-flight"),
    mismatch: (422, "mismatch"),
    unknown: (500, "failed"),
    not_kept: (500, "response-not-kept"),
    runs_after_5xx: true,
};

const AIP_155: Api = Api {
    prefix: "/v1/books",
    request: |path, key| Request::post(path).json(&json!({"requestId": key, "title": "a"})),
    kind: "/error/status",
    in_flight: (503, "UNAVAILABLE"),
    mismatch: (400, "INVALID_ARGUMENT"),
    unknown: (500, "UNKNOWN"),
    not_kept: (409, "ALREADY_EXISTS"),
    runs_after_5xx: false,
};

/// A request whose key is in the header `Idempotency-Key`.
fn with_header(path: &str, key: &str) -> Request {
    Request::post(path).key(key).json(&json!({"title": "a"}))
}

impl RecipeProxy {
    async fn send(&self, request: &Request) -> Response {
        ask(&self.envoy, Protocol::Http1, request).await
    }

    fn runs(&self, path: &str) -> usize {
        self.service.executions(|seen| seen.path == path)
    }

    /// A path and a request that no other case has.
    fn case(&self, api: &Api, name: &str) -> (String, Request) {
        let path = format!("{}/{name}", api.prefix);
        // The key is a UUID that ends with the number of requests so far.
        let key = format!(
            "0197a1b2-0000-7000-8000-{:012}",
            self.service.requests().len()
        );
        let request = (api.request)(&path, &key);
        (path, request)
    }
}

impl Api {
    /// Asserts that `answer` is an error in this API's format, with this status and kind.
    #[track_caller]
    fn assert_refuses(&self, answer: &Response, (status, kind): (u16, &str)) {
        assert_eq!(answer.status, status, "{}: {answer:?}", self.prefix);
        assert_eq!(
            answer.header("content-type"),
            Some("application/json"),
            "{}",
            self.prefix
        );
        let body = answer.json();
        assert_eq!(body.pointer(self.kind), Some(&json!(kind)), "{body}");
        let error = body.get("error").unwrap_or(&body);
        assert!(
            error["message"]
                .as_str()
                .is_some_and(|message| !message.is_empty()),
            "{body}"
        );
        // Clients of Iceberg and of Google's APIs go by the status in the body.
        assert!(
            body.get("error")
                .is_none_or(|error| error["code"] == status),
            "{body}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_api_runs_a_request_as_often_as_its_specification_says() {
    let service = FakeService::start().await;
    let proxy = RecipeProxy::start("envoy/recipes/apis.yaml", service).await;
    tool_calls_with_the_same_id_each_run(&proxy).await;
    a_tool_call_with_a_key_runs_once(&proxy).await;
    a_tool_calls_event_stream_is_replayed(&proxy).await;
    super::openai::a_stream_runs_once_and_is_kept_if_it_is_whole(&proxy.envoy, &proxy.service)
        .await;
    super::openai::only_a_status_says_that_a_call_was_not_processed(&proxy.envoy, &proxy.service)
        .await;
    for api in [ICEBERG, CHECKOUT, AIP_155] {
        a_client_that_times_out_gets_the_result(&proxy, &api).await;
        a_retry_after_a_5xx(&proxy, &api).await;
        a_retry_after_a_response_too_large_to_keep_does_not_run(&proxy, &api).await;
        a_retry_after_a_lost_response_does_not_run(&proxy, &api).await;
    }
    a_checkout_needs_a_valid_key(&proxy).await;
    a_checkout_key_runs_once_for_each_path(&proxy).await;
    a_failed_commit_is_replayed(&proxy).await;
    a_request_id_is_optional_and_may_be_in_the_query(&proxy).await;
}

/// An MCP call of the tool `pay`, with this JSON-RPC `id` and no key.
fn tool_call(id: u8, amount: u8, meta: &Value) -> Request {
    let params = json!({"name": "pay", "arguments": {"amount": amount}, "_meta": meta});
    let call = json!({"jsonrpc": "2.0", "id": id, "method": "tools/call", "params": params});
    Request::post("/mcp")
        .header("mcp-session-id", "s")
        .json(&call)
}

/// A JSON-RPC `id` is no key.
async fn tool_calls_with_the_same_id_each_run(proxy: &RecipeProxy) {
    for amount in [1, 1, 2] {
        let answer = proxy.send(&tool_call(1, amount, &json!({}))).await;
        assert!(answer.ran(), "{answer:?}");
    }
    assert_eq!(proxy.runs("/mcp"), 3);
}

async fn a_tool_call_with_a_key_runs_once(proxy: &RecipeProxy) {
    let key = unique_key();
    let call = |id, token: u8| tool_call(id, 1, &json!({"progressToken": token})).key(&key);
    proxy
        .service
        .respond("/mcp", Reply::ok(r#"{"jsonrpc":"2.0","id":1,"result":{}}"#));

    // A retry with another progress token is the same call.
    let first = proxy.send(&call(1, 1)).await;
    assert!(proxy.send(&call(1, 2)).await.replays(&first));

    // Another amount is not. Its refusal is a JSON-RPC error with the call's own `id`.
    let other = proxy.send(&tool_call(2, 2, &json!({})).key(&key)).await;
    let body = other.json();
    assert_eq!(
        (other.status, &body["jsonrpc"], body.get("id")),
        (422, &json!("2.0"), Some(&json!(2)))
    );
    assert_eq!(body["error"]["data"]["refusal"], "mismatch");
    assert_eq!(proxy.service.executions_of(&key), 1);
}

async fn a_tool_calls_event_stream_is_replayed(proxy: &RecipeProxy) {
    const PROGRESS: &str = "data: {\"jsonrpc\":\"2.0\",\"method\":\"notifications/progress\"}\n\n";
    const RESULT: &str = "data: {\"jsonrpc\":\"2.0\",\"id\":1,\"result\":{}}\n\n";
    let (call, barrier) = (
        tool_call(1, 1, &json!({})).key(unique_key()),
        Barrier::new(),
    );
    let head = Reply::status(200)
        .header("content-type", "text/event-stream")
        .no_content_length();
    proxy
        .service
        .respond("/mcp", head.chunk(PROGRESS).wait(&barrier).chunk(RESULT));

    // The first event reaches the client while the service still holds back the result.
    let mut stream = begin(&proxy.envoy, Protocol::Http1, &call).await;
    stream.head().await.unwrap();
    assert_eq!(
        stream.read_exactly(PROGRESS.len()).await.unwrap(),
        PROGRESS.as_bytes()
    );
    barrier.open();
    let first = stream.finish().await.unwrap();
    assert_eq!(first.text(), [PROGRESS, RESULT].concat());
    assert_replayed(&proxy.envoy, &proxy.service, Protocol::Http1, &call, &first).await;
}

async fn a_client_that_times_out_gets_the_result(proxy: &RecipeProxy, api: &Api) {
    let (path, request) = proxy.case(api, "slow");
    let barrier = Barrier::new();
    proxy.service.on(
        &path,
        Behaviour::Barrier(barrier.clone(), Reply::ok("done")),
    );
    let first = Client::connect(proxy.envoy.addr(), Protocol::Http1)
        .await
        .start(&request)
        .await
        .unwrap();
    barrier.wait_arrived(1, PATIENCE).await;

    // A retry is refused while the service works, before and after the first client has left.
    let early = proxy.send(&request).await;
    api.assert_refuses(&early, api.in_flight);
    assert!(early.header("retry-after").is_some(), "{early:?}");
    first.abort();
    api.assert_refuses(&proxy.send(&request).await, api.in_flight);

    // Once the service has answered, a retry gets the replay.
    barrier.open();
    let last = poll_until(PATIENCE, "the request has ended", async || {
        Some(proxy.send(&request).await).filter(|answer| answer.status != api.in_flight.0)
    })
    .await;
    assert_eq!(
        (last.status, last.text().as_str(), last.is_replay()),
        (200, "done", true),
        "{path}"
    );

    assert_json_is_compared_by_value(proxy, api, request).await;
    assert_eq!(proxy.runs(&path), 1, "{path}");
}

/// `request` has run. The same JSON with other white space is replayed, and another title is
/// refused.
async fn assert_json_is_compared_by_value(proxy: &RecipeProxy, api: &Api, request: Request) {
    let path = request.path.clone();
    let mut body: Value = serde_json::from_slice(&request.pieces().concat()).unwrap();
    assert!(
        proxy
            .send(&request.clone().body(format!("{body:#}")))
            .await
            .is_replay(),
        "{path}"
    );
    body["title"] = json!("b");
    api.assert_refuses(
        &proxy.send(&request.body(body.to_string())).await,
        api.mismatch,
    );
}

async fn a_retry_after_a_5xx(proxy: &RecipeProxy, api: &Api) {
    for status in [500, 502, 503, 504] {
        let (path, request) = proxy.case(api, &format!("after-{status}"));
        proxy.service.respond(&path, Reply::status(status));
        assert_eq!(proxy.send(&request).await.status, status);
        proxy.service.respond(&path, Reply::echo(200));
        let retry = proxy.send(&request).await;
        if api.runs_after_5xx || status == 503 {
            assert!(retry.ran(), "{path}: {retry:?}");
            assert!(proxy.send(&request).await.replays(&retry), "{path}");
            assert_eq!(proxy.runs(&path), 2, "{path}");
        } else {
            api.assert_refuses(&retry, api.unknown);
            assert_eq!(proxy.runs(&path), 1, "{path}");
        }
    }
}

async fn a_retry_after_a_response_too_large_to_keep_does_not_run(proxy: &RecipeProxy, api: &Api) {
    /// 300 KiB are more than the filter keeps by default.
    const LENGTH: usize = 300 << 10;
    let (path, request) = proxy.case(api, "large");
    proxy.service.respond(&path, Reply::ok(vec![b'x'; LENGTH]));

    assert_eq!(proxy.send(&request).await.body.len(), LENGTH, "{path}");
    api.assert_refuses(&proxy.send(&request).await, api.not_kept);
    assert_eq!(proxy.runs(&path), 1, "{path}");
}

async fn a_retry_after_a_lost_response_does_not_run(proxy: &RecipeProxy, api: &Api) {
    let (path, request) = proxy.case(api, "dropped");
    proxy.service.respond(&path, Reply::hang_up());

    assert!(proxy.send(&request).await.status >= 500, "{path}");
    api.assert_refuses(&proxy.send(&request).await, api.unknown);
    assert_eq!(proxy.runs(&path), 1, "{path}");
}

async fn a_checkout_needs_a_valid_key(proxy: &RecipeProxy) {
    let (path, request) = proxy.case(&CHECKOUT, "keyless");
    let missing = proxy.send(&request.without("idempotency-key")).await;
    CHECKOUT.assert_refuses(&missing, (400, "idempotency_key_required"));
    assert_eq!(missing.json()["type"], "invalid_request");

    // A key of 256 characters is too long.
    CHECKOUT.assert_refuses(
        &proxy.send(&with_header(&path, &"k".repeat(256))).await,
        (400, "invalid-key"),
    );
    assert_eq!(proxy.runs(&path), 0);
}

async fn a_checkout_key_runs_once_for_each_path(proxy: &RecipeProxy) {
    let key = unique_key();
    for path in [
        "/checkout_sessions/1",
        "/checkout_sessions/2",
        "/checkout_sessions/1",
    ] {
        assert_eq!(proxy.send(&with_header(path, &key)).await.status, 200);
    }
    assert_eq!(proxy.service.executions_of(&key), 2);
}

/// Iceberg's 409 for a conflict is a final answer. Without a key, the request runs again.
async fn a_failed_commit_is_replayed(proxy: &RecipeProxy) {
    let (path, request) = proxy.case(&ICEBERG, "conflict");
    proxy.service.respond(&path, Reply::echo(409));
    let first = proxy.send(&request).await;
    assert!(first.status == 409 && proxy.send(&request).await.replays(&first));
    assert_eq!(proxy.runs(&path), 1);
    proxy.send(&request.without("idempotency-key")).await;
    assert_eq!(proxy.runs(&path), 2);
}

async fn a_request_id_is_optional_and_may_be_in_the_query(proxy: &RecipeProxy) {
    // Each request is sent twice.
    for (query, runs) in [
        ("?requestId=8e03978e-40d5-43e8-bc93-6894a57f9324", 1),
        ("", 2),
    ] {
        let before = proxy.service.requests().len();
        for _ in 0..2 {
            let request = Request::post(&format!("/v1/shelves/1{query}")).method("DELETE");
            assert_eq!(proxy.send(&request).await.status, 200);
        }
        assert_eq!(proxy.service.requests().len() - before, runs, "{query}");
    }
}

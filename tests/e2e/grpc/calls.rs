//! Only unary gRPC calls run: a client's stream is refused. A key may be a field of the message.

use serde_json::json;

use testkit::grpc::{call, field, frame, new_call, refusal};
use testkit::*;

// gRPC's status codes.
const NOT_FOUND: u32 = 5;
const UNIMPLEMENTED: u32 = 12;

#[tokio::test(flavor = "multi_thread")]
async fn only_unary_calls_run() {
    assert_only_unary_calls_run(BodyWay::Envoy).await;
}

/// Sends three streaming calls, which are refused, and then a unary one, which runs once.
async fn assert_only_unary_calls_run(way: BodyWay) {
    let service = FakeService::start().await;
    // The service answers every call with an error that the filter keeps.
    service.respond("/", Reply::trailers_only(NOT_FOUND, "no such account"));
    let rules = [
        rule_for(
            "open",
            json!({"grpc": "protect", "grpc_end_timeout": "100ms"}),
        ),
        rule_for("pay", json!({"grpc": "protect", "grpc_end_timeout": "30s"})),
        rule_for(
            "field",
            json!({"grpc": "protect", "grpc_end_timeout": "30s", "key": {"from": [{"protobuf": 3}]}}),
        ),
    ];
    let plugin = json!({"store": {"shared_data": {"max_records": 1024}}, "rules": rules});
    let envoy = Envoy::builder()
        .workers(1)
        .grpc()
        .plugin(plugin)
        .body_way(way)
        .service_addr(service.addr())
        .start()
        .await;
    let client = H2::connect(envoy.addr()).await.unwrap();

    assert_streams_are_refused(&client, &service).await;
    assert_unary_call_runs_once(&client, &envoy, &service).await;
}

/// Sends the parts as one call's body. With `end`, the last part ends the request.
async fn send(client: &H2, request: &Request, parts: &[&[u8]], end: bool) -> Response {
    let mut stream = client.open(request, true).await.unwrap();
    for (at, part) in parts.iter().enumerate() {
        stream
            .send_data(part, end && at + 1 == parts.len())
            .await
            .unwrap();
    }
    tokio::time::timeout(PATIENCE, stream.response())
        .await
        .expect("an answer")
        .unwrap()
}

/// A call that the filter must take for a client's stream.
struct StreamingCall<'a> {
    path: &'a str,
    parts: [&'a [u8]; 2],
    ends: bool,
    /// Words that the refusal's `grpc-message` must contain.
    cause: &'a str,
}

async fn assert_streams_are_refused(client: &H2, service: &FakeService) {
    let message = frame("a");
    let calls = [
        // A whole message, in two parts, after which the stream stays open beyond 100 ms.
        StreamingCall {
            path: "/open",
            parts: [&message[..2], &message[2..]],
            ends: false,
            cause: "stayed open",
        },
        // A message, and the first byte of a second one.
        StreamingCall {
            path: "/pay",
            parts: [&message[..], &message[..1]],
            ends: false,
            cause: "second message",
        },
        // Two whole messages.
        StreamingCall {
            path: "/pay",
            parts: [&message[..], &message[..]],
            ends: true,
            cause: "second message",
        },
    ];

    for StreamingCall {
        path,
        parts,
        ends,
        cause,
    } in calls
    {
        let (_, request) = new_call(path);
        let answer = send(client, &request, &parts, ends).await;

        assert_eq!(
            answer.grpc_kind(),
            refusal(UNIMPLEMENTED, "grpc-not-protected"),
            "{cause}"
        );
        assert!(
            answer.trailer("grpc-message").unwrap().contains(cause),
            "{answer:?}"
        );
    }

    assert_eq!(service.requests().len(), 0);
}

async fn assert_unary_call_runs_once(client: &H2, envoy: &Envoy, service: &FakeService) {
    // The key is field 3, behind a large field.
    let request = Request::grpc(
        "/field",
        [field(1, [7; 50_000]), field(3, unique_key())].concat(),
    );
    // The first part ends within the five bytes that precede a gRPC message.
    let parts = [&request.body[..3], &request.body[3..]];
    let first = send(client, &request, &parts, true).await;
    let retry = call(envoy, &request).await;
    assert!(
        first.grpc_status() == Some(NOT_FOUND) && retry.replays_call(&first),
        "{first:?}, then {retry:?}"
    );
    assert_eq!(
        (
            service.requests().len(),
            service.executions(|seen| seen.body == request.body)
        ),
        (1, 1)
    );
}

/// `HOST=native` skips these tests. With the native module:
///
/// - `allow_on_headers_stop_iteration`, remote code and capabilities are not needed.
mod wasm_only {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn only_unary_calls_run_behind_a_body_reader() {
        assert_only_unary_calls_run(BodyWay::Reader).await;
    }
}

//! `idempotency run --grpc` protects gRPC calls, and still serves plain HTTP.

use testkit::cli::{Running, run, url};
use testkit::exit;
use testkit::grpc::{self, new_call};
use testkit::{
    Behaviour, Client, FakeService, PATIENCE, Protocol, Reply, Request, Response, new_payment,
    send_once,
};

async fn over_http2(running: &Running, request: &Request) -> Response {
    send_once(running.addr, Protocol::Http2, request)
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_runs_once_also_if_its_client_leaves_and_plain_http_still_works() {
    let service = FakeService::start().await;
    let running = Running::start(
        &url(&service),
        &["--scope", "header:x-account-id", "--grpc"],
    )
    .await;

    // The start lines suggest a call to try.
    running
        .wait_output("grpcurl -plaintext -v -H 'Idempotency-Key: order-1' -H 'x-account-id: alice'")
        .await;

    assert_call_is_replayed(&running, &service).await;
    assert_call_outlives_its_client(&running, &service).await;
    assert_only_a_health_check_needs_no_key(&running).await;
    assert_response_trailers_are_replayed(&running, &service).await;
    assert_request_trailers_are_dropped(&running, &service).await;
    assert!(!running.output().contains("warning"));
}

/// A call without a key gets `INVALID_ARGUMENT`, which is 3, but a health check needs no key.
async fn assert_only_a_health_check_needs_no_key(running: &Running) {
    assert_eq!(
        over_http2(running, &Request::grpc("/shop.Payments/Pay", ""))
            .await
            .grpc_kind(),
        grpc::refusal(3, "missing-key")
    );
    assert_eq!(
        over_http2(running, &Request::grpc("/grpc.health.v1.Health/Check", ""))
            .await
            .grpc_status(),
        Some(0)
    );
}

/// A call runs once, and its retry is a replay.
async fn assert_call_is_replayed(running: &Running, service: &FakeService) {
    let (key, pay) = new_call("/shop.Payments/Pay");
    let first = over_http2(running, &pay).await;
    assert_eq!(
        (first.grpc_status(), first.messages().len()),
        (Some(0), 1),
        "{first:?}"
    );
    assert!(over_http2(running, &pay).await.replays_call(&first));
    assert_eq!(service.executions_of(&key), 1);
    running.wait_output("POST /shop.Payments/Pay OK ").await;
}

/// A call whose client leaves runs to its end. The retry gets OK and its one message.
async fn assert_call_outlives_its_client(running: &Running, service: &FakeService) {
    let barrier = service.hold("/shop.Payments/Slow");
    let (key, slow) = new_call("/shop.Payments/Slow");
    let pending = Client::connect(running.addr, Protocol::Http2)
        .await
        .start(&slow)
        .await
        .unwrap();
    service.wait_executions_of(&key, 1, PATIENCE).await;
    pending.abort();
    running.wait_output("the client left").await;
    barrier.open();
    let retry = over_http2(running, &slow).await;
    assert_eq!(
        (
            retry.grpc_status(),
            retry.messages().len(),
            service.executions_of(&key)
        ),
        (Some(0), 1, 1)
    );
}

/// Plain HTTP keeps its trailers, also in a replay.
/// The service gets it over HTTP/1.1, whose trailers need an announcement.
async fn assert_response_trailers_are_replayed(running: &Running, service: &FakeService) {
    let reply = Reply::status(200)
        .no_content_length()
        .header("trailer", "x-sum")
        .chunk("paid")
        .trailer("x-sum", "7");
    service.on("/orders", Behaviour::Respond(reply));
    let (key, order) = new_payment("/orders");
    let order = order.header("te", "trailers");
    let (first, retry) = (
        over_http2(running, &order).await,
        over_http2(running, &order).await,
    );
    assert_eq!(
        [first.trailer("x-sum"), retry.trailer("x-sum")],
        [Some("7"); 2],
        "{first:?}, then {retry:?}"
    );
    assert!(running.ask(&order).await.replays(&first));
    assert_eq!(service.executions_of(&key), 1);
}

/// A request's trailers don't reach the service, whether a rule covers it or not.
async fn assert_request_trailers_are_dropped(running: &Running, service: &FakeService) {
    let (key, covered) = new_payment("/signed");
    for request in [covered, Request::new("PUT", "/signed").body("unprotected")] {
        assert_eq!(
            over_http2(running, &request.no_content_length().trailer("x-sum", "7"))
                .await
                .status,
            200
        );
        let seen = service.requests().pop().unwrap();
        assert_eq!(
            (seen.header("transfer-encoding"), seen.trailers.len()),
            (Some("chunked"), 0)
        );
    }
    assert_eq!(service.executions_of(&key), 1);
}

#[test]
fn the_flag_is_refused_where_a_file_or_a_recipe_has_the_rules() {
    run(&[
        "run",
        "--upstream",
        "http://127.0.0.1:1",
        "--config",
        "own.yaml",
        "--grpc",
    ])
    .expect(exit::USAGE, "--grpc");
    run(&["init", "-", "--recipe", "stripe", "--grpc"]).expect(exit::USAGE, "--grpc: a recipe");
}

//! Detached gRPC calls and responses with trailers, through the execution listener and directly.

use serde_json::{Value, json};

use crate::execution::detached::{Kind, detached_plugin, with_direct_rule};
use testkit::envoy::config::cluster;
use testkit::grpc::{assert_replayed, call, call_until_decided, field, new_call, refusal};
use testkit::*;

// gRPC's status codes.
const OK: u32 = 0;
const NOT_FOUND: u32 = 5;
const FAILED_PRECONDITION: u32 = 9;
const UNAVAILABLE: u32 = 14;

/// A detached rule of each kind. In front of them is a copy of each for `/slow`, which times out
/// after a second.
fn plugin() -> Value {
    let mut plugin = with_direct_rule(detached_plugin(json!({"grpc": "protect"})));
    let rules = plugin["rules"].as_array_mut().unwrap();
    for (at, mut rule) in rules.clone().into_iter().enumerate() {
        let name = format!("slow{at}");
        deep_merge(
            &mut rule,
            &json!({"name": name, "match": {"path": {"prefix": "/slow"}}, "execute_timeout": "1s"}),
        );
        rules.insert(at, rule);
    }
    plugin
}

fn new_call_of(kind: Kind, path: &str) -> (String, Request) {
    let (key, request) = new_call(path);
    (key, kind.apply_to(request))
}

/// The scenarios share one Envoy. Each has paths and keys of its own.
#[tokio::test(flavor = "multi_thread")]
async fn a_detached_call_runs_once_and_its_answer_outlives_its_client() {
    // Nothing listens behind `/down`. `/http1` leads to the service, but over HTTP/1.1.
    let (service, down) = (FakeService::start().await, Port::new());
    let routes = [("/down", "down"), ("/http1", "http1"), ("/", "origin")]
        .map(|(prefix, cluster)| json!({"match": {"prefix": prefix}, "route": {"cluster": cluster, "timeout": "60s"}}));
    let builder = Envoy::builder()
        .workers(1)
        .grpc()
        .plugin(plugin())
        .service_addr(service.addr())
        .routes(routes.to_vec())
        .extra_cluster(cluster("down", down.addr(), true))
        .extra_cluster(cluster("http1", service.addr(), false));
    let envoy = with_execution(builder, &routes).start().await;

    for kind in Kind::BOTH {
        answers_are_passed_on_and_replayed(&envoy, &service, kind).await;
        plain_http_keeps_its_trailers(&envoy, &service, kind).await;
        a_client_cancels(&envoy, &service, kind).await;
        a_call_that_cannot_connect_is_released(&envoy, kind).await;
        a_call_that_fails_at_the_service_runs_once(&envoy, &service, kind).await;
    }

    // The calls of `/http1` have lost their trailers, which the filter logs.
    envoy
        .wait_log(
            "a detached gRPC call was answered without grpc-status",
            PATIENCE,
        )
        .await;

    // The service holds the calls of `/slow` until both have timed out.
    let never = service.hold("/slow");
    tokio::join!(
        time_runs_out(&envoy, &service, Kind::Listener),
        time_runs_out(&envoy, &service, Kind::Direct)
    );
    never.open();

    // The filter has counted no unexpected event, and has run no detached call inline.
    envoy.settled().await;
    assert_eq!(
        (
            envoy.metric("unexpected_events").await,
            envoy.metric("detached_inline").await
        ),
        (0, 0)
    );
}

async fn answers_are_passed_on_and_replayed(envoy: &Envoy, service: &FakeService, kind: Kind) {
    let large = field(1, vec![b'x'; 200_000]);
    // Each row has a path, the service's reply, and the status and messages that the client must
    // get.
    #[rustfmt::skip]
    let cases = [
        ("/small", Reply::grpc_ok("paid").trailer("x-sum", "1"), Some(OK), vec![b"paid".as_slice()]),
        ("/large", Reply::grpc_ok(&large).trailer("x-sum", "1"), Some(OK), vec![&large]),
        ("/head", Reply::trailers_only(NOT_FOUND, "no such account").header("x-sum", "1"), Some(NOT_FOUND), vec![]),
        ("/empty", Reply::grpc().grpc_status(FAILED_PRECONDITION).trailer("x-sum", "1"), Some(FAILED_PRECONDITION), vec![]),
    ];
    for (path, reply, code, messages) in cases {
        service.respond(path, reply);
        let request = new_call_of(kind, path).1;

        let first = call(envoy, &request).await;
        assert_eq!(
            (first.grpc_status(), first.trailer("x-sum")),
            (code, Some("1")),
            "{kind:?} {path}: {first:?}"
        );
        assert!(first.messages() == messages, "{kind:?} {path}");
        assert!(
            !first
                .headers
                .iter()
                .any(|(name, _)| name.starts_with(b"x-idempotency")),
            "{first:?}"
        );
        assert_replayed(envoy, service, &request, &first).await;
    }
}

async fn plain_http_keeps_its_trailers(envoy: &Envoy, service: &FakeService, kind: Kind) {
    service.respond(
        "/plain",
        Reply::status(201)
            .no_content_length()
            .chunk("made")
            .trailer("x-sum", "1"),
    );
    let request = kind.apply_to(new_payment("/plain").1);
    let first = call(envoy, &request).await;
    assert_eq!(
        (first.status, first.body.as_slice(), first.trailer("x-sum")),
        (201, b"made".as_slice(), Some("1"))
    );
    assert_replayed(envoy, service, &request, &first).await;
}

async fn a_client_cancels(envoy: &Envoy, service: &FakeService, kind: Kind) {
    let path = format!("/held/{kind:?}");
    let (barrier, (key, request)) = (service.hold(&path), new_call_of(kind, &path));

    // The client leaves while the service holds its call. `1M` is a deadline of one minute.
    let pending = begin(
        envoy,
        Protocol::Http2,
        &request.clone().header("grpc-timeout", "1M"),
    )
    .await;
    barrier.wait_arrived(1, PATIENCE).await;
    pending.abort();
    // Envoy logs the request once it has noticed that the client is gone.
    envoy
        .wait_access_log(
            |line| line.contains(&path) && line.contains(" executing "),
            PATIENCE,
        )
        .await;

    assert_eq!(
        call(envoy, &request).await.grpc_kind(),
        refusal(UNAVAILABLE, "in-flight"),
        "{kind:?}"
    );

    barrier.open();
    let replay = call_until_decided(envoy, &request).await;
    assert_eq!(
        (
            replay.grpc_status(),
            replay.messages().len(),
            replay.is_replay()
        ),
        (Some(OK), 1, true),
        "{replay:?}"
    );
    assert_eq!(service.executions_of(&key), 1, "{kind:?}");

    // The service got the `te` that gRPC needs, but not the client's deadline.
    let seen = service
        .requests()
        .into_iter()
        .find(|seen| seen.path == path)
        .unwrap();
    assert_eq!(
        (seen.header("te"), seen.header("grpc-timeout")),
        (Some("trailers"), None),
        "{kind:?}"
    );
}

/// The retry is not refused: it tries to connect too, and is released too.
async fn a_call_that_cannot_connect_is_released(envoy: &Envoy, kind: Kind) {
    let released = envoy.metric("released.not_sent").await;
    let request = new_call_of(kind, "/down").1;
    for _ in 0..2 {
        assert_eq!(
            call(envoy, &request).await.grpc_status(),
            Some(UNAVAILABLE),
            "{kind:?}"
        );
    }
    assert_eq!(
        envoy.metric("released.not_sent").await,
        released + 2,
        "{kind:?}"
    );
}

/// Each of these calls has reached the service, so its retry is refused.
async fn a_call_that_fails_at_the_service_runs_once(
    envoy: &Envoy,
    service: &FakeService,
    kind: Kind,
) {
    for (path, reply) in [
        ("/reset", Reply::hang_up()),
        ("/cut", Reply::grpc().message("paid").abort()),
        // A detached execution takes an answer of at most 32 MiB.
        ("/huge", Reply::grpc_ok(vec![0; 33 << 20])),
        ("/busy", Reply::trailers_only(UNAVAILABLE, "busy")),
        // A cluster without HTTP/2 loses the trailers.
        ("/http1", Reply::grpc_ok("paid")),
    ] {
        service.respond(path, reply);
        let (key, request) = new_call_of(kind, path);

        let first = call(envoy, &request).await;
        assert!(
            first.grpc_status().is_some_and(|code| code != OK),
            "{kind:?} {path}: {first:?}"
        );
        assert_eq!(
            call(envoy, &request).await.grpc_kind(),
            refusal(FAILED_PRECONDITION, "failed"),
            "{kind:?} {path}"
        );
        assert_eq!(service.executions_of(&key), 1, "{kind:?} {path}");
    }
}

/// The call that times out and its retry are both refused as failed.
async fn time_runs_out(envoy: &Envoy, service: &FakeService, kind: Kind) {
    let path = format!("/slow/{kind:?}");
    let (key, request) = new_call_of(kind, &path);
    for _ in 0..2 {
        let answer = call(envoy, &request).await;
        assert_eq!(
            answer.grpc_kind(),
            refusal(FAILED_PRECONDITION, "failed"),
            "{kind:?}: {answer:?}"
        );
    }

    envoy
        .wait_access_log(
            |line| line.contains(&path) && line.contains(" failed.timeout "),
            PATIENCE,
        )
        .await;
    // On a busy machine, the time may be over before the call has arrived.
    assert!(service.executions_of(&key) <= 1, "{kind:?}");
}

//! `verify` with a unary gRPC call.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Mutex;

use serde_json::json;
use testkit::cli::{Config, run};
use testkit::exit;
use testkit::grpc::{field, frame};
use testkit::verify::{Service, WORK};
use testkit::{Behaviour, Envoy, FakeService, Reply, rule_for, unique_key};

use super::command;

/// Skips the checks that need a slow service.
const UNTIMED: &str = "--skip=hang-up,race";

/// A file with a body, and the command lines that send it.
struct Call(Config);

impl Call {
    fn decode(body: &[u8]) -> Self {
        let folder = Config::whole(json!({}));
        folder.put("call.bin", body);
        Self(folder)
    }

    fn curl(&self, addr: SocketAddr, path: &str) -> String {
        let file = self.0.path("call.bin");
        format!(
            "curl http://{addr}{path} -H 'content-type: application/grpc' -H 'x-account-id: alice' --data-binary @{}",
            file.display()
        )
    }
}

/// The scenarios share one Envoy, which has a rule for each.
#[tokio::test(flavor = "multi_thread")]
async fn a_protected_call_passes_and_an_unprotected_one_does_not() {
    let service = Service::start(command).await;
    // Each rule has its setting `grpc`, and covers the path of its name.
    let rules = [
        ("protect", "good"),
        ("pass", "passing"),
        ("reject", "refusing"),
    ]
    .map(|(grpc, name)| rule_for(name, json!({"grpc": grpc})));
    let plugin = json!({"store": {"shared_data": {}}, "rules": rules});
    let envoy = Envoy::builder()
        .workers(1)
        .plugin(plugin)
        .service_addr(service.service.addr())
        .grpc()
        .start()
        .await;
    service.service.on(
        "/good/Slow",
        Behaviour::func(async |_, _| Reply::grpc_echo().after(WORK)),
    );
    service
        .service
        .respond("/good/Fail", Reply::trailers_only(13, "broken"));
    let call = Call::decode(&frame(field(1, "amount=1")));

    assert_protected_call_passes(&service, &call, envoy.addr());
    assert_unprotected_calls_do_not_pass(&service, &call, envoy.addr());
}

/// With all options, nine checks pass. A refusal or failure is judged by its gRPC status.
fn assert_protected_call_passes(service: &Service, call: &Call, addr: SocketAddr) {
    let all = [
        "--distinct=x-execution",
        "COUNT",
        "--other-caller=x-account-id: bob",
        "--failing",
        &call.curl(addr, "/good/Fail"),
    ];
    let good = service.verify_timed(&call.curl(addr, "/good/Slow"), &all);
    good.has("retry", "pass", "messages and trailers")
        .has("other-body", "pass", "INVALID_ARGUMENT")
        .has("other-query", "skipped", "no query")
        .has("hang-up", "pass", "FAILED_PRECONDITION")
        .has("server-error", "pass", "INTERNAL")
        .ended(0, 6);
    assert_eq!(good.report["summary"]["pass"], 9, "{:#}", good.report);
    assert_eq!(
        good.report["evidence"],
        json!(["distinct", "count", "marker"])
    );
    // gRPC demands this header of each call.
    assert!(
        service
            .service
            .requests()
            .iter()
            .all(|seen| seen.header("te") == Some("trailers"))
    );
}

/// Under `grpc: pass` the retry runs again, and under `grpc: reject` nothing runs.
fn assert_unprotected_calls_do_not_pass(service: &Service, call: &Call, addr: SocketAddr) {
    service
        .verify(&call.curl(addr, "/passing/Create"), &[])
        .fails("retry", "ran again")
        .ended(exit::FINDINGS, 2);
    service
        .verify(&call.curl(addr, "/refusing/Create"), &[])
        .has("retry", "not-testable", "The rule needs")
        .ended(exit::FINDINGS, 0);
}

/// A server that replays the message of a known key. The path selects how its replay ends.
async fn lossy_server() -> FakeService {
    let (server, messages) = (FakeService::start().await, Mutex::new(HashMap::new()));
    let respond = move |seen: testkit::Seen, nth| {
        let key = seen.key().map(<[u8]>::to_vec);
        let message = messages
            .lock()
            .unwrap()
            .entry(key)
            .or_insert_with(|| field(1, unique_key()))
            .clone();
        let head = Reply::grpc()
            .header("idempotent-replayed", (nth > 1).to_string())
            .message(message);
        std::future::ready(match (seen.path.as_str(), nth) {
            // Each call ends with NOT_FOUND, and a message that the report must not repeat.
            ("/failing", _) => head.grpc_status(5).trailer("grpc-message", "no card 4111"),
            // The first call has a status and a further trailer. Its replay lacks that trailer, or
            // both.
            (_, 1) => head.grpc_status(0).trailer("x-cost", "1"),
            ("/status", _) => head.grpc_status(0),
            (_, _) => head,
        })
    };
    server.on("/", Behaviour::func(respond));
    server
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_is_judged_by_its_trailers_although_its_http_status_is_200() {
    let (service, server) = tokio::join!(Service::start(command), lossy_server());
    let call = Call::decode(&frame(field(1, "card 4111")));
    let also = format!("--also=http://{}", service.service.addr());
    let verify = |path| service.verify(&call.curl(server.addr(), path), &[UNTIMED, &also]);

    let failing = verify("/failing");
    failing.has("retry", "not-testable", "got NOT_FOUND").has(
        "second-proxy",
        "not-testable",
        "another authority",
    );
    assert!(
        failing.code == 1 && !failing.report.to_string().contains("card"),
        "{:#}",
        failing.report
    );
    verify("/status").has("retry", "fail", "differs in: trailers");
    verify("/nothing").has("retry", "fail", "200 without grpc-status");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_is_not_a_unary_call_is_not_sent() {
    let server = FakeService::start().await;
    // One message behind its prefix, one without the prefix, and two messages.
    let calls =
        [frame("a"), field(1, "no prefix"), frame("a").repeat(2)].map(|body| Call::decode(&body));
    let [good, bare, stream] = calls
        .each_ref()
        .map(|call| call.curl(server.addr(), "/shop.Payments/Create"));

    // Each row has the curl command, a flag of `verify`, and the error.
    #[rustfmt::skip]
    let rows = [
        (bare, UNTIMED, "give one message behind its prefix"),
        (stream, UNTIMED, "second message"),
        (format!("{good} --http1.1"), UNTIMED, "gRPC needs HTTP/2"),
        (format!("{good} -H 'host: shop.test'"), UNTIMED, "use --resolve"),
        (good.replace("application/grpc", "application/grpc-web"), UNTIMED, "gRPC-Web is not read"),
        (good.clone(), "--key-field=1", "send it in metadata"),
    ];
    for (curl, flag, says) in rows {
        run(&["verify", "--yes", "--curl", &curl, flag]).expect(exit::USAGE, says);
    }
    run(&["verify", "--dry-run", "--curl", &good])
        .expect(0, "A key in a field of the gRPC message is not replaced");
    assert!(server.requests().is_empty());
}

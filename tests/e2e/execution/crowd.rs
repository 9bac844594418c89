//! As many running executions as a worker has room for, each with its own connection to the
//! execution listener.
//!
//! Envoy runs the shipped file of the Wasm module or of the native one. Both have one detached rule
//! for these payments, and an internal listener or a Unix socket as the execution listener.

use serde_json::{Value, json};

use testkit::scratch::Scratch;
use testkit::*;

use super::unusual::{NATIVE_FILE, WASM_FILE, move_socket};

const CALLERS: usize = 15;
const PAYMENTS_OF_A_CALLER: usize = 100;
const PAYMENTS: usize = CALLERS * PAYMENTS_OF_A_CALLER;
const CONNECTION_LIMIT: &str =
    "/overload_manager/resource_monitors/0/typed_config/max_active_downstream_connections";
/// The clients' connections, and a few of the admin interface.
const OTHER_FILES: usize = CALLERS + 10;

struct Payment {
    key: String,
    request: Request,
    stream: H2Stream,
}

fn bootstrap(file: &str, service: &FakeService) -> Value {
    let mut bootstrap = shipped(file, &[("payments", &[service.addr()])]);
    // On a busy machine, the service takes its time to accept so many connections.
    bootstrap["static_resources"]["clusters"][0]["connect_timeout"] = json!("30s");
    bootstrap
}

/// Each caller sends its payments on one connection. All are open before the first payment is sent.
async fn send_payments(envoy: &Envoy) -> Vec<Payment> {
    let connections = all_at_once((0..CALLERS).map(|_| H2::connect(envoy.addr()))).await;
    let connections: Vec<_> = connections.into_iter().map(Result::unwrap).collect();
    envoy
        .wait_stat(
            "http.ingress.downstream_cx_active",
            CALLERS as u64,
            PATIENCE,
        )
        .await;

    let mut payments = Vec::new();
    for (caller, connection) in connections.iter().enumerate() {
        for _ in 0..PAYMENTS_OF_A_CALLER {
            let (key, request) = new_payment("/held");
            let request = request.account(format!("caller-{caller}"));
            let mut stream = connection.open(&request, false).await.unwrap();
            stream.send_rest(&request).await.unwrap();
            payments.push(Payment {
                key,
                request,
                stream,
            });
        }
    }

    payments
}

/// How many file descriptors Envoy has open.
fn open_files(envoy: &Envoy) -> usize {
    std::fs::read_dir(format!("/proc/{}/fd", envoy.pid()))
        .unwrap()
        .count()
}

/// `files_of_a_payment` is how many file descriptors a running payment may take.
async fn assert_all_run_at_once(
    mut bootstrap: Value,
    service: &FakeService,
    files_of_a_payment: usize,
) {
    // Envoy accepts only 100 connections of clients. The executions' 1,500 must not count as such.
    *bootstrap.pointer_mut(CONNECTION_LIMIT).unwrap() = json!(100);
    let envoy = Envoy::shipped(bootstrap).native(false).start().await;
    let idle_files = open_files(&envoy);

    let barrier = service.hold("/held");
    let payments = send_payments(&envoy).await;
    barrier.wait_arrived(PAYMENTS, PATIENCE).await;
    let taken_files = open_files(&envoy) - idle_files;
    assert!(
        taken_files <= PAYMENTS * files_of_a_payment + OTHER_FILES,
        "{taken_files} files"
    );

    // A new client can still connect while they run.
    assert!(ask(&envoy, Protocol::Http1, &Request::get("/")).await.ran());

    barrier.open();
    for mut payment in payments {
        let response = payment.stream.response().await.unwrap();
        assert!(response.ran(), "{response:?}");
        assert_eq!(service.executions_of(&payment.key), 1);
    }

    // Each execution has had a connection of its own, and none stays open.
    eventually(
        "the connections to the execution listener have closed",
        async || {
            envoy
                .stat("cluster.idempotency-execute.upstream_cx_active")
                .await
                == 0
        },
    )
    .await;
    assert_eq!(
        envoy
            .stat("cluster.idempotency-execute.upstream_cx_total")
            .await,
        PAYMENTS as u64
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn fifteen_hundred_payments_run_at_once_on_one_worker() {
    let service = FakeService::start().await;

    // A payment's only file is its connection to the service.
    assert_all_run_at_once(bootstrap(WASM_FILE, &service), &service, 1).await;
}

/// These tests need the native module.
mod native_only {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_native_module_protects_fifteen_hundred_payments_at_once() {
        let service = FakeService::start().await;
        let folder = Scratch::new();
        let mut bootstrap = bootstrap(NATIVE_FILE, &service);
        move_socket(&mut bootstrap, &folder);

        // A payment takes three files: its connection to the service, and both ends of its
        // connection to the execution listener's socket.
        assert_all_run_at_once(bootstrap, &service, 3).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_native_module_protects_a_payment_that_finds_the_backlog_of_its_socket_full() {
        let service = FakeService::start().await;
        let folder = Scratch::new();
        let mut bootstrap = bootstrap(NATIVE_FILE, &service);
        move_socket(&mut bootstrap, &folder);
        // The second listener is the execution listener.
        bootstrap["static_resources"]["listeners"][1]["tcp_backlog_size"] = json!(1);
        let envoy = Envoy::shipped(bootstrap).native(false).start().await;

        // A payment either runs, or is refused and hasn't run.
        let mut refused = Vec::new();
        for mut payment in send_payments(&envoy).await {
            let response = payment.stream.response().await.unwrap();
            assert_eq!(
                service.executions_of(&payment.key),
                usize::from(response.ran()),
                "{response:?}"
            );
            if !response.ran() {
                assert_eq!(response.kind(), refusal(503, "execution-unavailable"));
                refused.push(payment);
            }
        }
        assert!(!refused.is_empty(), "the backlog was never full");

        // A refused payment's key is free, so its retry runs.
        for payment in refused {
            assert!(ask(&envoy, Protocol::Http1, &payment.request).await.ran());
            assert_eq!(service.executions_of(&payment.key), 1);
        }
    }
}

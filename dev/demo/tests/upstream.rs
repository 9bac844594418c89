//! `make run UPSTREAM=HOST:PORT` puts the demo in front of a user's own service, and keeps its
//! records over a crash.

#![allow(clippy::unwrap_used, missing_docs, reason = "a test ends by panicking")]

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use testkit::provided::built;
use testkit::{
    Barrier, Behaviour, Client, FakeService, PATIENCE, Port, Process, Protocol, envoy, eventually,
    new_payment, poll_until, send_once, unique_key,
};

/// Twice the default `lock_ttl`.
const AFTER_THE_LEASE: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_was_running_at_a_crash_does_not_run_again() {
    // The demo starts the command that lies beside it.
    built("IDEMPOTENCY_MODULE", "build-demo", "dist/idempotency.wasm");
    let (fake_service, port, folder) = (
        FakeService::start().await,
        Port::new(),
        tempfile::tempdir().unwrap(),
    );

    // The demo is killed while the service holds the payment.
    fake_service.on("/pay", Behaviour::first_waits(&Barrier::new()));
    let (key, request) = new_payment("/pay");
    let mut process = start_demo(folder.path(), &fake_service, &port).await;
    let _pending = Client::connect(port.addr(), Protocol::Http1)
        .await
        .start(&request)
        .await
        .unwrap();
    fake_service.wait_executions_of(&key, 1, PATIENCE).await;
    process.kill();
    eventually("Envoy ends", async || {
        TcpStream::connect(port.addr()).is_err()
    })
    .await;

    // After a restart, the retry gets 409 until the lease ends, and then 424.
    let _process = start_demo(folder.path(), &fake_service, &port).await;
    let status = poll_until(AFTER_THE_LEASE, "the lease ends", async || {
        let response = send_once(port.addr(), Protocol::Http1, &request)
            .await
            .ok()?;
        (response.status != 409).then_some(response.status)
    });
    assert_eq!((status.await, fake_service.executions_of(&key)), (424, 1));
}

/// Starts the demo in `folder`, where it keeps its records, and waits until it listens.
async fn start_demo(folder: &Path, fake_service: &FakeService, port: &Port) -> Process {
    let mut demo = Command::new(env!("CARGO_BIN_EXE_demo"));
    demo.current_dir(folder)
        .env_clear()
        .env("TMPDIR", folder)
        .env("ENVOY_PATH", envoy::binary());
    demo.env("UPSTREAM", fake_service.addr().to_string())
        .env("PORT", port.number().to_string());
    let process = Process::start(demo, folder.join(unique_key()));
    eventually("the command listens", async || {
        process.output().contains("listening on")
    })
    .await;
    process
}

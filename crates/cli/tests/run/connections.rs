//! Connections that send nothing, or too little.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use testkit::cli::{Running, after_script, url};
use testkit::scratch::Scratch;
use testkit::{FakeService, PATIENCE, Protocol, Request, Tls, eventually, new_payment, send_once};

#[tokio::test(flavor = "multi_thread")]
async fn the_connection_limit_follows_the_open_file_limit_and_is_logged() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let arguments = [
        "run",
        "--upstream",
        &url(&service),
        "--listen",
        "0",
        "--scope",
        "shared",
    ];

    // `run` keeps 256 files for itself, and counts two for each client: (456 - 256) / 2 = 100.
    let running =
        Running::from_command(after_script(scratch.path(), "ulimit -n 456", &arguments)).await;
    // 120 idle connections are more than that limit.
    let idle: Vec<_> = (0..120)
        .map(|_| TcpStream::connect(running.addr).unwrap())
        .collect();
    running
        .wait_output("100 connections are open, which is the limit")
        .await;

    // Once those connections are gone, there is room again.
    drop(idle);
    let (key, payment) = new_payment("/pay");
    eventually("a new client is served", async || {
        send_once(running.addr, Protocol::Http1, &payment)
            .await
            .is_ok_and(|answer| answer.status == 200)
    })
    .await;
    assert_eq!(service.executions_of(&key), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn partial_headers_do_not_delay_a_stop_and_a_silent_tls_client_times_out() {
    // The first instance has TLS, and a client that never begins its handshake. It is checked last,
    // so that its time limit runs meanwhile.
    let (service, tls) = (FakeService::start().await, Tls::new("DNS:localhost"));
    let options = [
        "--scope",
        "shared",
        "--tls-cert",
        &tls.certificate(),
        "--tls-key",
        &tls.key(),
    ];
    let secure = Running::start(&url(&service), &options).await;
    let mut silent = TcpStream::connect(secure.addr).unwrap();

    assert_half_a_head_does_not_hold_up_a_stop(&service).await;

    // Reading 0 bytes means that the first instance has closed the silent connection.
    silent.set_read_timeout(Some(PATIENCE)).unwrap();
    assert_eq!(silent.read(&mut [0]).map_err(|error| error.kind()), Ok(0));
}

/// A second `run` has a client that sends half a request line. A stop that waited for that client
/// would take the 10 minutes of `--timeout`.
async fn assert_half_a_head_does_not_hold_up_a_stop(service: &FakeService) {
    let mut running =
        Running::start(&url(service), &["--scope", "shared", "--timeout", "10m"]).await;
    let mut slow = TcpStream::connect(running.addr).unwrap();
    slow.write_all(b"GET / HT").unwrap();
    assert!(running.ask(&Request::get("/")).await.ran());
    running.signal(libc::SIGTERM);
    assert_eq!(
        (running.exit_code().await, service.requests().len()),
        (Some(0), 1)
    );
}

//! `idempotency drain` on unusual admin interfaces, and what `--dry-run` says about them.

use std::net::SocketAddr;

use serde_json::{Value, json};
use testkit::envoy::binary_version;
use testkit::exit;
use testkit::{PATIENCE, Port, Protocol, cli};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::TcpStream;

use super::drain::{kept_connection, payment};
use super::drain_shop::{DrainFixture, list, manager};
use super::manual;

/// What the manual of 0.8.0 asks for, without `/quitquitquit`.
const NEEDED_PATHS: [&str; 5] = [
    "/server_info",
    "/config_dump",
    "/clusters",
    "/stats",
    "/drain_listeners",
];

/// The checks share one Envoy, whose admin interface is a Unix socket.
#[tokio::test]
async fn a_unix_socket_and_a_colon_in_the_stat_prefix_work() {
    let mut shop = DrainFixture::start(|file| {
        file["admin"]["address"] = json!({"pipe": {"path": "admin.sock"}});
        manager(&mut list(file, "listeners")[0])["stat_prefix"] = json!("shop:443");
    })
    .await;
    let address = format!("unix:{}/admin.sock", shop.workplace.path().display());

    assert_dry_run_changes_nothing(&shop, &address).await;
    assert_shadow_reads_the_metrics(&shop, &address).await;
    assert_drain_waits_for_a_payment(&mut shop, &address).await;
}

/// A dry run lists the requests that a drain would send, and the listener still serves.
async fn assert_dry_run_changes_nothing(shop: &DrainFixture, address: &str) {
    let dry_run = cli::command(&["drain", address, "--stop", "--dry-run"]);
    let output = shop.expect(dry_run, 0, "ready: nothing was changed").await;
    assert!(
        output.contains("POST /healthcheck/fail, POST /drain_listeners, POST /quitquitquit"),
        "{output}"
    );
    shop.assert_serves("ingress").await;
}

/// `shadow` reaches the socket too. It finds no evidence, because no rule is in shadow mode.
async fn assert_shadow_reads_the_metrics(shop: &DrainFixture, address: &str) {
    let shadow = cli::command(&["shadow", address]);
    shop.expect(shadow, exit::FINDINGS, "NO EVIDENCE").await;
}

async fn assert_drain_waits_for_a_payment(shop: &mut DrainFixture, address: &str) {
    let barrier = shop.workplace.ledger().hold("/payments/held");
    let client = kept_connection(&shop.proxy, Protocol::Http1).await;
    let request = payment("/payments/held");
    let pending = client.start(&request).await.unwrap();
    barrier.wait_arrived(1, PATIENCE).await;

    let during_the_drain = async {
        shop.wait_closed().await;
        barrier.open();
        assert!(pending.finish().await.unwrap().ran());
    };
    let drain = cli::command(&["drain", address, "--stop"]);
    let says = "drained: no request is running, and Envoy has stopped\n";
    tokio::join!(shop.expect(drain, 0, says), during_the_drain);

    shop.restart().await;
    // The retry gets 200, and the payment has run once.
    assert_eq!(shop.retry(&request).await, (200, 1));
}

#[tokio::test]
async fn hidden_counters_are_not_taken_for_no_failure() {
    let hidden = json!({"exclusion_list": {"patterns": [{"suffix": "retained.reset"}]}});
    let shop =
        DrainFixture::start(|file| file["stats_config"] = json!({"stats_matcher": hidden})).await;

    let says = "your stats_matcher hides wasmcustom.idempotency.retained.reset";
    shop.drain(&["--dry-run"], 0, says).await;
    shop.drain(&["--json"], 0, "\"failed_records\": null").await;
}

#[tokio::test]
async fn allow_paths_is_named_before_anything_changes() {
    if binary_version() < [1, 37, 0] {
        return println!("this Envoy has no allow_paths");
    }
    let mut exact_paths = allow_paths("exact");
    // The fixture polls this path to learn that Envoy has started.
    exact_paths.push(json!({"exact": "/stats?filter=_manager"}));
    let (exact, prefixes) = tokio::join!(
        DrainFixture::start(|file| file["admin"]["allow_paths"] = json!(exact_paths)),
        DrainFixture::start(|file| file["admin"]["allow_paths"] = json!(allow_paths("prefix"))),
    );

    for flags in [&["--stop", "--dry-run"][..], &["--stop"]] {
        let says = "allows /drain_listeners only without a query string";
        exact.drain(flags, exit::UNREACHABLE, says).await;
        prefixes
            .drain(flags, exit::UNREACHABLE, "add `prefix: /quitquitquit`")
            .await;
    }
    exact.assert_serves("ingress").await;
    prefixes.assert_serves("ingress").await;

    // Without `--stop`, the prefixes are enough.
    prefixes
        .drain(&[], 0, "allow_paths doesn't include /healthcheck/fail")
        .await;
    prefixes.wait_closed().await;
}

#[tokio::test]
async fn the_advised_entry_for_the_runtime_lets_nobody_change_it() {
    if binary_version() < [1, 37, 0] {
        return println!("this Envoy has no allow_paths");
    }
    let mut entries = allow_paths("prefix");
    entries.push(json!({"prefix": "/healthcheck/fail"}));
    let shop = DrainFixture::start(|file| file["admin"]["allow_paths"] = json!(entries)).await;
    shop.drain(&["--dry-run"], 0, "add `exact: /runtime`").await;

    entries.push(json!({"exact": "/runtime"}));
    let shop = DrainFixture::start(|file| {
        file["admin"]["allow_paths"] = json!(entries);
        file["layered_runtime"] = json!({"layers": [{"name": "admin", "admin_layer": {}}]});
    })
    .await;
    let output = shop.drain(&["--dry-run"], 0, "ready").await;
    assert!(!output.contains("allow_paths"), "{output}");
    let change = shop.proxy.admin("POST", "/runtime_modify?key=1").await;
    assert_eq!(change, None);
}

/// `NEEDED_PATHS` as entries of `allow_paths` that match by `kind`.
fn allow_paths(kind: &str) -> Vec<Value> {
    NEEDED_PATHS.map(|path| json!({kind: path})).into()
}

#[tokio::test]
async fn a_stop_that_does_not_reach_envoy_is_reported_as_failed() {
    let mut shop = DrainFixture::start(|_| {}).await;
    let refusal = "HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n";

    // The request to stop gets no answer at all, or a refusal.
    for (answer, says) in [
        ("", "is drained, but may not have stopped"),
        (
            refusal,
            "was not stopped (POST /quitquitquit: http status: 403)",
        ),
    ] {
        let port = Port::new();
        let mut drain = manual::drain_command(port.addr(), 30);
        drain.arg("--stop");
        let tunnel = start_tunnel(port, shop.proxy.admin_addr(), answer);

        shop.expect(drain, exit::UNREACHABLE, says).await;
        tunnel.await.unwrap();
        assert_eq!(shop.proxy.process().exited(), None);
    }
}

/// Forwards connections to `admin` until it sees `POST /quitquitquit`. It answers that request
/// itself with `answer`, and closes its port.
fn start_tunnel(
    port: Port,
    admin: SocketAddr,
    answer: &'static str,
) -> tokio::task::JoinHandle<()> {
    let listener = port.listen();

    tokio::spawn(async move {
        loop {
            let (mut client, _) = listener.accept().await.unwrap();
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(client.read_u8().await.unwrap());
            }
            if head.starts_with(b"POST /quitquitquit") {
                return client.write_all(answer.as_bytes()).await.unwrap();
            }

            let mut envoy = TcpStream::connect(admin).await.unwrap();
            envoy.write_all(&head).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut envoy).await });
        }
    })
}

#[tokio::test]
async fn a_frozen_envoy_is_not_taken_for_a_wrong_address() {
    let mut shop = DrainFixture::start(|_| {}).await;

    shop.proxy.process().pause();
    let output = shop
        .drain(&["--stop"], exit::UNREACHABLE, "Envoy may be frozen")
        .await;
    shop.proxy.process().resume();

    assert!(output.contains("nothing was changed"), "{output}");
    shop.assert_serves("ingress").await;
}

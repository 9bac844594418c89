//! `run` as a service: its probes, its certificate, its stop, and its lines about uncovered
//! requests and buffered streams.

use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use serde_json::json;
use testkit::cli::{Running, run_in, url};
use testkit::exit;
use testkit::files::read;
use testkit::scratch::Scratch;
use testkit::{
    Client, End, FakeService, H1, Protocol, RawReply, RawService, Reply, Request, Tls, eventually,
    new_payment, send_once,
};

/// Makes a TLS handshake that trusts only the certificate of `tls`. Returns the protocol that the
/// server chooses, or `None` if the handshake fails.
fn handshake(addr: SocketAddr, tls: &Tls) -> Option<Vec<u8>> {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(tls.certificate()).unwrap())
        .unwrap();
    let builder = ClientConfig::builder_with_provider(idempotency_transport::tls::provider());
    let mut config = builder
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let mut connection =
        ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
    connection
        .complete_io(&mut TcpStream::connect(addr).unwrap())
        .ok()?;
    connection.alpn_protocol().map(<[u8]>::to_vec)
}

/// The stages share one `run`, which watches `chain.pem` and `key.pem`.
#[tokio::test(flavor = "multi_thread")]
async fn a_renewed_certificate_is_served_once_its_key_is_there_too() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let [old, new] = ["DNS:localhost"; 2].map(Tls::new);
    // The certificate is a plain file, and the key is a link.
    let (chain, key) = (
        scratch.put("chain.pem", &read(old.certificate())),
        scratch.path().join("key.pem"),
    );
    std::os::unix::fs::symlink(old.key(), &key).unwrap();
    let running = Running::init(
        scratch.path(),
        &url(&service),
        &["--tls-cert", "chain.pem", "--tls-key", "key.pem"],
    )
    .await;
    assert!(
        running.events("listening")[0]["url"]
            .as_str()
            .unwrap()
            .starts_with("https://")
    );
    assert_eq!(handshake(running.addr, &old).as_deref(), Some(&b"h2"[..]));

    // The new certificate comes first, and doesn't fit the old key.
    std::fs::write(chain, read(new.certificate())).unwrap();
    running
        .wait_output("the previous certificate stays in use: key.pem: it is not the key")
        .await;
    assert!(handshake(running.addr, &old).is_some());

    // Then its key comes.
    std::fs::remove_file(&key).unwrap();
    std::os::unix::fs::symlink(new.key(), &key).unwrap();
    eventually("the new certificate is served", async || {
        handshake(running.addr, &new).is_some()
    })
    .await;
    assert!(handshake(running.addr, &old).is_none());
    running.wait_output("renewed").await;

    assert_broken_chains_are_not_served(&running, &scratch, &old, &new).await;
}

/// `run` serves `new` already, and keeps it when `chain.pem` gets a broken second certificate.
async fn assert_broken_chains_are_not_served(
    running: &Running,
    scratch: &Scratch,
    old: &Tls,
    new: &Tls,
) {
    // The line break between the two certificates is missing, which `run` itself notices.
    let whole = read(new.certificate());
    scratch.put(
        "chain.pem",
        &[whole.trim_end(), &read(old.certificate())].concat(),
    );
    running.wait_output("stays in use: chain.pem: line ").await;
    run_in(scratch.path(), &["validate"]).expect(exit::FINDINGS, "a line break is missing");

    // The second certificate has valid PEM markers but invalid content, which only Envoy notices.
    scratch.put(
        "chain.pem",
        &format!("{whole}-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"),
    );
    running
        .wait_output("stays in use: Envoy has refused the new one")
        .await;
    assert!(running.events("renewed").len() == 1 && handshake(running.addr, new).is_some());
}

/// The four checks share one `run`, and the third one stops it.
#[tokio::test(flavor = "multi_thread")]
async fn the_probes_follow_a_stop_that_says_what_it_waits_for() {
    let service = FakeService::start().await;
    let arguments = [
        "--scope",
        "shared",
        "--path",
        "/pay",
        "--admin-listen",
        "0",
        "--json",
    ];
    let mut running = Running::start(&url(&service), &arguments).await;

    assert_admin_interface_is_hidden(&running).await;
    assert_metrics_count_only_covered_requests(&running, &service).await;
    assert_alive_but_not_ready_during_a_stop(&mut running, &service).await;
    assert_repeated_requests_got_one_note(&running);
}

/// The port of the probes serves no path of Envoy's admin interface.
async fn assert_admin_interface_is_hidden(running: &Running) {
    let probes = running.probes();
    let probe =
        async |request: Request| send_once(probes, Protocol::Http1, &request).await.unwrap();

    for (path, status) in [
        ("/healthz", 200),
        ("/readyz", 200),
        ("/stats", 404),
        ("/config_dump", 404),
        ("/metrics/../quitquitquit", 404),
    ] {
        assert_eq!(probe(Request::get(path)).await.status, status, "{path}");
    }
    assert_eq!(probe(Request::post("/quitquitquit")).await.status, 405);
}

/// Sends three uncovered requests to `/login`, and three covered ones to `/pay/events`, whose
/// response is an event stream. The metric counts the covered three.
async fn assert_metrics_count_only_covered_requests(running: &Running, service: &FakeService) {
    service.respond(
        "/pay/events",
        Reply::ok("data: 1\n\n").header("content-type", "text/event-stream; charset=utf-8"),
    );
    for _ in 0..3 {
        assert!(
            running
                .ask(&Request::post("/login?token=s3cret"))
                .await
                .ran()
        );
        assert!(running.ask(&new_payment("/pay/events").1).await.ran());
    }

    let metrics = running.probe("/metrics").await.text();
    assert!(
        metrics
            .lines()
            .any(|line| line.starts_with("idempotency_executed") && line.ends_with(" 3")),
        "{metrics}"
    );
}

/// The stop waits for an execution whose client has left. Meanwhile only `/readyz` fails.
async fn assert_alive_but_not_ready_during_a_stop(running: &mut Running, service: &FakeService) {
    let (barrier, (key, slow)) = (service.hold("/pay/slow"), new_payment("/pay/slow"));
    running.begin(service, &slow).await.abort();

    running.signal(libc::SIGTERM);
    eventually("the execution is named", async || {
        running
            .events("waiting")
            .iter()
            .any(|event| event["executions"] == 1)
    })
    .await;
    assert_eq!(running.probe("/healthz").await.status, 200);
    assert_eq!(running.probe("/readyz").await.status, 503);

    barrier.open();
    assert_eq!(
        (running.exit_code().await, service.executions_of(&key)),
        (Some(0), 1)
    );
}

/// `/login` and `/pay/events` were requested three times each. Each has one note, without the
/// query. `more` counts the notes that were left out since the previous one, so the first note has
/// 0.
fn assert_repeated_requests_got_one_note(running: &Running) {
    for (event, path) in [("uncovered", "/login"), ("buffered_stream", "/pay/events")] {
        assert_eq!(
            running.events(event),
            [json!({ "event": event, "path": path, "more": 0 })]
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_counts_streams_apart_from_downloads_and_waits_for_the_end_of_neither() {
    // Each response stops after one byte, and never ends.
    let service = RawService::start_with(|seen, _| {
        let head = match &*seen.path {
            "/socket" => "101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: upgrade",
            "/events" => "200 OK\r\nContent-Type: text/event-stream",
            _ => "200 OK\r\nContent-Length: 2",
        };
        RawReply::new(format!("HTTP/1.1 {head}\r\n\r\na"), End::HangForever)
    })
    .await;
    let mut running = Running::start(
        &service.addr().to_string(),
        &["--scope", "shared", "--timeout", "1h", "--json"],
    )
    .await;
    let mut socket = H1::connect(running.addr).await.unwrap();
    socket
        .write_request(
            &Request::get("/socket")
                .header("connection", "upgrade")
                .header("upgrade", "websocket"),
        )
        .await
        .unwrap();
    let begin = async |path| {
        let mut pending = Client::connect(running.addr, Protocol::Http1)
            .await
            .start(&Request::get(path))
            .await
            .unwrap();
        pending.head().await.unwrap();
        pending
    };
    let (_events, _download) = (begin("/events").await, begin("/download").await);

    // The WebSocket and the events are the two streams, and the download is the one request.
    running.signal(libc::SIGTERM);
    let waiting = json!({ "event": "waiting", "executions": 0, "unstored": 0, "releases": 0, "requests": 1, "streams": 2 });
    eventually("the stop counts two streams and one request", async || {
        running.events("waiting").contains(&waiting)
    })
    .await;
    assert_eq!(running.exit_code().await, Some(0));
}

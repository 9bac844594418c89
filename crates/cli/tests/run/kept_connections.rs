//! `run` reuses its connections to the execution listener, through which a detached request reaches
//! the service. If such a connection closed just as a request was sent on it, the request would
//! count as failed although it never ran, and its retries would get 424.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use testkit::cli::{Running, url};
use testkit::client::h1::encode;
use testkit::files::read;
use testkit::grpc::new_call;
use testkit::scratch::Scratch;
use testkit::{
    Barrier, FakeService, PATIENCE, Protocol, Reply, Request, Tls, eventually, new_payment,
    send_once, unique_key,
};
use tokio::task::spawn_blocking;

const CLIENTS: usize = 8;
const PAYMENTS_BETWEEN_CHANGES: u64 = 100;
/// This and the next two are Envoy's counters of the cluster that leads to the execution listener.
const REQUESTS: &str = "cluster.idempotency-execute.upstream_rq_total";
const CONNECTIONS: &str = "cluster.idempotency-execute.upstream_cx_total";
const CLOSED: &str = "cluster.idempotency-execute.upstream_cx_destroy";

/// Eight clients pay without a pause, while `run` reloads, renews its certificate and stops.
#[tokio::test(flavor = "multi_thread")]
async fn each_key_runs_once_through_reloads_renewals_and_a_stop() {
    let fixture = TlsFixture::new().await;
    let mut running = fixture.start().await;
    let clients: Vec<_> = (0..CLIENTS)
        .map(|_| fixture.connect(&running))
        .map(|client| spawn_blocking(|| client.pay_until_refused()))
        .collect();

    change_rules_and_certificate_twice(&fixture, &running).await;

    // Each late client sends its head before the stop and its body during it, so it runs during it.
    let mut late: Vec<_> = (0..CLIENTS)
        .map(|_| (fixture.connect(&running), unique_key()))
        .collect();
    for (client, key) in &mut late {
        client.send_head(key);
    }
    // This one sends its body last, which keeps Envoy alive until its counters have been read.
    let (mut last, last_key) = late.pop().unwrap();
    wait_for_payments(&running).await;
    running.signal(libc::SIGTERM);

    // The stop ends each client. Its last key is the one that was refused.
    let mut keys = Vec::new();
    let mut refused = Vec::new();
    for client in clients {
        keys.extend(client.await.unwrap());
        refused.extend(keys.last().cloned());
    }
    for (mut client, key) in late {
        assert_eq!(client.send_body(), 200);
        keys.push(key);
    }

    // Hundreds of payments have shared a few connections, and none of those has closed.
    assert!(stat(&running, CONNECTIONS).await < PAYMENTS_BETWEEN_CHANGES);
    assert_eq!(stat(&running, CLOSED).await, 0);
    assert_eq!(last.send_body(), 200);
    keys.push(last_key);
    assert_eq!(running.exit_code().await, Some(0));

    assert_refused_keys_run_after_a_restart(&fixture, &refused).await;
    for key in &keys {
        assert_eq!(fixture.service.executions_of(key), 1);
    }
}

/// Payments pass before each change.
async fn change_rules_and_certificate_twice(fixture: &TlsFixture, running: &Running) {
    for version in 1..=2 {
        wait_for_payments(running).await;
        fixture.write(version);
        eventually("the rules and the certificate are new", async || {
            ["reloaded", "renewed"].map(|name| running.events(name).len()) == [version; 2]
        })
        .await;
    }
}

/// No key that was refused at the stop is blocked.
async fn assert_refused_keys_run_after_a_restart(fixture: &TlsFixture, refused: &[String]) {
    let running = fixture.start().await;
    let mut client = fixture.connect(&running);
    for key in refused {
        assert_eq!(client.pay(key).unwrap(), 200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_payment_waits_behind_a_call_whose_204_has_not_ended() {
    let service = FakeService::start().await;
    let arguments = ["--scope", "shared", "--grpc", "--timeout", "10m"];
    let running = Running::start(&url(&service), &arguments).await;
    // The barrier never opens, so the service sends the head and never ends its response.
    let reply = Reply::status(204).no_content_length().wait(&Barrier::new());
    service.respond("/shop.Payments/Pay", reply);

    // Both requests use one connection, so that one worker of Envoy gets both.
    let mut client = testkit::Client::connect(running.addr, Protocol::Http2).await;
    let (call_key, call) = new_call("/shop.Payments/Pay");
    let (key, payment) = new_payment("/pay");
    client.send(&call).await.unwrap();
    let response = client.send(&payment).await;

    assert_eq!(service.executions_of(&call_key), 1);
    assert_eq!(service.executions_of(&key), 1);
    assert!(response.unwrap().ran());
}

/// A service, and the files of a `run` with TLS whose records outlive it.
struct TlsFixture {
    service: FakeService,
    scratch: Scratch,
    certificates: [Tls; 2],
}

impl TlsFixture {
    async fn new() -> Self {
        let fixture = Self {
            service: FakeService::start().await,
            scratch: Scratch::new(),
            certificates: ["DNS:localhost"; 2].map(Tls::new),
        };

        fixture.write(0);
        fixture
    }

    /// Each version has the other certificate and a new `execute_timeout`, which changes both the
    /// filter's configuration and Envoy's routes.
    fn write(&self, version: usize) {
        let tls = &self.certificates[version % 2];
        let rules = format!(
            "rules: [{{ name: pay, scope: shared, execution: detached, execute_timeout: {}s }}]",
            30 + version
        );

        for (name, text) in [
            ("rules.yaml", rules),
            ("chain.pem", read(tls.certificate())),
            ("key.pem", read(tls.key())),
        ] {
            let draft = self.scratch.put("draft", &text);
            std::fs::rename(draft, self.scratch.path().join(name)).unwrap();
        }
    }

    async fn start(&self) -> Running {
        let arguments = "--config rules.yaml --store ./records.db --tls-cert chain.pem \
                         --tls-key key.pem --admin 127.0.0.1:0 --json";
        let arguments: Vec<_> = arguments.split(' ').collect();

        Running::start_with(&url(&self.service), &arguments, |command| {
            command.current_dir(self.scratch.path());
        })
        .await
    }

    fn connect(&self, running: &Running) -> Client {
        let mut roots = RootCertStore::empty();
        for tls in &self.certificates {
            let certificate = CertificateDer::from_pem_file(tls.certificate()).unwrap();
            roots.add(certificate).unwrap();
        }
        let provider = idempotency_transport::tls::provider();
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();

        let tls = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
        let socket = TcpStream::connect(running.addr).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        Client(BufReader::new(StreamOwned::new(tls, socket)))
    }
}

/// A blocking client of HTTP/1.1 over TLS.
struct Client(BufReader<StreamOwned<ClientConnection, TcpStream>>);

impl Client {
    /// Returns its keys. All but the last have got 200.
    fn pay_until_refused(mut self) -> Vec<String> {
        let mut keys = Vec::new();
        loop {
            let key = unique_key();
            let status = self.pay(&key);
            keys.push(key);
            if !matches!(status, Ok(200)) {
                return keys;
            }
        }
    }

    fn pay(&mut self, key: &str) -> io::Result<u16> {
        self.send(&encode(&Request::payment(key)))
    }

    /// Returns once Envoy has read the head of a payment whose body is one byte.
    fn send_head(&mut self, key: &str) {
        let request = Request::payment(key).header("expect", "100-continue");
        let mut bytes = encode(&request.body("1"));
        bytes.pop();
        assert_eq!(self.send(&bytes).unwrap(), 100);
    }

    fn send_body(&mut self) -> u16 {
        self.send(b"1").unwrap()
    }

    /// Returns the status of the next response.
    fn send(&mut self, bytes: &[u8]) -> io::Result<u16> {
        self.0.get_mut().write_all(bytes)?;

        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if self.0.read_line(&mut head)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }

        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        self.0.read_exact(&mut vec![0; length.unwrap_or(0)])?;
        let status = head.split(' ').nth(1).unwrap();
        Ok(status.parse().unwrap())
    }
}

/// Waits for `PAYMENTS_BETWEEN_CHANGES` further executions.
async fn wait_for_payments(running: &Running) {
    let goal = stat(running, REQUESTS).await + PAYMENTS_BETWEEN_CHANGES;
    eventually("payments", async || stat(running, REQUESTS).await >= goal).await;
}

/// Reads one of Envoy's counters from its admin interface.
async fn stat(running: &Running, name: &str) -> u64 {
    let address = read(running.folder().unwrap().join("admin-address"));
    let admin: SocketAddr = address.trim().parse().unwrap();
    let request = Request::get(&format!("/stats?filter={name}$"));
    let line = send_once(admin, Protocol::Http1, &request)
        .await
        .unwrap()
        .text();

    // The line is `NAME: VALUE`.
    line.rsplit(' ').next().unwrap().trim().parse().unwrap()
}

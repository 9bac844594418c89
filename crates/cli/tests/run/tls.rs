//! `run` with TLS to the service and to Redis.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::sync::{Arc, Mutex, mpsc};

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned, SupportedProtocolVersion};
use testkit::cli::Running;
use testkit::files::read;
use testkit::scratch::Scratch;
use testkit::{PATIENCE, Redis, Request, Tls, new_payment, poll_until};

/// A service with TLS whose certificate can be changed.
struct Service {
    port: u16,
    config: Arc<Mutex<Arc<ServerConfig>>>,
    /// The server name and the head of each request.
    requests: mpsc::Receiver<(Option<String>, Vec<String>)>,
}

/// A server's configuration with this certificate.
fn presenting(tls: &Tls) -> Arc<ServerConfig> {
    presenting_under(tls, rustls::DEFAULT_VERSIONS)
}

fn presenting_under(
    tls: &Tls,
    versions: &[&'static SupportedProtocolVersion],
) -> Arc<ServerConfig> {
    let chain = vec![CertificateDer::from_pem_file(tls.certificate()).unwrap()];
    let builder = ServerConfig::builder_with_provider(idempotency_transport::tls::provider());
    let builder = builder
        .with_protocol_versions(versions)
        .unwrap()
        .with_no_client_auth();
    Arc::new(
        builder
            .with_single_cert(chain, PrivateKeyDer::from_pem_file(tls.key()).unwrap())
            .unwrap(),
    )
}

impl Service {
    /// It answers each request with 200, on a connection of its own.
    fn start(tls: &Tls) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let config = Arc::new(Mutex::new(presenting(tls)));
        let current = Arc::clone(&config);
        let (sender, requests) = mpsc::channel();

        std::thread::spawn(move || {
            for socket in listener.incoming() {
                let connection = ServerConnection::new(current.lock().unwrap().clone()).unwrap();
                let mut stream = StreamOwned::new(connection, socket.unwrap());
                let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                if !head.is_empty() {
                    sender
                        .send((stream.conn.server_name().map(str::to_owned), head))
                        .unwrap();
                    stream
                        .write_all(
                            b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n",
                        )
                        .unwrap();
                    let _ = std::io::copy(&mut stream, &mut std::io::sink());
                }
            }
        });

        Self {
            port,
            config,
            requests,
        }
    }
}

/// The checks share one `run`, which reaches both the service and Redis over TLS.
#[tokio::test(flavor = "multi_thread")]
async fn certificates_are_verified_and_a_password_from_echo_works_and_stays_secret() {
    // The service will present each of these. `run` trusts `own` and `of_another`, but
    // `of_another` is for another host name.
    let [own, untrusted, of_another] =
        ["DNS:localhost", "DNS:localhost", "DNS:other.test"].map(Tls::new);
    let (service, scratch) = (Service::start(&of_another), Scratch::new());
    let roots = scratch.put(
        "roots.pem",
        &(read(own.certificate()) + &read(of_another.certificate())),
    );

    // Redis wants a client certificate, and the user `idem`. Its password file ends with a line
    // break, as from `echo`.
    let of_redis = Tls::new("IP:127.0.0.1");
    let user = [
        "--tls-auth-clients",
        "yes",
        "--requirepass",
        "other",
        "--user",
        "idem",
        "on",
        ">sesame",
        "~*",
        "+@all",
    ];
    let _redis = Redis::start_with(&[&of_redis.arguments()[..], &user].concat()).await;

    let (address, password) = (
        format!("rediss://idem@{}", of_redis.addr()),
        scratch.put("password", "sesame\n"),
    );
    let (certificate, key) = (of_redis.certificate(), of_redis.key());
    #[rustfmt::skip]
    let arguments = [
        ["--scope", "header:x-account-id", "--redis", &address, "--redis-password-file", &password],
        ["--redis-ca", &certificate, "--redis-client-cert", &certificate, "--redis-client-key", &key],
    ];

    let authority = format!("localhost:{}", service.port);
    // `--timeout` shortens the time for which a request waits for a good certificate.
    let arguments = [arguments.as_flattened(), &["--console", "--timeout=3s"]].concat();
    let running = Running::start_with(&format!("https://{authority}"), &arguments, |command| {
        command
            .env("SSL_CERT_FILE", &roots)
            .env_remove("SSL_CERT_DIR");
    })
    .await;

    let request = new_payment("/pay").1;
    assert_certificates_are_refused(&running, &service, &request, [&of_another, &untrusted]).await;

    *service.config.lock().unwrap() = presenting(&own);
    // The short wait can end before the next probe is due.
    let first = poll_until(PATIENCE, "the service is reached", async || {
        let response = running.ask(&request).await;
        (response.status != 503).then_some(response)
    })
    .await;
    assert!(
        first.ran() && running.ask(&request).await.replays(&first),
        "{first:?}"
    );

    assert_one_request_named_the_service(&service, &authority);
    assert_console_reads_redis(&running).await;
    assert_password_is_not_exposed(&running);
}

/// The request gets 503 while the service presents either certificate, and `run` reports why.
async fn assert_certificates_are_refused(
    running: &Running,
    service: &Service,
    request: &Request,
    certificates: [&Tls; 2],
) {
    let authority = format!("localhost:{}", service.port);
    for wrong in certificates {
        *service.config.lock().unwrap() = presenting(wrong);
        assert_eq!(running.ask(request).await.status, 503);
    }
    running
        .wait_output(&format!("TLS with https://{authority} fails"))
        .await;
}

/// The service has got exactly one payment, with its own name in the handshake and in `Host`.
fn assert_one_request_named_the_service(service: &Service, authority: &str) {
    let requests = service.requests.try_iter();
    let payments = requests.filter(|(_, head)| !head[0].starts_with("OPTIONS "));
    let [(name, head)] = <[_; 1]>::try_from(payments.collect::<Vec<_>>()).unwrap();
    assert_eq!(name.as_deref(), Some("localhost"));
    assert!(head.contains(&format!("host: {authority}")), "{head:?}");
}

/// The console uses the same TLS settings and password, and finds the one payment.
async fn assert_console_reads_redis(running: &Running) {
    running
        .console()
        .await
        .overview()
        .await
        .expect(200, "1 completed");
}

/// The password is in no file of Envoy, nor in its command line or the output.
fn assert_password_is_not_exposed(running: &Running) {
    let files = std::fs::read_dir(running.folder().unwrap())
        .unwrap()
        .map(|entry| entry.unwrap().path());
    for path in files
        .filter(|path| path.is_file())
        .chain([running.envoy().join("cmdline")])
    {
        assert!(
            !String::from_utf8_lossy(&std::fs::read(&path).unwrap()).contains("sesame"),
            "{path:?}"
        );
    }
    assert!(!running.output().contains("sesame"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_with_a_key_of_p384_under_tls_1_2_is_reached() {
    let tls = Tls::on_curve("DNS:localhost", "P-384");
    let service = Service::start(&tls);
    *service.config.lock().unwrap() = presenting_under(&tls, &[&rustls::version::TLS12]);
    let upstream = format!("https://localhost:{}", service.port);
    let running = Running::start_with(&upstream, &["--scope", "shared"], |command| {
        command
            .env("SSL_CERT_FILE", tls.certificate())
            .env_remove("SSL_CERT_DIR");
    })
    .await;

    let request = new_payment("/pay").1;
    let first = running.ask(&request).await;
    assert!(
        first.ran() && running.ask(&request).await.replays(&first),
        "{first:?}"
    );
    assert_eq!(service.requests.try_iter().count(), 1);
}

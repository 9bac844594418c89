//! The native module's connections to Redis in a real Envoy: lost handshakes, stray replies, TLS
//! and passwords.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    missing_docs,
    reason = "a test ends by panicking"
)]

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use serde_json::{Value, json};
use testkit::*;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// A network path to Redis, which can lose requests or swap replies. A fault stays with each
/// connection that it has hit.
#[derive(Default)]
struct Path {
    /// What clients send is lost.
    drops: AtomicBool,
    /// The next array that Redis sends, and all later ones on its connection, are those of another
    /// command.
    strays: AtomicBool,
    /// The open connections that have never carried a byte.
    lost_handshakes: AtomicUsize,
}

impl Path {
    fn to(redis: SocketAddr) -> (Arc<Self>, Server) {
        let path = Arc::<Self>::default();
        let shared = Arc::clone(&path);
        (
            path,
            Server::start(Port::new().listen(), move |client| {
                Arc::clone(&shared).carry(client, redis)
            }),
        )
    }

    async fn carry(self: Arc<Self>, mut client: TcpStream, redis: SocketAddr) {
        let is_lost = usize::from(self.drops.load(SeqCst));
        self.lost_handshakes.fetch_add(is_lost, SeqCst);
        let mut server = TcpStream::connect(redis).await.unwrap();
        let (mut request, mut reply) = (vec![0; 65_536], vec![0; 65_536]);
        let (mut drops, mut strays) = (is_lost == 1, false);

        loop {
            tokio::select! {
                read = client.read(&mut request) => {
                    let Ok(size @ 1..) = read else { break };
                    drops |= self.drops.load(SeqCst);
                    if !drops {
                        let _ = server.write_all(&request[..size]).await;
                    }
                }
                read = server.read(&mut reply) => {
                    let Ok(size @ 1..) = read else { break };
                    let is_array = reply[0] == b'*';
                    strays |= is_array && self.strays.swap(false, SeqCst);
                    let _ = client.write_all(if strays && is_array { b"*2\r\n:1\r\n:1\r\n" } else { &reply[..size] }).await;
                }
            }
        }
        self.lost_handshakes.fetch_sub(is_lost, SeqCst);
    }
}

/// An Envoy with the native module and one worker, on these settings of `store.redis`.
fn builder(service: &FakeService, redis: Value) -> envoy::Builder {
    let mut plugin = plugin_with(json!({"lock_ttl": "40s"}));
    plugin["store"] = json!({"redis": redis});
    Envoy::builder()
        .native(true)
        .workers(1)
        .env("SSL_CERT_DIR", "")
        .plugin(plugin)
        .service_addr(service.addr())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_handshake_does_not_hold_up_the_next_one() {
    let (service, redis) = (FakeService::start().await, Redis::start().await);
    let (path, server) = Path::to(redis.addr());
    let envoy = builder(
        &service,
        json!({"url": format!("redis://{}", server.addr), "timeout": "800ms"}),
    );
    let envoy = envoy.start().await;
    first_payment(&envoy).await;

    // The path fails while a payment runs, so the module keeps reconnecting to store its result.
    let running = HeldRequest::start(&envoy, &service, Protocol::Http1, "/pay").await;
    path.drops.store(true, SeqCst);
    let (key, request, first) = running.finish().await;
    eventually("three attempts to connect are open at once", async || {
        path.lost_handshakes.load(SeqCst) >= 3
    })
    .await;

    path.drops.store(false, SeqCst);
    let replayed = async || ask(&envoy, Protocol::Http1, &request).await.replays(&first);
    eventually("the result is stored", replayed).await;
    assert_eq!(service.executions_of(&key), 1);
    eventually("the lost attempts are closed", async || {
        path.lost_handshakes.load(SeqCst) == 0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_with_a_stray_reply_is_replaced() {
    let (service, redis) = (FakeService::start().await, Redis::start().await);
    let (path, server) = Path::to(redis.addr());
    let envoy = builder(
        &service,
        json!({"url": format!("redis://{}", server.addr), "timeout": "8s"}),
    );
    let envoy = envoy.start().await;
    assert_runs_once(&envoy, &service, "/pay").await;

    // The next payment gets a reply that belongs to no command of it. `Path` then clears the flag.
    path.strays.store(true, SeqCst);
    assert_runs_once(&envoy, &service, "/pay").await;
    assert!(
        !path.strays.load(SeqCst),
        "the path has not replaced any reply"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_sentinel_does_not_delay_a_reconnect() {
    let (service, redis) = (FakeService::start().await, Redis::start().await);
    let (working, hung) = tokio::join!(
        redis::Sentinel::watching(&redis),
        redis::Sentinel::watching(&redis)
    );
    hung.pause();
    let urls = [&hung, &working].map(|sentinel| format!("redis://{}", sentinel.addr()));
    // The module waits a second for a Sentinel, and a request only 800 ms for the store. So a
    // request can only survive a reconnect that doesn't wait for the hung Sentinel.
    let store = json!({"urls": urls, "sentinel": redis::PRIMARY, "timeout": "800ms"});
    let envoy = builder(&service, store).start().await;

    // Each try cuts the module's connection, and then pays at once.
    let key = poll_until(PATIENCE, "a request survives a reconnect", async || {
        first_payment(&envoy).await;
        redis.ask(&["CLIENT", "KILL", "TYPE", "normal"]).await;
        let (key, request) = new_payment("/pay");
        ask(&envoy, Protocol::Http1, &request)
            .await
            .ran()
            .then_some(key)
    })
    .await;
    assert_eq!(service.executions_of(&key), 1);
}

/// Sums the calls of `EVAL` and `EVALSHA` in lines such as `cmdstat_evalsha:calls=3,usec=…`.
fn script_calls(commandstats: &str) -> usize {
    let calls = |line: &str| {
        let (_, rest) = line.strip_prefix("cmdstat_eval")?.split_once("calls=")?;
        rest.split(',').next()?.parse::<usize>().ok()
    };
    commandstats.lines().filter_map(calls).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn claims_that_had_no_connection_are_not_released() {
    let (service, mut redis) = (FakeService::start().await, Redis::start().await);
    redis.kill();
    let envoy = builder(
        &service,
        json!({"url": format!("redis://{}", redis.addr())}),
    )
    .start()
    .await;

    let payments: Vec<_> = (0..100).map(|_| new_payment("/pay")).collect();
    let asked = payments
        .iter()
        .map(|(_, request)| ask(&envoy, Protocol::Http1, request));
    for response in all_at_once(asked).await {
        assert_eq!(response.kind(), refusal(503, "store-unavailable"));
    }

    redis.restart().await;
    first_payment(&envoy).await;
    envoy.settled().await;

    // `first_payment` needs a few calls. A release for each refused claim would add a hundred.
    let stats = redis.ask(&["INFO", "commandstats"]).await;
    assert!(
        (1..payments.len() / 2).contains(&script_calls(&stats)),
        "{stats}"
    );

    assert!(
        payments
            .iter()
            .all(|(key, _)| service.executions_of(key) == 0)
    );
}

/// A cluster of one node, which announces its address.
async fn tls_cluster(tls: &Tls, bus: &Port) -> Redis {
    let bus = bus.number().to_string();
    let mut arguments = tls.arguments();
    arguments.extend([
        "--cluster-enabled",
        "yes",
        "--cluster-port",
        &bus,
        "--tls-cluster",
        "yes",
    ]);
    arguments.extend(["--cluster-announce-ip", "127.0.0.1"]);
    let node = Redis::start_with(&arguments).await;
    node.ask(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]).await;
    node.wait_reply("CLUSTER INFO", "cluster_state:ok").await;
    node
}

/// The URL names `localhost`, and the node announces itself as `127.0.0.1`.
#[tokio::test(flavor = "multi_thread")]
async fn an_announced_node_may_have_a_certificate_for_the_configured_name_or_for_its_address() {
    let service = FakeService::start().await;
    all_at_once(
        ["DNS:localhost", "DNS:localhost,IP:127.0.0.1"].map(async |names| {
            let (tls, bus, dead) = (Tls::new(names), Port::new(), Port::new());
            let _node = tls_cluster(&tls, &bus).await;
            let urls =
                [tls.addr(), dead.addr()].map(|addr| format!("rediss://localhost:{}", addr.port()));
            let envoy = builder(&service, json!({"urls": urls, "timeout": "8s"}));
            assert_runs_once(
                &envoy.env("SSL_CERT_FILE", &tls.certificate()).start().await,
                &service,
                "/pay",
            )
            .await;
        }),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn broken_root_certificates_are_skipped() {
    let (service, tls) = (FakeService::start().await, Tls::new("IP:127.0.0.1"));
    let _redis = Redis::start_with(&tls.arguments()).await;

    let broken = ["AAAA", "not base64!"]
        .map(|text| format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n"));
    let roots = tls.certificate() + ".roots";
    std::fs::write(
        &roots,
        broken.concat() + &std::fs::read_to_string(tls.certificate()).unwrap(),
    )
    .unwrap();

    let envoy = builder(
        &service,
        json!({"url": format!("rediss://{}", tls.addr()), "timeout": "8s"}),
    );
    let envoy = envoy.env("SSL_CERT_FILE", &roots).start().await;
    assert_runs_once(&envoy, &service, "/pay").await;
    assert!(envoy.log_contains("root certificates that can't be read are skipped: 2"));
}

#[tokio::test(flavor = "multi_thread")]
#[rustfmt::skip]
async fn the_first_warning_names_a_wrong_certificate_or_password() {
    let (service, dead) = (FakeService::start().await, Port::new());
    let [ours, foreign, other_name] =
        ["IP:127.0.0.1", "IP:127.0.0.1", "DNS:other.test"].map(Tls::new);
    let redis = Redis::start_with(&ours.arguments()).await;
    let _other = Redis::start_with(&other_name.arguments()).await;
    redis.ask(&["CONFIG", "SET", "requirepass", "s3cret"]).await;

    // Each row has the server, the module's file of root certificates, and the logged cause.
    for (server, roots, cause) in [
        (&ours, foreign.certificate(), "TLS failed: invalid peer certificate"),
        (&other_name, other_name.certificate(), "TLS failed: invalid peer certificate: certificate not valid for name"),
        (&ours, ours.key(), "TLS failed: no root certificate"),
        (&ours, ours.certificate(), "authentication failed: check the user"),
    ] {
// With a second URL, whose port refuses connections, the log must still name the same cause.
        for addrs in [&[server.addr()][..], &[server.addr(), dead.addr()]] {
            let urls: Vec<_> = addrs
                .iter()
                .map(|addr| format!("rediss://{addr}"))
                .collect();
            let envoy = builder(
                &service,
                json!({"urls": urls, "password_env": "REDIS_PASSWORD"}),
            );
            let envoy = envoy
                .env("SSL_CERT_FILE", &roots)
                .env("REDIS_PASSWORD", "wrong")
                .start()
                .await;

            envoy.wait_log("Redis: ", PATIENCE).await;
            let (key, request) = new_payment("/pay");
            let response = ask(&envoy, Protocol::Http1, &request).await;
            assert_eq!(
                (response.kind(), service.executions_of(&key)),
                (refusal(503, "store-unavailable"), 0)
            );

            let log = envoy.log_text();
            assert!(
                log.lines()
                    .find(|line| line.contains("Redis: "))
                    .unwrap()
                    .contains(cause),
                "{cause}: {log}"
            );
        }
    }
}

//! The request side: what only a real Envoy shows of upgrades, route metadata, and bodies that are
//! held or streamed.
//!
//! The default rule covers every POST and PATCH, with `x-account-id` as the caller.

use std::net::SocketAddr;

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use testkit::client::Framing;
use testkit::*;

/// Upgrades and CONNECT open tunnels, so the filter must not wait for the end of their bodies. The
/// checks share one Envoy.
/// See envoyproxy/envoy#47081 and envoyproxy/envoy#15790.
#[tokio::test(flavor = "multi_thread")]
async fn websocket_upgrades_and_connect_pass_promptly() {
    let reply = b"HTTP/1.1 101 Switching Protocols\r\nupgrade: websocket\r\nconnection: upgrade\r\n\r\nhello";
    let service = RawService::start(RawReply::new(reply, End::HangForever)).await;
    let routes = vec![
        json!({"match": {"connect_matcher": {}}, "route": {
            "cluster": "origin", "upgrade_configs": [{"upgrade_type": "CONNECT", "connect_config": {}}]}}),
        json!({"match": {"prefix": "/"}, "route": {"cluster": "origin"}}),
    ];
    let envoy = Envoy::builder()
        .plugin(plugin_with(json!({"upgrade": "pass"})))
        .service_addr(service.addr())
        .routes(routes)
        .hcm_patch(json!({
            "upgrade_configs": [{"upgrade_type": "websocket"}, {"upgrade_type": "CONNECT"}],
            "http2_protocol_options": {"allow_connect": true}
        }))
        .start()
        .await;

    assert_upgrades_pass(&envoy, &service).await;
    assert_extended_connect_passes(&envoy, &service).await;
    assert_connect_passes(&envoy, &service).await;
    assert_eq!(envoy.metric("executed").await, 0);
}

/// HTTP/1.1: each key opens two tunnels, so none is protected.
async fn assert_upgrades_pass(envoy: &Envoy, service: &RawService) {
    for method in ["GET", "POST"] {
        let key = unique_key();
        for _ in 0..2 {
            let request = Request::get("/ws").method(method).key(&key);
            let request = request
                .header("upgrade", "websocket")
                .header("connection", "Upgrade");
            let mut client = H1::connect(envoy.addr()).await.unwrap();
            client.write_request(&request).await.unwrap();
            assert_eq!(client.read_head().await.unwrap().status, 101, "{method}");
            assert_eq!(
                client.read_chunk().await.unwrap().unwrap(),
                b"hello",
                "{method}"
            );
        }
        assert_eq!(service.executions_of(&key), 2, "{method}");
    }
    // No rule covers the GET, so only the two POSTs count.
    assert_eq!(envoy.metric("bypassed.upgrade").await, 2);
}

/// HTTP/2: extended CONNECT (RFC 8441).
async fn assert_extended_connect_passes(envoy: &Envoy, service: &RawService) {
    let key = unique_key();
    for nth in 1..=2 {
        let (sender, mut body) = extended_connect(envoy.addr(), &key).await;
        assert_eq!(body.data().await.unwrap().unwrap(), "hello");
        assert_eq!(service.executions_of(&key), nth);
        drop(sender);
    }
}

/// CONNECT: a plain tunnel to the upstream.
async fn assert_connect_passes(envoy: &Envoy, service: &RawService) {
    let before = service.executions(|_| true);
    let key = unique_key();
    let mut client = H1::connect(envoy.addr()).await.unwrap();
    let connect = format!(
        "CONNECT api.example.com:443 HTTP/1.1\r\nhost: api.example.com:443\r\nidempotency-key: {key}\r\n\r\n"
    );

    client.write_raw(connect.as_bytes()).await.unwrap();
    assert_eq!(client.read_head().await.unwrap().status, 200);

    // The service answers this request, like any other, with its 101.
    client
        .write_raw(b"GET /through HTTP/1.1\r\nhost: a\r\n\r\n")
        .await
        .unwrap();
    assert!(
        client
            .read_chunk()
            .await
            .unwrap()
            .unwrap()
            .starts_with(b"HTTP/1.1 101")
    );

    assert_eq!(service.executions(|seen| seen.path == "/through"), 1);
    assert_eq!(service.executions(|_| true) - before, 1);
}

/// Opens a WebSocket tunnel over HTTP/2, and returns its two directions.
async fn extended_connect(
    addr: SocketAddr,
    key: &str,
) -> (::h2::SendStream<bytes::Bytes>, ::h2::RecvStream) {
    let stream = TcpStream::connect(addr).await.unwrap();
    let (sender, connection) = ::h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let mut sender = sender.ready().await.unwrap();
    // The server's settings come first: without them extended CONNECT isn't allowed.
    eventually("the settings", async || {
        sender.is_extended_connect_protocol_enabled()
    })
    .await;

    let request = http::Request::builder()
        .method("CONNECT")
        .uri("http://api.example.com/ws")
        .header("x-account-id", "alice")
        .header("idempotency-key", key)
        .extension(::h2::ext::Protocol::from_static("websocket"))
        .body(())
        .unwrap();

    let (answer, send) = sender.send_request(request, false).unwrap();
    let answer = answer.await.unwrap();
    assert_eq!(answer.status(), 200);
    (send, answer.into_body())
}

/// What a route's metadata makes of two equal requests.
#[derive(Clone, Copy)]
enum Effect {
    /// The first runs, and the second is a replay with this header, which shows the rule.
    ReplayedWith(&'static str),
    /// Both run.
    Unprotected,
    /// Neither runs.
    Refused,
}

async fn assert_effect(
    envoy: &Envoy,
    service: &FakeService,
    proto: Protocol,
    path: &str,
    effect: Effect,
    what: &str,
) {
    let key = unique_key();
    let request = Request::post(path).key(&key).body("b");
    ask(envoy, proto, &request).await;
    let second = ask(envoy, proto, &request).await;

    let (kind, runs) = match effect {
        Effect::ReplayedWith(_) => ((200, None), 1),
        Effect::Unprotected => ((200, None), 2),
        Effect::Refused => (refusal(500, "misconfigured"), 0),
    };
    assert_eq!(second.kind(), kind, "{what}: {second:?}");
    if let Effect::ReplayedWith(header) = effect {
        assert!(second.header(header).is_some(), "{what}: {second:?}");
    }
    assert_eq!(service.executions_of(&key), runs, "{what}");
}

/// Route metadata selects a rule or none. Invalid metadata is refused, without falling back to the
/// matchers.
#[tokio::test(flavor = "multi_thread")]
async fn the_routes_metadata_overrides_the_rules_matchers() {
    let cases = [
        (
            json!({"off": false}),
            Effect::ReplayedWith("idempotent-replayed"),
        ),
        (json!({"rule": "second"}), Effect::ReplayedWith("x-again")),
        (json!({"off": true}), Effect::Unprotected),
        (json!({"off": true, "rule": "second"}), Effect::Refused),
        (json!({"off": "true"}), Effect::Refused),
        (json!({"of": true}), Effect::Refused),
        (json!({"rule": "nope"}), Effect::Refused),
        (json!({"rule": 5}), Effect::Refused),
        (json!({"rule": ""}), Effect::Refused),
    ];

    // Each case has a route of its own: `/0/`, `/1/`, and so on.
    let routes = cases.iter().enumerate().map(|(at, (metadata, _))| {
        json!({"match": {"prefix": format!("/{at}/")}, "route": {"cluster": "origin"},
               "metadata": {"filter_metadata": {"idempotency": metadata}}})
    });
    // The second rule matches none of these requests by itself.
    let mut plugin = default_plugin();
    plugin["rules"].as_array_mut().unwrap().push(json!({
        "name": "second", "match": {"methods": ["PUT"], "path": {"exact": "/never"}},
        "replay_header": "X-Again", "scope": "shared",
    }));
    let builder = Envoy::builder().plugin(plugin).routes(routes.collect());
    let (envoy, service) = builder.with_service().await;

    for proto in Protocol::BOTH {
        for (at, (metadata, effect)) in cases.iter().enumerate() {
            let (path, what) = (format!("/{at}/"), format!("{metadata} {proto:?}"));
            assert_effect(&envoy, &service, proto, &path, *effect, &what).await;
        }
    }
}

/// If Envoy's buffer limit is below the rule's limit for a body, Envoy's own 413 comes first and no
/// key is claimed.
#[tokio::test(flavor = "multi_thread")]
async fn a_body_over_envoys_buffer_limit_claims_no_key() {
    let options = Envoy::builder()
        .workers(1)
        .per_connection_buffer_limit_bytes(32 << 10);
    let (envoy, service) = options.with_service().await;

    for proto in Protocol::BOTH {
        let key = unique_key();
        let path = format!("/{key}");
        let small = Request::post(&path).key(&key).body("small");
        let too_long = match proto {
            // This is above the buffer's 32 KiB, and below the rule's 1 MiB.
            Protocol::Http1 => 500_000,
            // Envoy's limit is the stream's window of 16 MiB here, so the 413 may be the filter's.
            Protocol::Http2 => 17 << 20,
        };
        let large = small.clone().body(vec![b'x'; too_long]).chunked(&[16_384]);

        let answer = ask(&envoy, proto, &large).await;
        assert_eq!(answer.status, 413, "{proto:?}: {answer:?}");
        if proto == Protocol::Http1 {
            assert_eq!(
                answer.header("x-idempotency-refusal"),
                None,
                "Envoy's own: {answer:?}"
            );
            envoy
                .wait_access_log(
                    |line| line.starts_with("413 request_payload_too_large "),
                    PATIENCE,
                )
                .await;
        }

        assert_eq!(
            service
                .requests()
                .iter()
                .filter(|seen| seen.path == path)
                .count(),
            0,
            "{proto:?}"
        );

        // The key is still free for another body.
        let first = ask(&envoy, proto, &small).await;
        assert_replayed(&envoy, &service, proto, &small, &first).await;
    }

    envoy.assert_sound().await;
}

/// An empty body has many encodings, and they are one request.
/// See RFC 9112 section 6.3.
#[tokio::test(flavor = "multi_thread")]
async fn every_encoding_of_no_body_is_one_request() {
    let (envoy, service) = Envoy::builder().with_service().await;
    let framings = [Framing::Length, Framing::NoLength, Framing::Chunks(vec![1])];
    // An empty body has a length of 0, no length, or chunked encoding without a chunk. Each of
    // these ways, on each protocol, is sent first once, and then all ways are sent as its retries.
    let ways = Protocol::BOTH
        .into_iter()
        .flat_map(|proto| framings.clone().map(|framing| (proto, framing)));
    let ways: Vec<_> = ways.collect();

    for first in &ways {
        let key = unique_key();
        let send = async |(proto, framing): &(Protocol, Framing)| {
            let request = Request::post("/carts/1/cancel").key(&key);
            ask(
                &envoy,
                *proto,
                &Request {
                    framing: framing.clone(),
                    ..request
                },
            )
            .await
        };

        let executed = send(first).await;
        for again in &ways {
            let replay = send(again).await;
            assert!(
                replay.replays(&executed),
                "{first:?}, then {again:?}: {replay:?}"
            );
        }

        let seen = service.requests().pop().unwrap();
        assert_eq!(
            (service.executions_of(&key), seen.body.len()),
            (1, 0),
            "{first:?}"
        );
    }
}

/// The service gets the body unchanged, and the fingerprint covers it to its last byte.
async fn assert_arrives_whole(
    envoy: &Envoy,
    service: &FakeService,
    proto: Protocol,
    body: Vec<u8>,
    framing: Framing,
) {
    let key = unique_key();
    let length = body.len();
    let request = Request {
        framing: framing.clone(),
        ..Request::post("/large").key(&key).body(&body)
    };

    let first = ask(envoy, proto, &request).await;
    assert_eq!(
        first.status, 200,
        "{proto:?} {length} {framing:?}: {first:?}"
    );
    assert_eq!(service.executions_of(&key), 1);
    assert!(
        service.requests().pop().unwrap().body == body,
        "{proto:?} {length} {framing:?}"
    );

    // Different chunking is still the same request.
    let again = request.clone().chunked(&[8192]);
    assert_replayed(envoy, service, proto, &again, &first).await;

    // Only the last byte differs.
    let mut changed = body.clone();
    *changed.last_mut().unwrap() ^= 1;
    let other = ask(
        envoy,
        proto,
        &Request {
            body: changed,
            ..request.clone()
        },
    )
    .await;
    assert_eq!(other.kind(), refusal(422, "mismatch"), "the last byte");
    assert_eq!(service.executions_of(&key), 1);
}

/// A large body is held until the claim, then forwarded intact. A duplicate is never forwarded.
#[tokio::test(flavor = "multi_thread")]
async fn large_bodies_arrive_whole_and_duplicates_never_do() {
    let (envoy, service) = Envoy::builder().with_service().await;
    let barrier = service.hold("/held");
    let mut rng = Rng::new(6);

    for proto in Protocol::BOTH {
        // The last body is exactly as long as the rule's limit, 1 MiB.
        for (length, framing) in [
            (900 << 10, Framing::Length),
            (900 << 10, Framing::Chunks(vec![16_384])),
            (160_000, Framing::Chunks(vec![1, 8191, 16_000])),
            (1 << 20, Framing::Length),
        ] {
            assert_arrives_whole(&envoy, &service, proto, rng.bytes(length), framing).await;
        }
    }

    assert_duplicates_are_held_back(&envoy, &service, &barrier, &mut rng).await;
}

/// While a large request waits at the barrier of `/held`, neither its duplicate nor a shorter body
/// reaches the service.
async fn assert_duplicates_are_held_back(
    envoy: &Envoy,
    service: &FakeService,
    barrier: &Barrier,
    rng: &mut Rng,
) {
    let key = unique_key();
    let held = Request::post("/held").key(&key).body(rng.bytes(900 << 10));
    let first = begin(envoy, Protocol::Http1, &held).await;
    barrier.wait_arrived(1, PATIENCE).await;

    let before = envoy.stat("cluster.origin.upstream_rq_total").await;
    for proto in Protocol::BOTH {
        for (length, kind) in [
            (held.body.len(), refusal(409, "in-flight")),
            (160_000, refusal(422, "mismatch")),
        ] {
            let mut request = held.clone();
            request.body.truncate(length);
            assert_eq!(ask(envoy, proto, &request).await.kind(), kind);
        }
    }
    assert_eq!(envoy.stat("cluster.origin.upstream_rq_total").await, before);

    barrier.open();
    assert_replayed(
        envoy,
        service,
        Protocol::Http2,
        &held,
        &first.finish().await.unwrap(),
    )
    .await;
}

/// The filter waits for the body, while the client waits for 100 (Continue) before it sends that.
/// This is tested only on HTTP/1.1, because common HTTP/2 clients don't wait.
/// See envoyproxy/envoy#2560 and lalinsky/dusty#163.
#[tokio::test(flavor = "multi_thread")]
async fn expect_100_continue_does_not_deadlock() {
    const CONTINUE: &str = "HTTP/1.1 100 Continue\r\n\r\n";
    let (envoy, service) = Envoy::builder().with_service().await;
    let key = unique_key();
    // Sends the head, waits for the 100, sends the body, and returns the raw response.
    let exchange = async |body: &'static str| {
        let mut stream = TcpStream::connect(envoy.addr()).await.unwrap();
        let request = Request::payment(&key)
            .header("expect", "100-continue")
            .header("connection", "close");
        let whole = client::h1::encode(&request.body(body));
        stream
            .write_all(whole.strip_suffix(body.as_bytes()).unwrap())
            .await
            .unwrap();

        let mut interim = [0; CONTINUE.len()];
        stream.read_exact(&mut interim).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&interim), CONTINUE);

        stream.write_all(body.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    };
    let within = |work| tokio::time::timeout(PATIENCE, work);

    let first = within(exchange("b")).await.unwrap();
    assert!(first.starts_with("HTTP/1.1 200 "), "{first}");
    assert_eq!(service.executions_of(&key), 1);

    let again = within(exchange("b")).await.unwrap();
    assert!(
        again.starts_with("HTTP/1.1 200 ") && again.contains("idempotent-replayed: true"),
        "{again}"
    );

    let other = within(exchange("c")).await.unwrap();
    assert!(other.starts_with("HTTP/1.1 422 "), "{other}");
    assert_eq!(service.executions_of(&key), 1);
}

/// In shadow mode the filter only observes, and forwards each chunk at once. Its fingerprint must
/// still cover the whole body.
#[tokio::test(flavor = "multi_thread")]
async fn shadow_mode_fingerprints_a_body_without_buffering() {
    let plugin = plugin_with(json!({"mode": "shadow"}));
    let (envoy, service) = Envoy::builder().plugin(plugin).with_service().await;

    for (round, proto) in (1..).zip(Protocol::BOTH) {
        let body = Rng::new(round).bytes(100_000);
        let request = Request::post("/pay")
            .key(unique_key())
            .body(&body)
            .chunked(&[1, 8191, 16_000]);
        let mut other = request.clone();
        *other.body.last_mut().unwrap() ^= 1;

        // In shadow mode all three run. The metrics say what the filter would have done.
        for request in [&request, &request, &other] {
            assert!(ask(&envoy, proto, request).await.ran());
            assert!(service.requests().pop().unwrap().body == request.body);
        }

        envoy.wait_metric("shadow.replayed", round, PATIENCE).await;
        envoy
            .wait_metric("shadow.mismatches", round, PATIENCE)
            .await;
    }
}

//! Requests whose claims are in Redis: what waits for the claim, what is forwarded, and what Redis
//! stores.
//!
//! One rule covers each POST. To make a claim wait, a test pauses Redis, with a store timeout of 8
//! s.

use serde_json::{Value, json};

use testkit::grpc::PREFIX;
use testkit::*;

/// How many commands `redis_proxy` was given.
const ASKED: &str = "redis.redis.downstream_rq_total";
/// How many requests went out to the upstream, whole or not.
const SENT: &str = "cluster.origin.upstream_rq_total";

/// Starts an Envoy with two workers on `redis`. `change` adds a test's own options.
async fn envoy(
    redis: &Redis,
    plugin: Value,
    change: impl FnOnce(envoy::Builder) -> envoy::Builder,
) -> Envoy {
    let builder = Envoy::builder()
        .workers(2)
        .plugin(on_redis(plugin, Pace::PATIENT));
    linked(change(builder), redis.addr(), Pace::PATIENT)
        .start()
        .await
}

/// Sends one payment, which loads the filter's scripts into Redis. Each later operation is then one
/// command.
async fn warm(envoy: &Envoy) {
    assert!(
        ask(
            envoy,
            Protocol::Http1,
            &Request::post("/warm").key(unique_key())
        )
        .await
        .ran()
    );
}

/// If Envoy times out during a claim, the claim's reply causes no second response and leaves no
/// claim behind. See envoyproxy/envoy#28826.
#[tokio::test(flavor = "multi_thread")]
async fn an_envoy_timeout_during_a_claim_causes_no_second_response() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let envoy = envoy(&redis, default_plugin(), |builder| {
        builder
            .hcm_patch(json!({"stream_idle_timeout": "0.4s"}))
            .service_addr(service.addr())
    })
    .await;
    warm(&envoy).await;

    for (nth, proto) in (1..).zip(Protocol::BOTH) {
        // The claim hangs, so Envoy's idle timeout of 0.4 s answers the client.
        redis.pause();
        let (key, other_key) = (unique_key(), unique_key());
        let request = Request::post("/pay").key(&key).body("amount=1");
        let mut client = Client::connect(envoy.addr(), proto).await;
        let answer = client.send(&request).await.unwrap();
        assert!(
            [408, 504].contains(&answer.status) && answer.problem_type().is_none(),
            "{answer:?}"
        );

        let timed_out = |line: &str| line.contains("stream_idle_timeout");
        eventually("the time-out in the access log", async || {
            envoy
                .access_log_lines()
                .iter()
                .filter(|line| timed_out(line))
                .count()
                == nth
        })
        .await;
        assert_eq!(service.executions_of(&key), 0);

        redis.resume();
        // If the connection is still open, it must be usable.
        if answer.header("connection") != Some("close") && proto == Protocol::Http2 {
            assert!(
                client
                    .send(&Request::post("/pay").key(&other_key).body("b"))
                    .await
                    .unwrap()
                    .ran()
            );
        }

        // The late claim is released, so the retry runs.
        let (retry, _) = ask_until_decided(&envoy, proto, &request).await;
        assert!(retry.ran(), "{retry:?}");
        assert_eq!(service.executions_of(&key), 1);
        assert!(!envoy.has_trapped(), "{}", envoy.log_text());
        assert_eq!(envoy.metric("unexpected_events").await, 0);
    }
}

/// An external processor that takes a request's body piece by piece and lets each pass.
fn patient_processor() -> Server {
    // ProcessingResponse {request_body: {}}, in a gRPC frame.
    const MESSAGE: &[u8] = b"\0\0\0\0\x02\x1a\0";
    Server::start(Port::new().listen(), async |socket| {
        let mut server = ::h2::server::Builder::new();
        server
            .initial_window_size(16 << 20)
            .initial_connection_window_size(16 << 20);
        let mut connection = server.handshake::<_, bytes::Bytes>(socket).await.unwrap();

        while let Some(Ok((request, mut respond))) = connection.accept().await {
            tokio::spawn(async move {
                let head = http::Response::builder().header("content-type", "application/grpc");
                let mut replies = respond
                    .send_response(head.body(()).unwrap(), false)
                    .unwrap();

                let (mut body, mut unread) = (request.into_body(), Vec::new());
                while let Some(Ok(data)) = body.data().await {
                    let _ = body.flow_control().release_capacity(data.len());
                    unread.extend_from_slice(&data);
                    // Each whole gRPC message gets one reply. Its prefix has a flag and the length.
                    while unread.len() >= PREFIX {
                        let length =
                            u32::from_be_bytes(unread[1..PREFIX].try_into().unwrap()) as usize;
                        if unread.len() < PREFIX + length {
                            break;
                        }
                        unread.drain(..PREFIX + length);
                        let _ = replies.send_data(bytes::Bytes::from_static(MESSAGE), false);
                    }
                }

                let mut trailers = http::HeaderMap::new();
                trailers.insert("grpc-status", http::HeaderValue::from_static("0"));
                let _ = replies.send_trailers(trailers);
            });
        }
    })
}

/// Yields to other tasks up to 39 times. The count varies with the round and the piece, so that the
/// claim's answer comes at different points of the body. The factors are arbitrary.
async fn pause(round: usize, piece: usize) {
    for _ in 0..(round * 7 + piece * 3) % 40 {
        tokio::task::yield_now().await;
    }
}

/// Sends `head`, and then the pieces as its body, with a pause before each.
async fn send_in_pieces(
    client: &mut Client,
    head: Request,
    pieces: &[&[u8]],
    round: usize,
) -> Response {
    match client {
        Client::Http1(client) => {
            // Strip the final chunk, which is sent later.
            let head = client::h1::encode(&head.chunked(&[1]));
            client
                .write_raw(head.strip_suffix(b"0\r\n\r\n").unwrap())
                .await
                .unwrap();
            for (nth, piece) in pieces.iter().enumerate() {
                pause(round, nth).await;
                let framed = [format!("{:x}\r\n", piece.len()).as_bytes(), piece, b"\r\n"].concat();
                client.write_raw(&framed).await.unwrap();
            }
            client.write_raw(b"0\r\n\r\n").await.unwrap();
            client.read_response().await.unwrap()
        }
        Client::Http2(client) => {
            let mut stream = client.open(&head.no_content_length(), true).await.unwrap();
            for (nth, piece) in pieces.iter().enumerate() {
                pause(round, nth).await;
                stream
                    .send_data(piece, nth + 1 == pieces.len())
                    .await
                    .unwrap();
            }
            stream.response().await.unwrap()
        }
    }
}

/// The claim is sent before the body has arrived. Whenever Redis answers it, the service gets the
/// whole body. A lane is one client, and a round is one of its requests.
/// See proxy-wasm/proxy-wasm-rust-sdk#54 and proxy-wasm/proxy-wasm-rust-sdk#43.
#[tokio::test(flavor = "multi_thread")]
async fn claims_answered_between_the_pieces_of_a_body_lose_none_of_them() {
    const LANES: usize = 8;
    const ROUNDS: usize = 125;
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    // The fingerprint leaves out the body, so the claim is sent as soon as the head has come.
    let plugin =
        plugin_with(json!({"fingerprint": {"body": false, "headers": ["content-digest"]}}));
    let envoy = envoy(&redis, plugin, |builder| {
        builder.service_addr(service.addr())
    })
    .await;

    let pieces: [&[u8]; 4] = [&[b'a'; 1500], b"b", &[b'c'; 9000], b"end"];
    let lanes = (0..LANES).map(async |lane| {
        let mut client = Client::connect(envoy.addr(), Protocol::BOTH[lane % 2]).await;
        for round in 0..ROUNDS {
            let key = unique_key();
            let head = Request::post("/pay").key(&key);

            let answer = send_in_pieces(&mut client, head, &pieces, round).await;

            assert!(answer.ran(), "lane {lane}, round {round}: {answer:?}");
            assert_eq!(service.executions_of(&key), 1);
        }
    });
    tokio::time::timeout(PATIENCE * 2, all_at_once(lanes))
        .await
        .expect("no lane hangs");

    assert_eq!(service.requests().len(), LANES * ROUNDS);
    let body = pieces.concat();
    assert!(
        service
            .requests()
            .iter()
            .all(|seen| seen.complete && seen.body == body)
    );
    assert_eq!(envoy.metric("unexpected_events").await, 0);
    assert!(!envoy.has_trapped(), "{}", envoy.log_text());
}

/// Responses of random bytes, up to 1.1 MB, are stored by one Envoy and replayed whole by another.
/// On values with any bytes, see nicolasff/webdis#154.
/// On a hang on a large response, see nicolasff/webdis#194.
#[tokio::test(flavor = "multi_thread")]
async fn records_of_every_size_come_back_from_redis_whole() {
    let plugin = plugin_with(json!({"max_response_body_bytes": 2 << 20}));
    let world = Deployment::start(Store::Redis, plugin, |builder| builder).await;
    let mut rng = Rng::new(4);

    for length in [0, 1, 4 << 10, 20_000, 64 << 10, 1_100_000] {
        let body = rng.bytes(length);
        let path = format!("/size/{length}/");
        world.service.respond(&path, Reply::ok(body.clone()));
        for proto in Protocol::BOTH {
            let (_, request) = new_payment(&path);
            let first = ask(world.first(), proto, &request).await;
            assert!(first.ran() && first.body == body, "{proto:?} {length}");
            // A long response reaches its client before its record is written.
            world.settled().await;
            assert_replayed(world.other(), &world.service, proto, &request, &first).await;
        }
    }

    assert_eq!(
        (
            world.metric("tombstones").await,
            world.metric("store_errors").await
        ),
        (0, 0)
    );
    world.settled().await;
}

/// `HOST=native` skips these tests. With the native module:
///
/// - Redis is reached by the module itself, not through Envoy's listeners.
mod wasm_only {
    use super::*;

    /// A callout that fails immediately because a cluster has no hosts is a store failure.
    /// See istio/istio#31194.
    #[tokio::test(flavor = "multi_thread")]
    async fn an_envoy_cluster_without_hosts_is_a_store_failure() {
        let (redis, service) = (Redis::start().await, FakeService::start().await);
        let cases = [
            ("link_cluster", "deny"),
            ("link_cluster", "allow"),
            ("redis_cluster", "deny"),
        ];
        all_at_once(cases.map(async |(empty, on_store_error)| {
            // `empty` is the cluster of the link that gets no hosts.
            let mut plugin = on_redis(default_plugin(), Pace::BRISK);
            plugin["on_store_error"] = json!(on_store_error);
            let builder = Envoy::builder()
                .workers(1)
                .plugin(plugin)
                .service_addr(service.addr());
            let envoy = with_changed_link(builder, redis.addr(), |name, part| {
                if name == empty {
                    part["load_assignment"]["endpoints"] = json!([]);
                }
            })
            .start()
            .await;

            for proto in Protocol::BOTH {
                let what = format!("{empty} {on_store_error} {proto:?}");
                let (key, request) = new_payment("/pay");
                for runs in 1..=2 {
                    let answer = ask(&envoy, proto, &request).await;
                    if on_store_error == "deny" {
                        assert_eq!(
                            answer.kind(),
                            refusal(503, "store-unavailable"),
                            "{what}: {answer:?}"
                        );
                        assert_eq!(service.executions_of(&key), 0, "{what}");
                    } else {
                        let mark = answer.header("idempotency-protection");
                        assert_eq!(
                            (answer.status, mark),
                            (200, Some("none")),
                            "{what}: {answer:?}"
                        );
                        assert_eq!(service.executions_of(&key), runs, "{what}");
                    }
                }
            }

            assert!(!envoy.has_trapped(), "{empty}: {}", envoy.log_text());
        }))
        .await;
    }

    /// A body is held while Redis is slow, then forwarded entirely or not at all. On a large
    /// duplicate, see tetratelabs/proxy-wasm-go-sdk#278 and proxy-wasm/proxy-wasm-cpp-host#417. On
    /// an upload that waited for its claim, see Kuadrant/wasm-shim#388 and envoyproxy/envoy#46842.
    #[tokio::test(flavor = "multi_thread")]
    async fn bodies_are_held_while_redis_is_slow_and_go_on_whole_or_not_at_all() {
        let (redis, service) = (Redis::start().await, FakeService::start().await);
        // Behind the filter, an external processor takes the released body piece by piece.
        let processor = json!({
            "name": "ext_proc",
            "typed_config": {
                "@type": "type.googleapis.com/envoy.extensions.filters.http.ext_proc.v3.ExternalProcessor",
                "grpc_service": {"envoy_grpc": {"cluster_name": "processor"}},
                "message_timeout": "10s",
                "processing_mode": {
                    "request_header_mode": "SKIP", "response_header_mode": "SKIP", "request_body_mode": "STREAMED"
                }
            }
        });
        let server = patient_processor();
        let processing = envoy::config::cluster("processor", server.addr, true);
        let plugin = plugin_with(json!({"max_request_body_bytes": 2 << 20}));
        let envoy = envoy(&redis, plugin, |builder| {
            builder
                .service_addr(service.addr())
                .filters_after(vec![processor])
                .extra_cluster(processing)
                .per_connection_buffer_limit_bytes(4 << 20)
        })
        .await;
        warm(&envoy).await;

        let mut rng = Rng::new(6);
        for proto in Protocol::BOTH {
            // Each row has the length of the body and of its chunks, in bytes.
            for (length, chunk) in [(1_600_000, 16_384), (900 << 10, 8192), (160_000, 1000)] {
                let key = unique_key();
                let body = rng.bytes(length);
                let request = Request::post("/large")
                    .key(&key)
                    .body(&body)
                    .chunked(&[chunk]);
                check_slow_claims(&envoy, &service, &redis, proto, &key, &request).await;
            }
        }

        assert!(!envoy.has_trapped(), "{}", envoy.log_text());
    }

    /// The request, its retry, and its key with another body each wait for a stopped Redis.
    async fn check_slow_claims(
        envoy: &Envoy,
        service: &FakeService,
        redis: &Redis,
        proto: Protocol,
        key: &str,
        request: &Request,
    ) {
        let what = format!("{proto:?} {}", request.body.len());

        let (first, forwarded) = send_while_redis_is_stopped(envoy, redis, proto, request).await;
        assert_eq!(forwarded, 1, "{what}");
        assert!(first.ran(), "{what}: {first:?}");
        let seen = service.requests().pop().unwrap();
        assert!(
            seen.complete && seen.body == request.body,
            "{what}: {} bytes",
            seen.body.len()
        );
        assert_eq!(service.executions_of(key), 1, "{what}");

        let (retry, forwarded) = send_while_redis_is_stopped(envoy, redis, proto, request).await;
        assert_eq!(forwarded, 0, "{what}");
        assert_eq!(
            (retry.is_replay(), &retry.body),
            (true, &first.body),
            "{what}"
        );
        assert_eq!(service.executions_of(key), 1, "{what}");

        // The other body differs only in its last bit.
        let mut other = request.clone();
        *other.body.last_mut().unwrap() ^= 1;
        let (refused, forwarded) = send_while_redis_is_stopped(envoy, redis, proto, &other).await;
        assert_eq!(forwarded, 0, "{what}");
        assert_eq!(refused.kind(), refusal(422, "mismatch"), "{what}");
        assert_eq!(service.executions_of(key), 1, "{what}");
    }

    /// Asserts that nothing goes to the service while the request's claim waits for Redis. Returns
    /// the answer, and how many requests went to the service once Redis had resumed.
    async fn send_while_redis_is_stopped(
        envoy: &Envoy,
        redis: &Redis,
        proto: Protocol,
        request: &Request,
    ) -> (Response, u64) {
        let what = format!("{proto:?} {}", request.body.len());
        let (asked, sent) = (envoy.stat(ASKED).await, envoy.stat(SENT).await);
        redis.pause();
        let pending = tokio::spawn({
            let (addr, request) = (envoy.addr(), request.clone());
            async move { send_once(addr, proto, &request).await }
        });
        envoy.wait_stat(ASKED, asked + 1, PATIENCE).await;
        assert_eq!(envoy.stat(SENT).await, sent, "{what}");

        redis.resume();
        let answer = pending.await.unwrap().unwrap();
        (answer, envoy.stat(SENT).await - sent)
    }
}

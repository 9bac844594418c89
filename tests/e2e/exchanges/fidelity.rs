//! A replay has the first response's status, headers and body, and the first response is the
//! upstream's, unaltered.
//!
//! The default rule covers every POST. A path that begins with `/1/` reaches the service over
//! HTTP/1.1, and one with `/2/` over HTTP/2.

use std::net::SocketAddr;

use serde_json::json;

use testkit::envoy::config::cluster;
use testkit::*;

/// Headers that are specific to one exchange, or that the filter sets on a replay.
const NOT_COMPARED: [&str; 9] = [
    "date",
    "server",
    "content-length",
    "transfer-encoding",
    "connection",
    "cache-control",
    "idempotent-replayed",
    "x-envoy-upstream-service-time",
    "retry-after",
];

type Lines = Vec<(String, Vec<u8>)>;

/// Returns the headers that a replay must preserve. They are sorted on HTTP/2, whose client does
/// not keep their order.
fn kept_lines(response: &Response, proto: Protocol) -> Lines {
    let mut lines: Lines = response
        .headers
        .iter()
        .map(|(name, value)| {
            (
                String::from_utf8_lossy(name).to_ascii_lowercase(),
                value.clone(),
            )
        })
        .filter(|(name, _)| !NOT_COMPARED.contains(&name.as_str()))
        .collect();
    if proto == Protocol::Http2 {
        lines.sort_by(|a, b| a.0.cmp(&b.0));
    }
    lines
}

/// Asserts that each replay header occurs once and that the length matches the body.
fn assert_replay(response: &Response, what: &str) {
    assert_eq!(
        response.header_lines("idempotent-replayed"),
        [b"true"],
        "{what}: {response:?}"
    );
    assert_eq!(
        response.header_lines("cache-control"),
        [b"no-store"],
        "{what}: {response:?}"
    );
    assert_eq!(
        response.header_lines("date").len(),
        1,
        "{what}: {response:?}"
    );
    assert_eq!(
        response.header_lines("transfer-encoding"),
        [b""; 0],
        "{what}: {response:?}"
    );

    let length = response.body.len().to_string();
    // Only an empty body may lack a length, and a 204 or 304 must lack it.
    match response.header_lines("content-length").as_slice() {
        [] => assert!(response.body.is_empty(), "{what}: {response:?}"),
        lines => {
            assert!(
                ![204, 304].contains(&response.status),
                "{what}: {response:?}"
            );
            assert_eq!(*lines, [length.as_bytes()], "{what}: {response:?}");
        }
    }
}

/// Asserts that the replay equals the first response, and returns both. They come over one
/// connection, which must serve a further request afterwards.
async fn first_and_replay(
    envoy: SocketAddr,
    proto: Protocol,
    path: &str,
    key: &str,
) -> (Response, Response) {
    let what = format!("{path} {proto:?}");
    let request = Request::post(path).key(key).body("amount=1");
    let mut client = Client::connect(envoy, proto).await;

    let first = client.send(&request).await.expect(&what);
    assert_eq!(
        first.header("idempotent-replayed"),
        None,
        "{what}: {first:?}"
    );

    let replay = client.send(&request).await.expect(&what);
    assert_replay(&replay, &what);
    assert_eq!(replay.status, first.status, "{what}: {replay:?}");
    assert!(
        replay.body == first.body,
        "{what}: {} bytes, then {}",
        first.body.len(),
        replay.body.len()
    );
    assert_eq!(
        kept_lines(&replay, proto),
        kept_lines(&first, proto),
        "{what}"
    );

    // The connection is still usable.
    let after = client
        .send(&Request::post("/after").key(unique_key()).body("b"))
        .await
        .expect(&what);
    assert_eq!(
        (after.status, after.header("idempotent-replayed")),
        (200, None),
        "{what}: {after:?}"
    );
    (first, replay)
}

/// Paths under `/2/` go to the same service over HTTP/2.
fn both_upstreams(builder: envoy::Builder, service: SocketAddr) -> envoy::Builder {
    builder
        .service_addr(service)
        .extra_cluster(cluster("http2", service, true))
        .routes(vec![
            json!({"match": {"prefix": "/2/"}, "route": {"cluster": "http2"}}),
            json!({"match": {"prefix": "/"}, "route": {"cluster": "origin"}}),
        ])
}

const UPSTREAMS: [&str; 2] = ["/1/", "/2/"];

/// A replay has the same body, whatever the bytes, the framing and the protocol.
#[tokio::test(flavor = "multi_thread")]
async fn bodies_are_replayed_byte_for_byte() {
    let gzip: &[u8] = b"\x1f\x8b\x08\0\0\0\0\0\0\x03\xcbH\xcd\xc9\xc9\x07\0\x86\xa6\x106\x05\0\0\0";
    let all_bytes: Vec<u8> = (0..=255).collect();
    let large = Rng::new(1).bytes(1 << 20);
    let bodies: Vec<(&str, Vec<u8>)> = vec![
        ("every-byte", all_bytes),
        ("invalid-utf8", b"{\"name\": \"\xff\xfe\xc3\x28\"}".to_vec()),
        ("floats", b"{\"a\":1.0, \"b\":1e2 ,\"a\":2}".to_vec()),
        ("mebibyte", large.clone()),
        ("uneven-length", large[..25_246].to_vec()),
        ("one", b"x".to_vec()),
        ("zero-digit", b"0".to_vec()),
        ("null", b"null".to_vec()),
        ("object", b"{}".to_vec()),
        ("gzip", gzip.to_vec()),
        ("crlf", b"\r\n\r\nHTTP/1.1 200 OK\r\n\r\n".to_vec()),
        ("empty", vec![]),
    ];

    // The service sends each body with a length, and as a stream without one.
    let service = FakeService::start().await;
    for upstream in UPSTREAMS {
        for (name, body) in &bodies {
            let mut reply = Reply::status(201).header("x-case", name);
            if *name == "gzip" {
                reply = reply.header("content-encoding", "gzip");
            }
            // Frames of 8 KiB, the last one short.
            for piece in body.chunks(8192) {
                reply = reply.chunk(piece.to_vec());
            }
            service.respond(&format!("{upstream}length/{name}"), reply.clone());
            service.respond(
                &format!("{upstream}stream/{name}"),
                reply.no_content_length(),
            );
        }
    }

    let rule = plugin_with(json!({"max_response_body_bytes": 1 << 20}));
    let envoy = both_upstreams(Envoy::builder().plugin(rule), service.addr())
        .start()
        .await;

    for proto in Protocol::BOTH {
        for upstream in UPSTREAMS {
            for framing in ["length", "stream"] {
                for (name, body) in &bodies {
                    let key = unique_key();
                    let path = format!("{upstream}{framing}/{name}");
                    let (first, _) = first_and_replay(envoy.addr(), proto, &path, &key).await;

                    assert!(
                        first.body == *body,
                        "{path} {proto:?}: {} bytes",
                        first.body.len()
                    );
                    assert_eq!(first.header("x-case"), Some(*name), "{path} {proto:?}");
                    assert_eq!(service.executions_of(&key), 1, "{path} {proto:?}");
                }
            }
        }
    }

    assert_eq!(envoy.metric("tombstones").await, 0);
    envoy.assert_sound().await;
}

/// Raw responses without the leading `HTTP/1.1`, and their bodies.
#[rustfmt::skip]
const RAW: &[(&str, &str)] = &[
    ("200 OK\r\ncontent-length: 2\r\n\r\nhi", "hi"),
    ("200 OK\r\ncontent-type: text/csv; charset=latin1\r\ncontent-length: 2\r\n\r\nhi", "hi"),
    ("200 OK\r\ncontent-type: a/B;c=\"d; e\"\r\ncontent-length: 2\r\n\r\nhi", "hi"),
    ("200 OK\r\ncontent-type:\r\ncontent-length: 2\r\n\r\nhi", "hi"),
    ("201 Created\r\ncontent-length: 0\r\n\r\n", ""),
    ("201 Created\r\ncontent-type: application/json\r\ncontent-length: 0\r\n\r\n", ""),
    ("200 OK\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n", ""),
    ("200 OK\r\ncontent-type: a/b\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n", ""),
    ("200 OK\r\ncontent-type: a/b\r\ntransfer-encoding: chunked\r\n\r\n2\r\nhi\r\n1\r\n!\r\n0\r\n\r\n", "hi!"),
    ("204 No Content\r\n\r\n", ""),
    ("204 No Content\r\ncontent-type: a/b\r\n\r\n", ""),
    ("304 Not Modified\r\netag: \"1\"\r\n\r\n", ""),
    ("304 Not Modified\r\netag: \"1\"\r\ncontent-type: a/b\r\ncontent-length: 1234\r\n\r\n", ""),
    ("299 Odd\r\ncontent-length: 2\r\n\r\nhi", "hi"),
    ("103 Early Hints\r\nlink: </a>\r\n\r\nHTTP/1.1 201 Created\r\ncontent-length: 2\r\n\r\nhi", "hi"),
    ("100 Continue\r\n\r\nHTTP/1.1 201 Created\r\ncontent-length: 2\r\n\r\nhi", "hi"),
    (MANY_LINES, "hi"),
    ("200 OK\r\nconnection: close\r\n\r\nto the end", "to the end"),
];
const MANY_LINES: &str = "201 Created\r\nlink: </a>; rel=a\r\nx-one: 1\r\nvary: a\r\nlink: </b>; rel=b\r\nx-warning: 199 - \"a\"\r\n\
    location: /pay/7\r\nvary: b, c\r\netag: W/\"7\"\r\nx-two:\r\nx-warning: 199 - \"b\"\r\nx-one: 1\r\n\
    x-idempotency-note: mine\r\ncontent-language: de\r\nlink: </a>; rel=a\r\ncontent-length: 2\r\n\r\nhi";

/// The status of a raw response: the three digits that begin its last head, after any interim one.
fn final_status(sent: &str) -> u16 {
    let last_head = sent.rsplit("HTTP/1.1 ").next().unwrap();
    last_head[..3].parse().unwrap()
}

/// The value of each `content-type` line of a raw response.
fn content_types(sent: &str) -> Vec<&[u8]> {
    sent.lines()
        .filter_map(|line| line.strip_prefix("content-type:"))
        .map(|value| value.trim().as_bytes())
        .collect()
}

/// The replay of [`MANY_LINES`] has each repeated or empty header, in its order.
fn assert_many_lines_are_kept(replay: &Response, what: &str) {
    assert_eq!(
        replay.header_lines("link"),
        [&b"</a>; rel=a"[..], b"</b>; rel=b", b"</a>; rel=a"],
        "{what}"
    );
    // Envoy joins Vary headers before any filter runs.
    assert_eq!(replay.header_lines("vary"), [b"a,b, c"], "{what}");
    assert_eq!(
        replay.header_lines("x-warning"),
        [&b"199 - \"a\""[..], b"199 - \"b\""],
        "{what}"
    );
    assert_eq!(replay.header_lines("x-one"), [b"1", b"1"], "{what}");
    assert_eq!(replay.header_lines("x-two"), [b""], "{what}");
    assert_eq!(
        (replay.header("location"), replay.header("etag")),
        (Some("/pay/7"), Some("W/\"7\""))
    );
}

/// A replay preserves headers, adds none, and has no forbidden body.
/// On a replay without a body, see envoyproxy/envoy#36435.
#[tokio::test(flavor = "multi_thread")]
async fn heads_are_replayed_line_by_line() {
    let service = RawService::start_with(|seen, _| {
        // The path is the index of a row of `RAW`.
        let Ok(row) = seen.path[1..].parse::<usize>() else {
            return RawReply::whole(200, &[], b"");
        };
        let end = if RAW[row].0.contains("connection: close") {
            End::Close
        } else {
            End::KeepOpen
        };
        RawReply::new(format!("HTTP/1.1 {}", RAW[row].0), end)
    })
    .await;
    let envoy = Envoy::builder().service_addr(service.addr()).start().await;

    for proto in Protocol::BOTH {
        for (row, (sent, body)) in RAW.iter().enumerate() {
            let (what, key) = (format!("{sent:?} {proto:?}"), unique_key());
            let (first, replay) =
                first_and_replay(envoy.addr(), proto, &format!("/{row}"), &key).await;
            assert_eq!(service.executions_of(&key), 1, "{what}");

            let (status, types) = (final_status(sent), content_types(sent));
            for response in [&first, &replay] {
                assert_eq!(
                    (response.status, response.text().as_str()),
                    (status, *body),
                    "{what}"
                );
                assert_eq!(
                    response.header_lines("content-type"),
                    types,
                    "{what}: {response:?}"
                );
            }

            if *sent == MANY_LINES {
                assert_many_lines_are_kept(&replay, &what);
            }
        }
    }

    assert_eq!(envoy.metric("tombstones").await, 0);
    envoy.assert_sound().await;
}

/// The service sends the trailer `x-sum: 1` after a body, without a body, and after a body whose
/// length it has announced.
async fn assert_response_trailers_are_replayed(
    envoy: &Envoy,
    service: &FakeService,
    proto: Protocol,
) {
    for (path, status, body) in [
        ("/2/trailers", 201, "body"),
        ("/2/only", 202, ""),
        ("/2/announced", 203, "body"),
    ] {
        let (key, request) = new_payment(path);
        let first = ask(envoy, proto, &request).await;
        assert_eq!(
            (first.status, first.text().as_str()),
            (status, body),
            "{path} {proto:?}"
        );
        // HTTP/1 can't carry trailers after a content-length.
        if proto == Protocol::Http2 || path != "/2/announced" {
            let trailers = first.trailers.as_deref().unwrap_or_default();
            assert_eq!(
                trailers,
                [(b"x-sum".to_vec(), b"1".to_vec())],
                "{path} {proto:?}"
            );
        }

        let replay = ask(envoy, proto, &request).await;
        if body.is_empty() {
            // Envoy loses trailers that follow no body.
            let found = (
                replay.header("x-idempotency-refusal"),
                replay.header("x-sum"),
            );
            assert_eq!(found, (Some("response-not-kept"), None), "{path} {proto:?}");
        } else {
            assert_eq!(
                replay.header_lines("idempotent-replayed"),
                [b"true"],
                "{path} {proto:?}"
            );
            // HTTP/1 sends trailers only after chunks.
            assert_eq!(replay.header("content-length"), None, "{path} {proto:?}");
            assert_eq!(
                (replay.status, replay.text().as_str()),
                (status, body),
                "{path} {proto:?}"
            );
            let trailers = replay.trailers.as_deref().unwrap_or_default();
            assert_eq!(
                trailers,
                [(b"x-sum".to_vec(), b"1".to_vec())],
                "{path} {proto:?}"
            );
        }
        assert_eq!(service.executions_of(&key), 1, "{path} {proto:?}");
    }
}

/// A request that ends with trailers runs once and is replayed, with or without a body.
async fn assert_request_trailers_end_the_request(
    envoy: &Envoy,
    service: &FakeService,
    proto: Protocol,
) {
    for body in ["amount=1", ""] {
        for upstream in UPSTREAMS {
            let key = unique_key();
            let path = format!("{upstream}request");
            let request = Request::post(&path)
                .key(&key)
                .body(body)
                .chunked(&[3])
                .trailer("x-check", "abc");

            let first = ask(envoy, proto, &request).await;
            let replay = ask(envoy, proto, &request).await;
            assert_replay(&replay, &path);
            assert_eq!(
                (first.status, first.execution()),
                (200, replay.execution()),
                "{path} {proto:?}"
            );
            assert_eq!(service.executions_of(&key), 1, "{path} {proto:?}");

            let seen = service
                .requests()
                .into_iter()
                .find(|seen| seen.key() == Some(key.as_bytes()))
                .unwrap();
            assert_eq!(seen.body, body.as_bytes(), "{path} {proto:?}");
            // Only the cluster with HTTP/2 passes trailers on.
            if upstream == "/2/" {
                assert_eq!(
                    seen.trailers,
                    [(b"x-check".to_vec(), b"abc".to_vec())],
                    "{path} {proto:?}"
                );
            }
        }
    }
}

/// Trailers end a message, and a response is replayed with them.
#[tokio::test(flavor = "multi_thread")]
async fn trailers_end_a_request_and_are_replayed_with_a_response() {
    let service = FakeService::start().await;
    service.respond(
        "/2/trailers",
        Reply::status(201).chunk("body").trailer("x-sum", "1"),
    );
    service.respond("/2/only", Reply::status(202).trailer("x-sum", "1"));
    let announced = Reply::status(203)
        .header("content-length", "4")
        .chunk("body")
        .trailer("x-sum", "1");
    service.respond("/2/announced", announced);

    let builder = both_upstreams(Envoy::builder(), service.addr());
    let envoy = builder
        .hcm_patch(json!({"http_protocol_options": {"enable_trailers": true}}))
        .start()
        .await;

    for proto in Protocol::BOTH {
        assert_response_trailers_are_replayed(&envoy, &service, proto).await;
        assert_request_trailers_end_the_request(&envoy, &service, proto).await;
    }

    // Only `/2/only` was not kept, once for each protocol.
    assert_eq!(envoy.metric("not_kept_replies").await, 2);
    envoy.assert_sound().await;
}

/// The filter copies a response for the record, and passes each chunk on at once.
#[tokio::test(flavor = "multi_thread")]
async fn a_slow_response_is_not_delayed() {
    let service = FakeService::start().await;
    let envoy = both_upstreams(Envoy::builder(), service.addr())
        .start()
        .await;

    for proto in Protocol::BOTH {
        for upstream in UPSTREAMS {
            for with_length in [true, false] {
                let path = format!("{upstream}{proto:?}/{with_length}");
                let barriers = [Barrier::new(), Barrier::new()];
                let reply = Reply::status(200)
                    .chunk("one")
                    .wait(&barriers[0])
                    .chunk("two")
                    .wait(&barriers[1])
                    .chunk("three");
                let reply = if with_length {
                    reply
                } else {
                    reply.no_content_length()
                };
                service.respond(&path, reply);

                let (key, request) = new_payment(&path);
                let mut pending = begin(&envoy, proto, &request).await;
                pending.head().await.unwrap();
                for (chunk, barrier) in ["one", "two"].into_iter().zip(&barriers) {
                    // The chunk arrives while the service still holds back the next one.
                    assert_eq!(
                        pending.read_exactly(chunk.len()).await.unwrap(),
                        chunk.as_bytes(),
                        "{path}"
                    );
                    barrier.wait_arrived(1, PATIENCE).await;
                    barrier.open();
                }

                assert_eq!(
                    pending.finish().await.unwrap().text(),
                    "onetwothree",
                    "{path}"
                );

                let replay = ask(&envoy, proto, &request).await;
                assert_replay(&replay, &path);
                assert_eq!(
                    (replay.text().as_str(), service.executions_of(&key)),
                    ("onetwothree", 1),
                    "{path}"
                );
            }
        }
    }

    envoy.assert_sound().await;
}

/// With `before_response_end`, any worker can replay a response once its client has seen the end.
#[tokio::test(flavor = "multi_thread")]
async fn a_response_that_was_seen_whole_is_replayable_at_once() {
    const ROUNDS: usize = 200;
    let service = FakeService::start().await;
    let body = Rng::new(1).bytes(30_000);
    for upstream in UPSTREAMS {
        service.respond(&format!("{upstream}length"), Reply::ok(body.clone()));
        service.respond(
            &format!("{upstream}stream"),
            Reply::ok(body.clone()).no_content_length(),
        );
        service.respond(&format!("{upstream}head"), Reply::status(204));
    }
    let envoy = both_upstreams(Envoy::builder().workers(4), service.addr())
        .start()
        .await;

    for round in 0..ROUNDS {
        // Every twelve rounds go through all combinations of the client's protocol, the service's
        // protocol, and the kind of response.
        let proto = Protocol::BOTH[round % 2];
        let path = format!(
            "{}{}",
            UPSTREAMS[round / 2 % 2],
            ["length", "stream", "head"][round % 3]
        );
        let (key, request) = new_payment(&path);

        // Connect in advance, so that the retry follows immediately.
        let mut other = Client::connect(envoy.addr(), proto).await;
        let first = ask(&envoy, proto, &request).await;
        let replay = other.send(&request).await.unwrap();
        assert_replay(&replay, &path);
        assert!(
            replay.body == first.body && replay.status == first.status,
            "{path}"
        );
        assert_eq!(service.executions_of(&key), 1, "{path}");
    }

    assert!(envoy.workers_that_served().await >= 2);
    envoy.assert_sound().await;
}

/// A compressor nearer the client compresses the replay for the client that asks, from one and the
/// same record.
#[tokio::test(flavor = "multi_thread")]
async fn a_compressor_in_front_works_on_replays_as_on_first_responses() {
    let compressor = json!({
        "name": "compressor",
        "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.filters.http.compressor.v3.Compressor",
            "compressor_library": {
                "name": "gzip",
                "typed_config": {"@type": "type.googleapis.com/envoy.extensions.compression.gzip.compressor.v3.Gzip"}
            }
        }
    });
    let text = "amount: 1\n".repeat(1000);
    let (envoy, service) = Envoy::builder()
        .filters_before(vec![compressor])
        .with_service()
        .await;
    service.respond(
        "/",
        Reply::ok(text.clone()).header("content-type", "text/plain"),
    );

    for proto in Protocol::BOTH {
        let (key, plain) = new_payment("/pay");
        let packed = plain.clone().header("accept-encoding", "gzip");
        let mut client = Client::connect(envoy.addr(), proto).await;

        let first = client.send(&packed).await.unwrap();
        let replay = client.send(&packed).await.unwrap();
        // Both are far shorter than the text, and begin with the two bytes that mark gzip.
        for response in [&first, &replay] {
            assert_eq!(
                response.header("content-encoding"),
                Some("gzip"),
                "{response:?}"
            );
            assert!(
                response.body.len() < text.len() / 4 && response.body.starts_with(b"\x1f\x8b"),
                "{response:?}"
            );
        }
        assert!(first.body == replay.body);
        assert_eq!(replay.header_lines("idempotent-replayed"), [b"true"]);

        // A client that doesn't accept gzip gets the plain text from the same record.
        let replay = client.send(&plain).await.unwrap();
        assert_replay(&replay, "plain");
        assert!(replay.text() == text && replay.header("content-encoding").is_none());
        assert_eq!(service.executions_of(&key), 1);
    }

    envoy.assert_sound().await;
}

/// The response's `content-length` is wrong. Depending on how Envoy reacts, the retry gets 409
/// because the response was not kept, or 424 because it broke off. It never gets a replay. See
/// envoyproxy/envoy#35884 and envoyproxy/envoy#36227.
#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_content_length_over_http2_is_not_kept() {
    let service = FakeService::start().await;
    // The body has four bytes.
    for (path, length) in [("/2/long", "100"), ("/2/short", "2")] {
        let reply = Reply::status(200)
            .no_content_length()
            .header("content-length", length)
            .chunk("four");
        service.respond(path, reply);
    }
    let envoy = both_upstreams(Envoy::builder(), service.addr())
        .start()
        .await;

    for proto in Protocol::BOTH {
        for path in ["/2/long", "/2/short"] {
            let (key, request) = new_payment(path);
            let first = send_once(envoy.addr(), proto, &request).await;
            let (retry, _) = ask_until_decided(&envoy, proto, &request).await;
            assert!(
                !retry.is_replay(),
                "{path} {proto:?}: {first:?}, then {retry:?}"
            );
            assert!(
                [409, 424].contains(&retry.status),
                "{path} {proto:?}: {first:?}, then {retry:?}"
            );
            assert_eq!(service.executions_of(&key), 1, "{path} {proto:?}");
        }
    }

    envoy.assert_sound().await;
}

/// HTTP/1 clients that compare names by case need the same ones on a replay.
#[tokio::test(flavor = "multi_thread")]
async fn a_replays_names_have_the_case_that_the_connection_manager_sets() {
    let service = RawService::start(RawReply::whole(201, &[("X-MADE", b"1")], b"x")).await;
    let proper = json!({"header_key_format": {"proper_case_words": {}}});
    for (options, name) in [(json!({}), "x-made"), (proper, "X-Made")] {
        let envoy = Envoy::builder()
            .hcm_patch(json!({"http_protocol_options": options}))
            .service_addr(service.addr())
            .start()
            .await;

        let (key, request) = new_payment("/");
        for is_replay in [false, true] {
            let answer = ask(&envoy, Protocol::Http1, &request).await;
            assert_eq!(
                (answer.is_replay(), service.executions_of(&key)),
                (is_replay, 1)
            );
            assert!(
                answer
                    .headers
                    .iter()
                    .any(|(found, _)| found == name.as_bytes()),
                "{name}: {answer:?}"
            );
        }
    }
}

/// `HOST=native` skips these tests. With the native module:
///
/// - A replay has the route's headers of the first response, not new ones.
mod wasm_only {
    use super::*;

    /// Envoy adds route and virtual host headers to replays too. Stored headers are not duplicated,
    /// and the others get fresh values.
    #[tokio::test(flavor = "multi_thread")]
    async fn lines_that_the_route_adds_are_not_doubled_on_a_replay() {
        let add = |name: &str, value: &str, action: &str| json!({"header": {"key": name, "value": value}, "append_action": action});
        let routes = vec![json!({
            "match": {"prefix": "/"}, "route": {"cluster": "origin"},
            "response_headers_to_add": [
                add("x-route", "route", "APPEND_IF_EXISTS_OR_ADD"),
                add("x-both", "route", "APPEND_IF_EXISTS_OR_ADD"),
                add("cache-control", "private", "OVERWRITE_IF_EXISTS_OR_ADD"),
                add("set-cookie", "a=%REQ(x-cookie)%", "APPEND_IF_EXISTS_OR_ADD"),
            ]
        })];
        let host = json!({"response_headers_to_add": [add("x-host", "host", "OVERWRITE_IF_EXISTS_OR_ADD")]});
        let (envoy, service) = Envoy::builder()
            .routes(routes)
            .main(|main| main.virtual_host = host)
            .with_service()
            .await;

        service.respond(
            "/",
            Reply::ok("hi")
                .header("x-both", "upstream")
                .header("cache-control", "public"),
        );

        for proto in Protocol::BOTH {
            let (key, request) = new_payment("/pay");
            let first = ask(&envoy, proto, &request.clone().header("x-cookie", "1")).await;
            let replay = ask(&envoy, proto, &request.clone().header("x-cookie", "2")).await;
            assert_replay(&replay, "route");

            for response in [&first, &replay] {
                assert_eq!(response.header_lines("x-route"), [b"route"], "{response:?}");
                assert_eq!(response.header_lines("x-host"), [b"host"], "{response:?}");
                assert_eq!(
                    response.header_lines("x-both"),
                    [&b"upstream"[..], b"route"],
                    "{response:?}"
                );
            }
            assert_eq!(first.header("cache-control"), Some("private"));
            // This header is not stored, so the route adds a fresh value.
            assert_eq!(replay.header_lines("set-cookie"), [b"a=2"], "{replay:?}");
            assert_eq!(service.executions_of(&key), 1);

            // A refusal gets the route's header too.
            let mismatch = ask(&envoy, proto, &request.body("amount=2")).await;
            assert_eq!(mismatch.kind(), refusal(422, "mismatch"));
            assert_eq!(mismatch.header_lines("x-route"), [b"route"], "{mismatch:?}");
        }

        envoy.assert_sound().await;
    }
}

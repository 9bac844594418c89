//! The filter behind a body reader, without `allow_on_headers_stop_iteration`.
//!
//! That option lets the filter hold a request until its body has arrived, but a mesh can't set it.
//! The body reader buffers the body instead, and reports it to the filter.

use std::net::SocketAddr;

use serde_json::{Value, json};

use testkit::envoy::config::lua;
use testkit::*;

/// The length of a large body, and `max_request_body_bytes` where a rule sets it.
const LIMIT: usize = 200_000;

fn plugin(rules: &[Value]) -> Value {
    json!({"store": {"shared_data": {"max_records": 1024}}, "rules": rules})
}

/// A filter for the POSTs below each of these paths, with an embedded store of its own. All such
/// filters share one VM, which saves compiling the module.
fn filter(name: &str, paths: &[&str]) -> FilterSpec {
    let rules: Vec<_> = paths.iter().map(|path| rule_for(path, json!({}))).collect();
    FilterSpec {
        vm_id: Some("idempotency".to_owned()),
        ..FilterSpec::new(name, plugin(&rules))
    }
    .behind_reader()
}

/// A listener with exactly these filters in front of the router.
fn listener(name: &str, filters: Vec<Value>) -> ListenerSpec {
    ListenerSpec {
        filters_before: filters,
        ..ListenerSpec::new(name, None)
    }
}

async fn send(addr: SocketAddr, proto: Protocol, request: &Request) -> Response {
    send_once(addr, proto, request)
        .await
        .unwrap_or_else(|error| panic!("{proto:?} {}: {error:?}", request.path))
}

/// The request goes to the address `first`, and reaches the service unchanged. At `again`, its
/// retry is replayed, and a body whose last byte differs is a mismatch.
async fn assert_protected(
    [first, again]: [SocketAddr; 2],
    service: &FakeService,
    proto: Protocol,
    request: Request,
) {
    let key = unique_key();
    let mut request = request.key(&key);
    let what = format!(
        "{proto:?} {} {} {:?}",
        request.path,
        request.body.len(),
        request.framing
    );

    let answer = send(first, proto, &request).await;
    assert!(answer.ran(), "{what}: {answer:?}");
    let seen = service.requests().pop().unwrap();
    assert!(
        seen.body == request.body && seen.trailers == request.trailers,
        "{what}"
    );

    assert!(
        send(again, proto, &request).await.replays(&answer),
        "{what}"
    );

    let last = request.body.pop();
    request.body.push(last.map_or(0, |byte| byte ^ 1));
    assert_eq!(
        send(again, proto, &request).await.kind(),
        refusal(422, "mismatch"),
        "{what}"
    );

    assert_eq!(
        service
            .requests()
            .iter()
            .filter(|seen| seen.key() == Some(key.as_bytes()))
            .count(),
        1,
        "{what}"
    );
}

/// The rule for `/hook` finds its key in the body behind the reader too, and the body reaches no
/// log.
async fn assert_key_in_the_body_is_found(read: &Envoy, ordinary: &Envoy, service: &FakeService) {
    let event = |body: &str| {
        Request::post("/hook")
            .header("content-type", "application/json")
            .body(body)
    };
    let first = ask(
        read,
        Protocol::Http1,
        &event(r#"{"id": "e1", "secret": 1}"#).chunked(&[5]),
    )
    .await;
    for envoy in [read, ordinary] {
        assert!(
            ask(envoy, Protocol::Http2, &event(r#"{"secret":1,"id":"e1"}"#))
                .await
                .replays(&first)
        );
    }
    assert_eq!(service.executions(|seen| seen.path == "/hook"), 1);

    read.wait_access_log(|line| line.starts_with("/hook "), PATIENCE)
        .await;
    assert!(!(read.access_log_lines().concat() + &read.log_text()).contains("secret"));
}

/// Each of the two workers gets the reports of its own requests, so 32 duplicates run once.
async fn assert_each_worker_gets_its_reports(read: &Envoy, service: &FakeService) {
    let (key, request) = new_payment("/pay");
    let answers = burst(read.addr(), Protocol::Http1, vec![request; 32]).await;
    assert!(
        answers
            .iter()
            .all(|answer| matches!(answer.as_ref().unwrap().status, 200 | 409))
    );
    assert_eq!(
        (
            service.executions_of(&key),
            read.workers_that_served().await
        ),
        (1, 2)
    );
}

/// A chunked request whose body exceeds the small buffers.
fn large_post(path: &str) -> Request {
    Request::post(path)
        .body(Rng::new(1).bytes(LIMIT))
        .chunked(&[16_000])
}

/// The name of the listener, and of its filter, for one mistake and protocol.
fn name_of(case: &str, proto: Protocol) -> String {
    format!("{case}-{proto:?}")
}

/// Each listener whose order is right protects its requests. `listeners_in_every_order` builds
/// them.
async fn assert_right_orders_protect(envoy: &Envoy, service: &FakeService) {
    for proto in Protocol::BOTH {
        for (name, request) in [
            ("paired", large_post("/one")),
            ("paired", large_post("/two")),
            ("paired", large_post("/both")),
            ("sorted", large_post("/one")),
            ("sorted", large_post("/two")),
            ("with_setting", large_post("/one")),
            ("small", large_post("/one").body("fits")),
            (
                "continuing",
                large_post("/one").header("expect", "100-continue"),
            ),
        ] {
            assert_protected([envoy.addr_of(name); 2], service, proto, request).await;
        }

        // No rule covers `/other`, so its body is not held, and may exceed Envoy's buffer.
        assert!(
            send(envoy.addr_of("small"), proto, &large_post("/other"))
                .await
                .ran()
        );
        assert!(service.requests().pop().unwrap().body == large_post("/other").body);

        // A client that leaves within its body has claimed nothing.
        let (key, request) = new_payment("/one");
        let client = Client::connect(envoy.addr_of("paired"), proto).await;
        client.leave_within_the_body(&request).await.unwrap();
        assert!(
            send(envoy.addr_of("paired"), proto, &request.body("another"))
                .await
                .ran()
        );
        assert_eq!(service.executions_of(&key), 1);
    }
}

/// Each mistake in the order is refused, and the log names its cause.
async fn assert_wrong_orders_refuse(envoy: &Envoy, service: &FakeService) {
    let before = service.requests().len();
    for proto in Protocol::BOTH {
        #[rustfmt::skip]
        let cases = [
            ("missing", refusal(500, "misconfigured"), "no body reader is in front of this filter"),
            ("behind", refusal(500, "misconfigured"), "no body reader is in front of this filter"),
            ("between", refusal(500, "misconfigured"), "passed the body reader"),
            ("second", refusal(500, "misconfigured"), "passed the body reader"),
            ("delayed", refusal(502, "failed"), "delays or changes their body"),
            ("small", (413, None), "exceeds Envoy's buffer"),
        ];
        for (case, kind, cause) in cases {
            let name = name_of(case, proto);
            // The client also tries to forge the reader's report.
            let request = large_post("/both")
                .key(format!("{name}-{}", unique_key()))
                .header("idempotency_body_reader", "offer 1 1");
            assert_eq!(
                send(envoy.addr_of(&name), proto, &request).await.kind(),
                kind,
                "{name}"
            );
            poll_until(PATIENCE, &format!("{cause:?} from {name}"), async || {
                envoy
                    .log_text()
                    .lines()
                    .any(|line| line.contains(&name) && line.contains(cause))
                    .then_some(())
            })
            .await;
        }
    }

    // At most the head of a delayed request has reached the service.
    for seen in service.requests().split_off(before) {
        assert!(
            seen.key().unwrap().starts_with(b"delayed") && !seen.complete && seen.body.is_empty()
        );
    }
}

/// `HOST=native` skips these tests. With the native module:
///
/// - `allow_on_headers_stop_iteration`, remote code and capabilities are not needed.
mod wasm_only {
    use super::*;

    /// Each body runs on one Envoy and is replayed on the other: plain, chunked, and with a
    /// trailer.
    async fn assert_bodies_cross_over(
        read: &Envoy,
        ordinary: &Envoy,
        service: &FakeService,
        proto: Protocol,
        path: &str,
        rng: &mut Rng,
    ) {
        for envoys in [
            [read.addr(), ordinary.addr()],
            [ordinary.addr(), read.addr()],
        ] {
            for length in [0, 1, LIMIT] {
                let request = Request::post(path).body(rng.bytes(length));
                let chunked = request.clone().chunked(&[1, 8191, 16_000]);
                for request in [request, chunked.clone(), chunked.trailer("checksum", "1")] {
                    assert_protected(envoys, service, proto, request).await;
                }
            }
        }
    }

    async fn assert_body_above_the_limit_is_refused(
        read: &Envoy,
        service: &FakeService,
        proto: Protocol,
        path: &str,
    ) {
        let large = Request::post(path)
            .key(unique_key())
            .body(vec![0; 3 * LIMIT])
            .chunked(&[16_000]);
        let before = service.requests().len();
        let answer = ask(read, proto, &large).await;
        assert_eq!(
            (answer.kind(), service.requests().len()),
            (refusal(413, "payload-too-large"), before)
        );
    }

    /// The checks share two Envoys and their Redis.
    #[tokio::test(flavor = "multi_thread")]
    async fn both_kinds_of_envoy_share_the_records_of_all_kinds_of_bodies() {
        let (service, redis) = tokio::join!(FakeService::start(), Redis::start());
        let limited = |settings: Value| {
            let mut rule = json!({"max_request_body_bytes": LIMIT});
            deep_merge(&mut rule, &settings);
            rule
        };
        let rules = [
            rule_for("pay", limited(json!({}))),
            rule_for(
                "direct",
                limited(json!({"execution": "detached_direct", "execute_timeout": "30s"})),
            ),
            rule_for(
                "hook",
                json!({"key": {"from": [{"body": "/id"}]}, "fingerprint": {"body": {"as": "value"}}}),
            ),
        ];

        let start = |way| {
            let builder = Envoy::builder()
                .plugin(on_redis(plugin(&rules), Pace::PATIENT))
                .body_way(way)
                .service_addr(service.addr())
                .service_http2(true)
                .access_log_format(
                    "%REQ(:PATH)% %FILTER_STATE(wasm.idempotency_body_reader:PLAIN)%",
                )
                .hcm_patch(json!({"http_protocol_options": {"enable_trailers": true}}));
            linked(builder, redis.addr(), Pace::PATIENT).start()
        };

        // `read` has a reader in a VM of its own, and `ordinary` has
        // `allow_on_headers_stop_iteration`.
        let (read, ordinary) = tokio::join!(start(BodyWay::ReaderApart), start(BodyWay::Envoy));

        let mut rng = Rng::new(33);
        for proto in Protocol::BOTH {
            for path in ["/pay", "/direct"] {
                assert_bodies_cross_over(&read, &ordinary, &service, proto, path, &mut rng).await;
                assert_body_above_the_limit_is_refused(&read, &service, proto, path).await;
            }
        }

        assert_key_in_the_body_is_found(&read, &ordinary, &service).await;
        assert_each_worker_gets_its_reports(&read, &service).await;
        read.assert_sound().await;
    }

    /// An Envoy with a listener for each order of readers and filters.
    fn listeners_in_every_order() -> testkit::envoy::Builder {
        // Two filters, and a reader for each. Both cover `/both`.
        let (one, two) = (
            filter("one", &["one", "both"]),
            filter("two", &["two", "both"]),
        );
        let is_apart = false;
        let [filter1, filter2, reader1, reader2] =
            [&one, &two, &one.reader(is_apart), &two.reader(is_apart)].map(FilterSpec::to_json);
        let with_setting = FilterSpec {
            headers_stop_iteration: true,
            ..filter("set", &["one"])
        }
        .to_json();
        // Two foreign filters: one holds a request until its body is whole, and one delays the
        // body.
        let holding = lua("function envoy_on_request(request) request:body() end");
        let delaying = json!({"name": "bandwidth_limit", "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.filters.http.bandwidth_limit.v3.BandwidthLimit",
            "stat_prefix": "slow", "enable_mode": "REQUEST", "limit_kbps": 1,
        }});

        let chain =
            |name, filters: &[&Value]| listener(name, filters.iter().copied().cloned().collect());
        let small = |listener| ListenerSpec {
            per_connection_buffer_limit_bytes: Some(32 << 10),
            hcm_patch: json!({"http2_protocol_options": {"initial_stream_window_size": 65_536}}),
            ..listener
        };
        let continuing = ListenerSpec {
            hcm_patch: json!({"proxy_100_continue": true}),
            ..chain("continuing", &[&reader1, &filter1])
        };

        // The listeners whose order is right.
        let mut builder = Envoy::builder()
            .workers(1)
            .without_filter()
            .listener(chain("paired", &[&reader1, &filter1, &reader2, &filter2]))
            .listener(chain("sorted", &[&reader1, &reader2, &filter1, &filter2]))
            .listener(chain("with_setting", &[&reader1, &with_setting]))
            .listener(small(chain("small", &[&reader1, &filter1])))
            .listener(continuing);

        // The listeners whose order is a mistake, each with the filters before and behind ours. A
        // filter logs each cause only once in a while, so each case has its own.
        for proto in Protocol::BOTH {
            let mistake = |case, before: &[&Value], behind: &[&Value]| {
                let name = name_of(case, proto);
                let own = filter(&name, &["both"]).to_json();
                listener(
                    &name,
                    [before, &[&own], behind]
                        .concat()
                        .into_iter()
                        .cloned()
                        .collect(),
                )
            };
            builder = builder
                .listener(mistake("missing", &[], &[]))
                .listener(mistake("behind", &[], &[&reader1]))
                .listener(mistake("between", &[&reader1, &holding], &[]))
                .listener(mistake("second", &[&reader1, &reader2, &filter1], &[]))
                .listener(mistake("delayed", &[&reader1, &delaying], &[]))
                .listener(small(mistake("small", &[&reader1], &[])));
        }
        builder
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn every_order_of_readers_and_filters_protects_or_refuses() {
        let (envoy, service) = listeners_in_every_order().with_service().await;

        assert_right_orders_protect(&envoy, &service).await;
        assert_wrong_orders_refuse(&envoy, &service).await;
        envoy.assert_sound().await;
    }
}

//! Each way in which an inline execution ends without a usable response: what the retry gets, and
//! how often the service runs.
//!
//! A claim is released if the request provably wasn't sent. Otherwise it is retained as failed,
//! with a reason, and retries get 424. A request's header `x-fault` chooses its fault, and the
//! retry comes without that header.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use testkit::envoy::config::guarded_metadata;
use testkit::envoy::config::{cluster, lua};
use testkit::*;

/// The access log format, with the key first for lookups.
const LOG: &str = "%REQ(IDEMPOTENCY-KEY)% %RESPONSE_CODE% %RESPONSE_CODE_DETAILS% %RESPONSE_FLAGS% \
                   attempts=%UPSTREAM_REQUEST_ATTEMPT_COUNT% %FILTER_STATE(wasm.idempotency:PLAIN)%";

/// `%RESPONSE_CODE_DETAILS%`, the third word of a line in the format [`LOG`].
fn details_of(line: &str) -> &str {
    line.split(' ').nth(2).unwrap()
}

/// One way to end an execution without a usable response of the upstream.
#[derive(Clone, Copy, Debug)]
struct Fault {
    /// The value of `x-fault`, which picks the route, the cluster and what filters and upstreams
    /// do.
    name: &'static str,
    /// The status the client sees; `None`: the response is cut off or never comes.
    status: Option<u16>,
    /// How the code details of the access log begin.
    details: &'static str,
    /// `%UPSTREAM_REQUEST_ATTEMPT_COUNT%`.
    attempts: &'static str,
    /// How often an upstream saw the whole request.
    ran: usize,
    /// The recorded failure reason, or `None` if nothing was sent and the claim is released.
    reason: Option<&'static str>,
}

const CONNECT: &str = "upstream_reset_before_response_started{remote_connection_failure";
const CONNECT_TIMEOUT: &str = "upstream_reset_before_response_started{connection_timeout";
const CLOSED: &str = "upstream_reset_before_response_started{connection_termination";
const MALFORMED: &str = "upstream_reset_before_response_started{protocol_error";
const CUT: &str = "upstream_reset_after_response_started{protocol_error";

#[rustfmt::skip]
const FAULTS: &[Fault] = &[
    // Nothing is sent.
    Fault { name: "no_route", status: Some(404), details: "route_not_found", attempts: "0", ran: 0, reason: None },
    Fault { name: "no_cluster", status: Some(503), details: "cluster_not_found", attempts: "0", ran: 0, reason: None },
    Fault { name: "no_host", status: Some(503), details: "no_healthy_upstream", attempts: "1", ran: 0, reason: None },
    Fault { name: "direct", status: Some(409), details: "direct_response", attempts: "0", ran: 0, reason: None },
    Fault { name: "drop_overload", status: Some(503), details: "unconditional_drop_overload", attempts: "0", ran: 0, reason: None },
    Fault { name: "rbac", status: Some(403), details: "rbac_access_denied", attempts: "0", ran: 0, reason: None },
    Fault { name: "lua_respond", status: Some(402), details: "lua_response", attempts: "0", ran: 0, reason: None },
    Fault { name: "fault_abort", status: Some(418), details: "fault_filter_abort", attempts: "0", ran: 0, reason: None },
    Fault { name: "refused", status: Some(503), details: CONNECT, attempts: "1", ran: 0, reason: None },
    Fault { name: "connect_timeout", status: Some(503), details: CONNECT_TIMEOUT, attempts: "1", ran: 0, reason: None },
    // The route retries. The filter learns only how the last attempt ended, so it keeps the key.
    Fault { name: "refused_retried", status: Some(503), details: CONNECT, attempts: "2", ran: 0, reason: Some("reset") },
    // The service has the request, and never answers.
    Fault { name: "route_timeout", status: Some(504), details: "response_timeout", attempts: "1", ran: 1, reason: Some("timeout") },
    Fault { name: "try_timeout", status: Some(504), details: "upstream_per_try_timeout", attempts: "1", ran: 1, reason: Some("timeout") },
    Fault { name: "idle_timeout", status: Some(504), details: "stream_idle_timeout", attempts: "1", ran: 1, reason: Some("timeout") },
    Fault { name: "max_duration", status: Some(504), details: "max_duration_timeout", attempts: "1", ran: 1, reason: Some("timeout") },
    Fault { name: "upstream_max_duration", status: Some(504), details: "upstream_max_stream_duration_reached", attempts: "1", ran: 1, reason: Some("timeout") },
    // It breaks the connection, or sends no valid head.
    Fault { name: "rst", status: Some(503), details: CLOSED, attempts: "1", ran: 1, reason: Some("reset") },
    Fault { name: "close", status: Some(503), details: CLOSED, attempts: "1", ran: 1, reason: Some("reset") },
    Fault { name: "garbage", status: Some(502), details: MALFORMED, attempts: "1", ran: 1, reason: Some("reset") },
    Fault { name: "half_head", status: Some(502), details: MALFORMED, attempts: "1", ran: 1, reason: Some("reset") },
    // Its response is cut off after the head.
    Fault { name: "cut_length_fin", status: None, details: CUT, attempts: "1", ran: 1, reason: Some("truncated") },
    Fault { name: "cut_length_rst", status: None, details: CUT, attempts: "1", ran: 1, reason: Some("truncated") },
    Fault { name: "cut_chunked_fin", status: None, details: CUT, attempts: "1", ran: 1, reason: Some("truncated") },
    Fault { name: "cut_chunked_rst", status: None, details: CUT, attempts: "1", ran: 1, reason: Some("truncated") },
    Fault { name: "cut_garbage", status: None, details: CUT, attempts: "1", ran: 1, reason: Some("truncated") },
    Fault { name: "cut_idle", status: None, details: "stream_idle_timeout", attempts: "1", ran: 1, reason: Some("truncated") },
    // A later filter can't buffer the response, and Envoy replaces it.
    Fault { name: "lua_buffer", status: Some(500), details: "response_payload_too_large", attempts: "1", ran: 1, reason: Some("replaced") },
];

/// What the raw upstream does, by `x-fault`.
fn raw_answer(seen: &Seen) -> RawReply {
    let chunked = |rest: &str, end| {
        RawReply::new(
            format!("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n{rest}"),
            end,
        )
    };
    match seen.header("x-fault").unwrap_or_default() {
        "rst" => RawReply::reset_before_response(),
        "close" => RawReply::new("", End::Close),
        "garbage" => RawReply::new("\x00\x01 this is no HTTP\r\n\r\n", End::Close),
        "half_head" => RawReply::new("HTTP/1.1 200 OK\r\ncontent-le", End::Close),
        "cut_length_fin" => RawReply::truncated(100, b"ten bytes!", End::Close),
        "cut_length_rst" => RawReply::truncated(100, b"ten bytes!", End::Reset),
        "cut_chunked_fin" => chunked("a\r\nten bytes!\r\n", End::Close),
        "cut_chunked_rst" => chunked("a\r\nten bytes!\r\n", End::Reset),
        "cut_garbage" => chunked("a\r\nten bytes!\r\nzz\r\n", End::KeepOpen),
        "cut_idle" => RawReply::truncated(100, b"ten bytes!", End::HangForever),
        "lua_buffer" => RawReply::whole(200, &[("x-lua", b"buffer")], &[b'x'; 150_000]),
        _ => RawReply::hang(),
    }
}

/// Filters nearer the upstream, each acting on its own `x-fault` only.
fn filters_after() -> Vec<Value> {
    let is = |name: &str| json!({"name": "x-fault", "string_match": {"exact": name}});
    vec![
        lua("function envoy_on_request(handle)
               if handle:headers():get('x-fault') == 'lua_respond' then
                 handle:respond({[':status'] = '402'}, 'pay first')
               end
             end
             function envoy_on_response(handle)
               if handle:headers():get('x-lua') == 'buffer' then handle:body() end
             end"),
        json!({
            "name": "rbac",
            "typed_config": {
                "@type": "type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC",
                "rules": {"action": "DENY", "policies": {"no": {
                    "permissions": [{"header": is("rbac")}], "principals": [{"any": true}]
                }}}
            }
        }),
        json!({
            "name": "fault",
            "typed_config": {
                "@type": "type.googleapis.com/envoy.extensions.filters.http.fault.v3.HTTPFault",
                "headers": [is("fault_abort")],
                "abort": {"http_status": 418, "percentage": {"numerator": 100}}
            }
        }),
    ]
}

/// A route for each value of `x-fault` but `no_route`, and one for requests without that header.
fn fault_routes() -> Vec<Value> {
    let route = |name: &str, action: Value| {
        let mut route = json!({"match": {"prefix": "/", "headers": [{"name": "x-fault", "string_match": {"exact": name}}]}});
        deep_merge(&mut route, &action);
        route
    };
    let to = |name: &str, cluster: &str, more: Value| {
        let mut action = json!({"cluster": cluster, "timeout": "15s"});
        deep_merge(&mut action, &more);
        route(name, json!({"route": action}))
    };
    let retrying = |name: &str, cluster: &str, policy: Value| {
        to(name, cluster, json!({"retry_policy": policy}))
    };

    // The mark lets the router retry, although no retry guard reports on its attempts.
    let mut wrongly_marked = retrying(
        "refused_retried",
        "refused",
        json!({"retry_on": "connect-failure", "num_retries": 1}),
    );
    wrongly_marked["metadata"] = guarded_metadata();

    let mut routes = vec![
        to(
            "no_cluster",
            "origin",
            json!({"cluster": null, "cluster_header": "x-cluster"}),
        ),
        to("no_host", "no_host", json!({})),
        route(
            "direct",
            json!({"direct_response": {"status": 409, "body": {"inline_string": "closed"}}}),
        ),
        to("drop_overload", "drop_overload", json!({})),
        to("refused", "refused", json!({})),
        to("connect_timeout", "unanswering", json!({})),
        wrongly_marked,
        to("route_timeout", "raw", json!({"timeout": "0.25s"})),
        retrying(
            "try_timeout",
            "raw",
            json!({"retry_on": "refused-stream", "per_try_timeout": "0.25s"}),
        ),
        to("idle_timeout", "raw", json!({"idle_timeout": "0.25s"})),
        to("cut_idle", "raw", json!({"idle_timeout": "0.25s"})),
        to(
            "max_duration",
            "raw",
            json!({"timeout": "0s", "max_stream_duration": {"max_stream_duration": "0.25s"}}),
        ),
        to(
            "upstream_max_duration",
            "raw_max_duration",
            json!({"timeout": "0s"}),
        ),
    ];

    // The first route that matches is taken, so these serve only the faults that have none above.
    let others = FAULTS.iter().filter(|fault| fault.name != "no_route");
    routes.extend(others.map(|fault| to(fault.name, "raw", json!({}))));
    routes.push(json!({
        "match": {"prefix": "/", "headers": [{"name": "x-fault", "present_match": true, "invert_match": true}]},
        "route": {"cluster": "origin", "timeout": "15s"}
    }));
    routes
}

/// A listener and the connections that fill its accept queue, so that connecting times out.
async fn unanswering() -> (TcpListener, Vec<TcpStream>) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let (listener, mut queued) = (socket.listen(1).unwrap(), vec![]);
    let addr = listener.local_addr().unwrap();
    while let Ok(stream) =
        tokio::time::timeout(Duration::from_millis(200), TcpStream::connect(addr)).await
    {
        queued.push(stream.unwrap());
    }
    (listener, queued)
}

/// An Envoy and upstreams that inject the fault named by `x-fault`.
struct Faulty {
    envoy: Envoy,
    service: FakeService,
    raw: RawService,
    _refused: Port,
    _unanswering: (TcpListener, Vec<TcpStream>),
}

impl Faulty {
    async fn start(builder: testkit::envoy::Builder) -> Faulty {
        let service = FakeService::start().await;
        let raw = RawService::start_with(|seen, _| raw_answer(seen)).await;
        let refused = Port::new();
        let unanswering = unanswering().await;

        let mut no_host = cluster("no_host", raw.addr(), false);
        no_host["load_assignment"]["endpoints"] = json!([]);
        let mut drop_overload = cluster("drop_overload", raw.addr(), false);
        drop_overload["load_assignment"]["policy"] =
            json!({"drop_overloads": [{"category": "all", "drop_percentage": {"numerator": 100}}]});
        let mut max_duration = cluster("raw_max_duration", raw.addr(), false);
        max_duration["typed_extension_protocol_options"] = json!({
            "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": {
                "@type": "type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions",
                "common_http_protocol_options": {"max_stream_duration": "0.25s"},
                "explicit_http_config": {"http_protocol_options": {}}
            }
        });
        let mut silent = cluster("unanswering", unanswering.0.local_addr().unwrap(), false);
        silent["connect_timeout"] = json!("0.25s");

        let mut builder = builder
            .service_addr(service.addr())
            .routes(fault_routes())
            .filters_after(filters_after())
            .per_connection_buffer_limit_bytes(65_536)
            .hcm_patch(json!({"http2_protocol_options": {
                "initial_stream_window_size": 65_536, "initial_connection_window_size": 65_536
            }}))
            .access_log_format(LOG);
        for cluster in [
            cluster("raw", raw.addr(), false),
            cluster("refused", refused.addr(), false),
            no_host,
            drop_overload,
            max_duration,
            silent,
        ] {
            builder = builder.extra_cluster(cluster);
        }
        let envoy = builder.start().await;
        Faulty {
            envoy,
            service,
            raw,
            _refused: refused,
            _unanswering: unanswering,
        }
    }

    /// How often either upstream has got this key.
    fn ran(&self, key: &str) -> usize {
        self.service.executions_of(key) + self.raw.executions_of(key)
    }

    /// Injects one fault, then retries without it.
    async fn play(&self, fault: &Fault, proto: Protocol) {
        let what = format!("{} {proto:?}", fault.name);
        let (key, clean) = new_payment("/pay");
        let faulty = clean
            .clone()
            .header("x-fault", fault.name)
            .header("x-cluster", "nowhere");

        let first = send_once(self.envoy.addr(), proto, &faulty).await;
        let line = self
            .envoy
            .wait_access_log(|line| line.starts_with(&key), PATIENCE)
            .await;
        assert_eq!(
            first.as_ref().ok().map(|response| response.status),
            fault.status,
            "{what}: {line}"
        );

        // A header tells the client that the outcome is unknown. Only Envoy's reply for a response
        // that is too large lacks it, because that reply skips all filters.
        if let Ok(response) = &first
            && fault.details != "response_payload_too_large"
        {
            let is_marked = response.header("idempotent-outcome").is_some();
            assert_eq!(is_marked, fault.reason.is_some(), "{what}: {line}");
        }

        // The log shows that the intended fault has happened, and what the filter made of it.
        let details = details_of(&line);
        assert!(details.starts_with(fault.details), "{what}: {line}");
        // The attempts are the fifth word of the format `LOG`.
        let attempts = line.split(' ').nth(4).unwrap();
        assert_eq!(
            attempts,
            format!("attempts={}", fault.attempts),
            "{what}: {line}"
        );
        assert_eq!(
            self.ran(&key),
            fault.ran,
            "{what}: the fault happened another way: {line}"
        );

        let word = fault
            .reason
            .map_or("released.not_sent".to_owned(), |reason| {
                format!("failed.{reason}")
            });
        assert!(
            line.contains(&format!(" {word} rule=payments attempt=1 key=")),
            "{what}: {line}"
        );

        // Both retries are refused, or the first runs and the second is replayed.
        let retries = [
            ask(&self.envoy, proto, &clean).await,
            ask(&self.envoy, proto, &clean).await,
        ];
        if let Some(reason) = fault.reason {
            retries
                .iter()
                .for_each(|retry| assert_failed(retry, reason, &what));
            assert_eq!(self.ran(&key), fault.ran, "{what}");
        } else {
            let [retry, again] = retries;
            assert!(
                retry.ran() && again.replays(&retry),
                "{what}: {retry:?}, {again:?}"
            );
            assert_eq!(
                (self.service.executions_of(&key), self.ran(&key)),
                (1, fault.ran + 1),
                "{what}"
            );
        }
    }
}

fn assert_failed(response: &Response, reason: &str, what: &str) {
    assert_eq!(
        response.kind(),
        refusal(424, "failed"),
        "{what}: {response:?}"
    );
    assert_eq!(response.json()["reason"], reason, "{what}: {response:?}");
}

/// Returns the non-zero counters of claim outcomes.
async fn ended_claims(envoy: &Envoy) -> BTreeMap<String, u64> {
    // The prefix matches both `retained.` and `released.`.
    let stats = envoy.stats("wasmcustom.idempotency.re").await;
    let counted = stats.into_iter().filter_map(|(name, count)| {
        let name = name.strip_prefix("wasmcustom.idempotency.")?;
        let ends = name.starts_with("retained.") || name.starts_with("released.");
        (ends && count > 0).then(|| (name.to_owned(), count))
    });
    counted.collect()
}

/// What provably was not sent runs again, and everything else is kept as failed.
/// On a timeout or an error after a commit, see ietf-wg-httpapi/idempotency#41.
#[tokio::test(flavor = "multi_thread")]
async fn unsent_requests_are_released_and_requests_that_may_have_run_are_retained() {
    let faulty = Faulty::start(Envoy::builder()).await;

    let mut plays = vec![];
    let mut expected = BTreeMap::<String, u64>::new();
    for fault in FAULTS {
        let ended = fault
            .reason
            .map_or("released.not_sent".to_owned(), |reason| {
                format!("retained.{reason}")
            });
        // Once for each protocol.
        *expected.entry(ended).or_default() += 2;
        plays.extend(Protocol::BOTH.map(|proto| faulty.play(fault, proto)));
    }

    all_at_once(plays).await;
    assert_eq!(ended_claims(&faulty.envoy).await, expected);
    faulty.envoy.assert_sound().await;
}

/// A fault of [`FAULTS`] that happens in an inner Envoy without the filter. An outer Envoy with
/// the filter is in front of it.
#[derive(Clone, Copy)]
struct InnerFault {
    name: &'static str,
    /// The status of the inner Envoy's error.
    status: u16,
    is_retained: bool,
    /// How often the service has got the first request.
    ran: usize,
}

#[rustfmt::skip]
const INNER_FAULTS: [InnerFault; 13] = [
    InnerFault { name: "rst", status: 503, is_retained: true, ran: 1 },
    InnerFault { name: "close", status: 503, is_retained: true, ran: 1 },
    InnerFault { name: "garbage", status: 502, is_retained: true, ran: 1 },
    InnerFault { name: "half_head", status: 502, is_retained: true, ran: 1 },
    // The outcome is unknown, so `on_failure` does not apply.
    InnerFault { name: "route_timeout", status: 504, is_retained: true, ran: 1 },
    InnerFault { name: "try_timeout", status: 504, is_retained: true, ran: 1 },
    InnerFault { name: "upstream_max_duration", status: 504, is_retained: true, ran: 1 },
    InnerFault { name: "idle_timeout", status: 504, is_retained: true, ran: 1 },
    InnerFault { name: "max_duration", status: 504, is_retained: true, ran: 1 },
    // An attempt before the last one may have run.
    InnerFault { name: "refused_retried", status: 503, is_retained: true, ran: 0 },
    InnerFault { name: "refused", status: 503, is_retained: false, ran: 0 },
    InnerFault { name: "connect_timeout", status: 503, is_retained: false, ran: 0 },
    InnerFault { name: "no_host", status: 503, is_retained: false, ran: 0 },
];

/// Injects one fault in the inner Envoy, then retries without it.
async fn assert_inner_fault(
    outer: &Envoy,
    inner: &Faulty,
    fault: InnerFault,
    proto: Protocol,
    setting: &str,
) {
    let InnerFault {
        name,
        status,
        is_retained,
        ran,
    } = fault;
    let what = format!("{name} {setting}");
    let (key, clean) = new_payment("/pay");
    let faulty = clean
        .clone()
        .header("x-fault", name)
        .header("x-cluster", "nowhere");

    let first = ask(outer, proto, &faulty).await;
    assert_eq!(first.status, status, "{what}");
    let line = inner
        .envoy
        .wait_access_log(|line| line.starts_with(&key), PATIENCE)
        .await;
    let expected = FAULTS.iter().find(|row| row.name == name).unwrap().details;
    assert!(details_of(&line).starts_with(expected), "{what}: {line}");

    // For the outer Envoy, it is an ordinary response of its upstream.
    let line = outer
        .wait_access_log(|line| line.starts_with(&key), PATIENCE)
        .await;
    assert!(line.contains("via_upstream"), "{what}: {line}");

    let retry = ask(outer, proto, &clean).await;
    if is_retained {
        assert_failed(&retry, "intermediary", &what);
        assert_eq!(inner.ran(&key), ran, "{what}");
    } else {
        assert_eq!((retry.status, inner.ran(&key)), (200, ran + 1), "{what}");
    }
}

/// The filter tells from the inner Envoy's error whether the request may have run.
#[tokio::test(flavor = "multi_thread")]
async fn a_request_lost_by_an_inner_envoy_is_an_intermediary_failure() {
    // The outer filter's `on_failure`, and whether the hops speak HTTP/2.
    for (on_failure, http2) in [("release", false), ("retain", true)] {
        let inner = Faulty::start(Envoy::builder().without_filter()).await;
        let outer = Envoy::builder()
            .plugin(plugin_with(json!({"on_failure": on_failure})))
            .service_addr(inner.envoy.addr())
            .service_http2(http2)
            .access_log_format(LOG)
            .start()
            .await;

        for proto in Protocol::BOTH {
            let what = format!("{proto:?} on_failure: {on_failure}");
            let plays =
                INNER_FAULTS.map(|fault| assert_inner_fault(&outer, &inner, fault, proto, &what));
            all_at_once(plays).await;
        }

        // Each case has run on two protocols.
        let kept = 2 * INNER_FAULTS
            .iter()
            .filter(|fault| fault.is_retained)
            .count() as u64;
        let released = 2 * INNER_FAULTS.len() as u64 - kept;
        assert_eq!(
            ended_claims(&outer).await,
            BTreeMap::from([
                ("released.status".to_owned(), released),
                ("retained.intermediary".to_owned(), kept)
            ])
        );
        outer.assert_sound().await;
    }
}

/// Starts as many requests as the cluster's circuit breaker allows. The first runs, and a second
/// waits for a connection.
async fn fill_breaker(
    envoy: &Envoy,
    proto: Protocol,
    path: &str,
    cluster: &str,
    fillers: usize,
) -> Vec<Pending> {
    let mut filling = vec![];
    for nth in 1..=fillers {
        filling.push(
            begin(
                envoy,
                proto,
                &Request::post(path).key(unique_key()).body("a"),
            )
            .await,
        );
        let stat = if nth == 1 {
            "upstream_rq_active"
        } else {
            "upstream_rq_pending_active"
        };
        envoy
            .wait_stat(&format!("cluster.{cluster}.{stat}"), 1, PATIENCE)
            .await;
    }
    filling
}

/// A request rejected by a circuit breaker was not sent.
#[tokio::test(flavor = "multi_thread")]
async fn an_overflow_is_released() {
    let service = FakeService::start().await;
    let breaker = |limits: Value| json!({"circuit_breakers": {"thresholds": [limits]}});
    let mut http2 = cluster("http2", service.addr(), true);
    deep_merge(&mut http2, &breaker(json!({"max_requests": 1})));
    let envoy = Envoy::builder()
        .workers(1)
        .service_addr(service.addr())
        .cluster_patch(breaker(
            json!({"max_connections": 1, "max_pending_requests": 1}),
        ))
        .extra_cluster(http2)
        .routes(vec![
            json!({"match": {"prefix": "/http2"}, "route": {"cluster": "http2"}}),
            json!({"match": {"prefix": "/"}, "route": {"cluster": "origin"}}),
        ])
        .access_log_format(LOG)
        .start()
        .await;

    for proto in Protocol::BOTH {
        // The HTTP/1.1 cluster allows one running request and one that waits. The HTTP/2 cluster
        // allows one in all.
        for (path, cluster, fillers) in [("/http1", "origin", 2), ("/http2", "http2", 1)] {
            let path = format!("{path}/{proto:?}");
            let barrier = service.hold(&path);

            let filling = fill_breaker(&envoy, proto, &path, cluster, fillers).await;
            barrier.wait_arrived(1, PATIENCE).await;

            // One more overflows, and its key is released.
            let key = unique_key();
            let request = Request::post(&path).key(&key).body("a");
            let refused = ask(&envoy, proto, &request).await;
            assert_eq!(refused.status, 503);
            let line = envoy
                .wait_access_log(|line| line.starts_with(&key), PATIENCE)
                .await;
            assert!(
                line.contains(
                    "{overflow} UO attempts=1 released.not_sent rule=payments attempt=1 "
                ),
                "{line}"
            );
            assert_eq!(service.executions_of(&key), 0);

            // With room again, its retry runs.
            barrier.open();
            for filler in filling {
                assert_eq!(filler.finish().await.unwrap().status, 200);
            }
            let retry = ask(&envoy, proto, &request).await;
            assert_eq!(retry.status, 200);
            assert_replayed(&envoy, &service, proto, &request, &retry).await;
        }
    }

    // Two clusters, each with both protocols of the client.
    assert_eq!(
        ended_claims(&envoy).await,
        BTreeMap::from([("released.not_sent".to_owned(), 4)])
    );
    envoy.assert_sound().await;
}

/// How a client leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Leaving {
    /// A TCP reset, or RST_STREAM.
    Reset,
    /// An orderly close of the connection.
    Close,
}

/// What the retry of a client that has left gets.
#[derive(Clone, Copy)]
enum Retry {
    Failed,
    /// The record is completed, but has no whole response to replay.
    NotKept,
    Runs,
}

/// When a client leaves, and what follows from that.
#[derive(Clone, Copy)]
struct Departure {
    /// The status that the client has seen, or `None` if it leaves before the response's head.
    status: Option<u16>,
    /// What the filter writes to the access log.
    word: &'static str,
    /// The counter of retained or released claims that rises.
    counter: Option<&'static str>,
    retry: Retry,
    /// How often the service runs for the request and its retry together.
    ran: usize,
}

#[rustfmt::skip]
const DEPARTURES: [Departure; 6] = [
    Departure { status: None, word: "failed.client_gone", counter: Some("retained.client_gone"), retry: Retry::Failed, ran: 1 },
    Departure { status: Some(200), word: "executed", counter: None, retry: Retry::NotKept, ran: 1 },
    Departure { status: Some(404), word: "executed", counter: None, retry: Retry::NotKept, ran: 1 },
    Departure { status: Some(500), word: "failed.client_gone", counter: Some("retained.client_gone"), retry: Retry::Failed, ran: 1 },
    Departure { status: Some(503), word: "released.status", counter: Some("released.status"), retry: Retry::Runs, ran: 2 },
    Departure { status: Some(429), word: "released.status", counter: Some("released.status"), retry: Retry::Runs, ran: 2 },
];

/// Lets a client leave before the response's end, and checks the access log and the retry.
async fn assert_departure(
    envoy: &Envoy,
    service: &FakeService,
    case: Departure,
    proto: Protocol,
    how: Leaving,
) {
    let Departure {
        status, word, ran, ..
    } = case;
    let what = format!("{status:?} {proto:?} {how:?}");
    let path = format!("/{}/{proto:?}{how:?}", status.unwrap_or(0));
    // The service holds its head if the client is to leave before it, and always the
    // rest of its body.
    let (head, rest) = (Barrier::new(), Barrier::new());
    if status.is_some() {
        head.open();
    }
    let reply = Reply::status(status.unwrap_or(200)).no_content_length();
    let reply = reply.chunk("first").wait(&rest).chunk("rest");
    service.on(
        &path,
        Behaviour::first_waits_and_gets(&head, move || reply.clone()),
    );
    let (key, request) = new_payment(&path);

    let client = Client::connect(envoy.addr(), proto).await;
    // An HTTP/2 connection is kept at hand, to close it later.
    let connection = if let Client::Http2(h2) = &client {
        Some(h2.clone())
    } else {
        None
    };
    let mut pending = client.start(&request).await.unwrap();
    if let Some(status) = status {
        assert_eq!(pending.head().await.unwrap().status, status, "{what}");
        assert_eq!(
            pending.read_exactly("first".len()).await.unwrap(),
            b"first",
            "{what}"
        );
    } else {
        head.wait_arrived(1, PATIENCE).await;
    }

    if how == Leaving::Reset {
        pending.abort();
    } else {
        connection.into_iter().for_each(H2::abort);
        drop(pending);
    }

    let line = envoy
        .wait_access_log(|line| line.starts_with(&key), PATIENCE)
        .await;
    assert!(
        line.contains(&format!(" {word} rule=payments attempt=1 key=")),
        "{what}: {line}"
    );
    let details = details_of(&line);
    // A client that closes an HTTP/2 connection may get to reset its streams first.
    let left: &[&str] = match (proto, how) {
        (Protocol::Http1, _) => &["downstream_remote_disconnect"],
        (Protocol::Http2, Leaving::Reset) => &["http2.remote_reset"],
        (Protocol::Http2, Leaving::Close) => {
            &["downstream_remote_disconnect", "http2.remote_reset"]
        }
    };
    assert!(left.contains(&details), "{what}: {line}");

    let retry = ask(envoy, proto, &request).await;
    match case.retry {
        Retry::Failed => assert_failed(&retry, "client_gone", &what),
        Retry::NotKept => assert_eq!(
            retry.problem_type().as_deref(),
            Some("response-not-kept"),
            "{what}"
        ),
        Retry::Runs => assert_eq!(retry.status, 200, "{what}"),
    }
    assert_eq!(service.executions_of(&key), ran, "{what}");

    head.open();
    rest.open();
}

/// A disconnect after forwarding leaves the outcome unknown, unless the status has arrived.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_leaves_is_an_unknown_outcome_unless_the_status_had_decided() {
    let (envoy, service) = Envoy::builder().access_log_format(LOG).with_service().await;
    let mut expected = BTreeMap::<String, u64>::new();

    for proto in Protocol::BOTH {
        for how in [Leaving::Reset, Leaving::Close] {
            for case in DEPARTURES {
                assert_departure(&envoy, &service, case, proto, how).await;
                if let Some(counter) = case.counter {
                    *expected.entry(counter.to_owned()).or_default() += 1;
                }
            }
        }
    }

    assert_eq!(ended_claims(&envoy).await, expected);
    envoy.assert_sound().await;
}

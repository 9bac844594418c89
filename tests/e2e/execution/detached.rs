//! Detached execution completes and stores the response even if the client disconnects.
//!
//! There are two kinds: through the execution listener, and direct, where the filter calls the
//! route's cluster itself. Most tests run both kinds on both protocols, which makes four requests,
//! and on both stores. A line of the access log has the status, Envoy's details, the filter's
//! decision such as `executing`, and the path.

use serde_json::{Value, json};

use testkit::*;

const CLUSTER: &str = "idempotency-execute";
const DIRECT_HOST: &str = "direct.example.com";

/// Builds a configuration with one patched detached rule.
pub fn detached_plugin(patch: Value) -> Value {
    let mut rule = json!({"execution": "detached", "execute_timeout": "30s"});
    deep_merge(&mut rule, &patch);
    let mut plugin = plugin_with(rule);
    plugin["execute_cluster"] = json!(CLUSTER);
    plugin
}

/// Adds a direct twin of the first rule, for the requests that [`Kind::Direct`] makes.
pub fn with_direct_rule(mut plugin: Value) -> Value {
    let mut rule = plugin["rules"][0].clone();
    deep_merge(
        &mut rule,
        &json!({"name": "direct", "match": {"hosts": [DIRECT_HOST]}, "execution": "detached_direct"}),
    );
    plugin["rules"].as_array_mut().unwrap().insert(0, rule);
    plugin
}

/// A kind of detached execution. Both run on one Envoy, which tells them apart by the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Listener,
    Direct,
}

impl Kind {
    pub const BOTH: [Self; 2] = [Self::Listener, Self::Direct];

    pub fn with_each_protocol() -> impl Iterator<Item = (Self, Protocol)> {
        Self::BOTH
            .into_iter()
            .flat_map(|kind| Protocol::BOTH.map(|proto| (kind, proto)))
    }

    /// Gives the request the host that selects this kind.
    pub fn apply_to(self, request: Request) -> Request {
        if self == Self::Direct {
            request.authority(DIRECT_HOST)
        } else {
            request
        }
    }

    fn payment(self, path: &str) -> (String, Request) {
        let (key, request) = new_payment(path);
        (key, self.apply_to(request))
    }

    /// Starts a payment, and lets its client leave while the execution waits at the barrier that is
    /// returned.
    async fn leave(
        self,
        envoy: &Envoy,
        service: &FakeService,
        proto: Protocol,
    ) -> (String, Request, Barrier) {
        let (key, barrier) = (unique_key(), Barrier::new());
        let path = format!("/held/{key}");
        service.on(&path, Behaviour::first_waits(&barrier));
        let request = self.apply_to(Request::post(&path).key(&key).body("amount=1"));

        let pending = begin(envoy, proto, &request).await;
        barrier.wait_arrived(1, PATIENCE).await;
        pending.abort();
        envoy
            .wait_access_log(
                |line| line.contains(&key) && line.contains(" executing "),
                PATIENCE,
            )
            .await;
        (key, request, barrier)
    }
}

/// An Envoy with four workers, the execution listener, and the plugin's rule in both kinds.
fn builder(service: &FakeService, plugin: Value) -> envoy::Builder {
    let builder = Envoy::builder()
        .workers(4)
        .plugin(with_direct_rule(plugin))
        .service_addr(service.addr());
    with_execution(builder, &default_routes())
}

/// Starts an Envoy on the embedded store and one on Redis, with `rule` merged into the detached
/// rule. Each comes with its store's name.
async fn start_on_each_store(
    service: &FakeService,
    rule: Value,
    change: impl Fn(envoy::Builder) -> envoy::Builder,
) -> Vec<(&'static str, Envoy, Option<Redis>)> {
    let embedded = change(builder(service, detached_plugin(rule.clone())))
        .start()
        .await;
    let redis = Redis::start().await;
    let shared = builder(service, on_redis(detached_plugin(rule), Pace::PATIENT));
    let shared = change(linked(shared, redis.addr(), Pace::PATIENT))
        .start()
        .await;
    vec![("embedded", embedded, None), ("redis", shared, Some(redis))]
}

async fn assert_runs_once_and_is_replayed(
    envoy: &Envoy,
    service: &FakeService,
    kind: Kind,
    proto: Protocol,
    what: &str,
) {
    let key = unique_key();
    let request = kind.apply_to(Request::payment(&key));

    let first = ask(envoy, proto, &request).await;
    assert_eq!(
        (first.status, first.header("x-made")),
        (201, Some("1")),
        "{what}: {first:?}"
    );
    assert!(
        first.header_lines("idempotent-replayed").is_empty(),
        "{what}"
    );

    let again = ask(envoy, proto, &request).await;
    assert_eq!(
        (again.status, &again.body, again.is_replay()),
        (201, &first.body, true),
        "{what}"
    );

    // No internal header of the filter reaches the client.
    let mut lines = first.headers.iter().chain(&again.headers);
    assert!(
        !lines.any(|(name, _)| name.starts_with(b"x-idempotency")),
        "{what}: {first:?} {again:?}"
    );

    let other = ask(envoy, proto, &request.body("amount=2")).await;
    assert_eq!(other.kind(), refusal(422, "mismatch"), "{what}");
    assert_eq!(service.executions_of(&key), 1, "{what}");
}

async fn assert_four_executions_are_counted(envoy: &Envoy, store: &str) {
    assert_eq!(envoy.metric("detached").await, 4, "{store}");
    assert_eq!(envoy.metric("executed").await, 4, "{store}");
    // Only two of the four went through the execution listener.
    assert_eq!(
        envoy
            .stat(&format!("cluster.{CLUSTER}.upstream_rq_total"))
            .await,
        2,
        "{store}"
    );
    assert_eq!(envoy.metric("unexpected_events").await, 0, "{store}");
}

async fn assert_execution_is_logged(envoy: &Envoy) {
    let line = envoy
        .wait_access_log(|line| line.contains(" executed rule=payments"), PATIENCE)
        .await;
    // Only the Wasm module sends the response as a local reply, for which Envoy logs details.
    let details = if native::is_asked_for(0) {
        ""
    } else {
        "idempotency_executed"
    };
    assert!(
        line.starts_with(&format!(
            "201 {details} executed rule=payments attempt=1 key="
        )),
        "{line}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_detached_request_is_executed_once_answered_and_replayed() {
    let service = FakeService::start().await;
    service.on(
        "/",
        Behaviour::func(|_, _| async {
            Reply::echo(201)
                .header("x-made", "1")
                // The service sends two of the execution listener's own headers. They must have no
                // effect.
                .header("x-idempotency-execution-redirected", "/forged")
                .header("x-idempotency-execution-details", "idempotency_in_flight")
        }),
    );

    for (store, envoy, _redis) in start_on_each_store(&service, json!({}), |builder| builder).await
    {
        for (kind, proto) in Kind::with_each_protocol() {
            let what = format!("{store} {kind:?} {proto:?}");
            assert_runs_once_and_is_replayed(&envoy, &service, kind, proto, &what).await;
        }

        assert_four_executions_are_counted(&envoy, store).await;
        assert_execution_is_logged(&envoy).await;
        envoy.settled().await;
    }
}

/// The client leaves in the middle of its body. Nothing is claimed, so its retry is the first
/// execution.
async fn leave_before_the_execution(
    envoy: &Envoy,
    service: &FakeService,
    kind: Kind,
    proto: Protocol,
    what: &str,
) {
    // Each round has its own path, because the log keeps the lines of earlier rounds.
    let path = format!("/before/{}", unique_key());
    let (key, request) = kind.payment(&path);
    leave_within_the_body(envoy, proto, &request).await;
    // The status 0 in the log says that the client has gone without a response.
    envoy
        .wait_access_log(
            |line| line.contains(&path) && line.starts_with("0 "),
            PATIENCE,
        )
        .await;
    let first = ask_until_decided(envoy, proto, &request).await.0;
    assert_eq!(
        (first.status, first.is_replay()),
        (200, false),
        "{what}: {first:?}"
    );
    assert_eq!(service.executions_of(&key), 1, "{what}");
}

/// Sends a part of the request, and disconnects.
async fn leave_within_the_body(envoy: &Envoy, proto: Protocol, request: &Request) {
    const REQUESTS: &str = "http.main.downstream_rq_total";

    match Client::connect(envoy.addr(), proto).await {
        client @ Client::Http1(_) => client.leave_within_the_body(request).await.unwrap(),
        Client::Http2(client) => {
            let earlier = envoy.stat(REQUESTS).await;
            let mut stream = client.open(request, true).await.unwrap();
            stream.send_data(&request.body[..1], false).await.unwrap();

            // A reset discards the frames that the client has not written yet.
            envoy.wait_stat(REQUESTS, earlier + 1, PATIENCE).await;
            stream.reset();
        }
    }
}

/// The client leaves while the service works. Its retry gets 409 until that ends, and then a
/// replay.
async fn leave_while_it_runs(
    envoy: &Envoy,
    service: &FakeService,
    kind: Kind,
    proto: Protocol,
    what: &str,
) {
    let (key, request, barrier) = kind.leave(envoy, service, proto).await;
    assert_eq!(
        ask(envoy, proto, &request).await.kind(),
        refusal(409, "in-flight"),
        "{what}"
    );
    barrier.open();
    let replay = ask_until_decided(envoy, proto, &request).await.0;
    assert_eq!(
        (replay.status, replay.is_replay()),
        (200, true),
        "{what}: {replay:?}"
    );
    assert_eq!(service.executions_of(&key), 1, "{what}");
}

/// The client stops reading after the response headers, and its retry gets the whole body.
async fn leave_after_the_head(
    envoy: &Envoy,
    service: &FakeService,
    kind: Kind,
    proto: Protocol,
    what: &str,
) {
    let key = unique_key();
    service.respond("/after", Reply::status(200).chunk(vec![b'x'; 200_000]));
    let request = kind.apply_to(Request::post("/after").key(&key).body("amount=1"));
    let mut pending = begin(envoy, proto, &request).await;
    assert_eq!(pending.head().await.unwrap().status, 200, "{what}");
    pending.abort();
    let replay = ask_until_decided(envoy, proto, &request).await.0;
    assert_eq!(
        (replay.status, replay.body.len(), replay.is_replay()),
        (200, 200_000, true),
        "{what}"
    );
    assert_eq!(service.executions_of(&key), 1, "{what}");
}

/// Whenever the client disconnects, a started execution completes and the retry gets its response.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_leaves_gets_its_result_on_retry() {
    let service = FakeService::start().await;
    for (store, envoy, _redis) in start_on_each_store(&service, json!({}), |builder| builder).await
    {
        let mut gone = 0;
        for (kind, proto) in Kind::with_each_protocol() {
            let what = format!("{store} {kind:?} {proto:?}");

            leave_before_the_execution(&envoy, &service, kind, proto, &what).await;

            leave_while_it_runs(&envoy, &service, kind, proto, &what).await;
            gone += 1;
            assert_eq!(
                envoy.metric("finished_without_client").await,
                gone,
                "{what}"
            );

            leave_after_the_head(&envoy, &service, kind, proto, &what).await;
        }

        envoy.settled().await;
        assert_eq!(envoy.metric("unexpected_events").await, 0, "{store}");
        assert_eq!(envoy.metric("retained.client_gone").await, 0, "{store}");
    }
}

/// Starts a payment through the execution listener, and lets its client leave while the execution
/// waits at the barrier that is returned.
pub async fn leave_during_execution(
    envoy: &Envoy,
    service: &FakeService,
    proto: Protocol,
) -> (String, Request, Barrier) {
    Kind::Listener.leave(envoy, service, proto).await
}

fn held_payment(key: &str) -> Request {
    Request::post("/held").key(key).body("amount=1")
}

/// Sends a payment for each key, 100 on a connection, and reads no response.
async fn send_all_held(envoy: &Envoy, keys: &[String]) -> Vec<(H2, Vec<H2Stream>)> {
    let mut pending = Vec::new();
    for part in keys.chunks(100) {
        let client = H2::connect(envoy.addr()).await.unwrap();
        let mut streams = Vec::new();
        for key in part {
            let mut stream = client.open(&held_payment(key), false).await.unwrap();
            stream.send_rest(&held_payment(key)).await.unwrap();
            streams.push(stream);
        }
        pending.push((client, streams));
    }
    pending
}

/// Retries each key, expects 200, and returns how many of the responses are replays.
async fn retry_all(envoy: &Envoy, keys: &[String]) -> usize {
    let mut replays = 0;
    for part in keys.chunks(100) {
        let answers = burst(
            envoy.addr(),
            Protocol::Http2,
            part.iter().map(|key| held_payment(key)).collect(),
        )
        .await;
        for answer in answers {
            let answer = answer.unwrap();
            assert_eq!(answer.status, 200, "{answer:?}");
            replays += usize::from(answer.is_replay());
        }
    }
    replays
}

/// When 2,000 clients disconnect at once, the executions that fit run once, and no claim or memory
/// leaks.
#[tokio::test(flavor = "multi_thread")]
async fn two_thousand_clients_that_leave_at_once_are_bounded_and_orphan_nothing() {
    const CLIENTS: usize = 2000;
    let service = FakeService::start().await;
    let barrier = service.hold("/held");
    // Room for 400 executions a worker: 8 bytes of body and 8 KiB for the response each.
    let room = 400 * (8 + 8192);
    let mut plugin = detached_plugin(json!({
        "max_response_body_bytes": 8192, "max_request_body_bytes": 1024, "execute_timeout": "300s"}));
    plugin["limits"] = json!({"detached_bytes": room});
    // An upstream that accepts 2,000 connections at once takes its time on a busy machine.
    let patient = json!({"connect_timeout": "30s", "circuit_breakers": {"thresholds": [
        {"max_connections": 100_000, "max_pending_requests": 100_000, "max_requests": 100_000}]}});
    let routes =
        vec![json!({"match": {"prefix": "/"}, "route": {"cluster": "origin", "timeout": "300s"}})];

    let builder = Envoy::builder()
        .workers(4)
        .plugin(plugin)
        .service_addr(service.addr())
        .cluster_patch(patient);
    let envoy = with_execution(builder, &routes).start().await;

    let keys: Vec<String> = (0..CLIENTS).map(|_| unique_key()).collect();

    // A first payment warms Envoy up before its memory is measured.
    ask(&envoy, Protocol::Http1, &Request::payment(unique_key())).await;
    let before = envoy.rss_bytes();

    let pending = send_all_held(&envoy, &keys).await;

    let refused_clients = poll_until(PATIENCE, "every request runs or is refused", async || {
        let refused =
            envoy.metric("execution_unavailable").await + envoy.metric("over_share").await;
        let refused = refused as usize;
        (barrier.arrived() + refused == CLIENTS).then_some(refused)
    })
    .await;
    let running = barrier.arrived();
    // One caller may use three quarters of a worker's room, which is 300 executions. Each of the
    // four workers has a room of its own.
    assert!(running >= 300, "{running} run");
    assert!(
        envoy.metric("detached_bytes").await <= 4 * room,
        "{running} run"
    );

    // All clients leave. The executions end without them.
    for (_client, streams) in pending {
        streams.into_iter().for_each(H2Stream::reset);
    }
    eventually("every client is gone", async || {
        let gone = envoy
            .access_log_lines()
            .iter()
            .filter(|line| line.contains(" executing "))
            .count();
        gone == running
    })
    .await;

    barrier.open();
    envoy.settled().await;
    assert_eq!(
        envoy.metric("finished_without_client").await as usize,
        running
    );

    // Every retry is a replay, or the first execution of what was refused.
    let replays = retry_all(&envoy, &keys).await;
    assert_eq!((replays, CLIENTS - replays), (running, refused_clients));
    for key in &keys {
        assert_eq!(service.executions_of(key), 1);
    }

    assert!(envoy.workers_that_served().await >= 2);
    envoy.settled().await;
    // The bound is generous, and only catches memory that grows without a limit.
    let grown = envoy.rss_bytes().saturating_sub(before) / 1024 / 1024;
    assert!(grown < 250, "{grown} MiB more than before");
}

/// A listener update lets running executions end. The native module loses those that outlast the
/// drain time: their outcome is unknown.
#[tokio::test(flavor = "multi_thread")]
async fn a_listener_update_lets_executions_end_or_marks_them_as_failed() {
    let service = FakeService::start().await;
    for (drain_time_s, ends_in_time) in [(600, true), (1, false)] {
        for (store, mut envoy, _redis) in start_on_each_store(&service, json!({}), |builder| {
            builder.drain_time_s(drain_time_s)
        })
        .await
        {
            let mut running = Vec::new();
            for kind in Kind::BOTH {
                running.push((kind, kind.leave(&envoy, &service, Protocol::Http1).await));
            }

            // The new configuration shows by its replay header.
            let mut changed =
                with_direct_rule(detached_plugin(json!({"replay_header": "x-replayed"})));
            if store == "redis" {
                changed = on_redis(changed, Pace::PATIENT);
            }
            envoy.reload_listener(changed).await.unwrap();
            if !ends_in_time {
                envoy.wait_drained(PATIENCE).await;
            }

            for (kind, (key, request, barrier)) in running {
                let what = format!("{store} {kind:?}, drain {drain_time_s} s");
                if ends_in_time || !native::is_asked_for(0) {
                    barrier.open();
                    let replay = ask_until_decided(&envoy, Protocol::Http1, &request).await.0;
                    assert_eq!(
                        (replay.status, replay.header("x-replayed")),
                        (200, Some("true")),
                        "{what}: {replay:?}"
                    );
                } else {
                    let failed = ask_until_decided(&envoy, Protocol::Http1, &request).await.0;
                    assert_eq!(failed.kind(), refusal(424, "failed"), "{what}");
                    assert_eq!(failed.json()["reason"], "reset", "{what}");
                    barrier.open();
                }

                assert_eq!(
                    service.executions(|seen| seen.key() == Some(key.as_bytes())),
                    1,
                    "{what}"
                );
            }
        }
    }
}

/// An Envoy with drained inbound listeners finishes its executions, and another Envoy replays them.
/// A full drain would also close the Redis link's listeners.
#[tokio::test(flavor = "multi_thread")]
async fn a_drained_envoy_finishes_running_executions() {
    let service = FakeService::start().await;
    let redis = Redis::start().await;
    let plugin = || on_redis(detached_plugin(json!({})), Pace::PATIENT);
    let drained = linked(builder(&service, plugin()), redis.addr(), Pace::PATIENT)
        .main(|main| main.listener_patch = json!({"traffic_direction": "INBOUND"}))
        .start()
        .await;
    let other = linked(builder(&service, plugin()), redis.addr(), Pace::PATIENT)
        .start()
        .await;

    let mut running = Vec::new();
    for kind in Kind::BOTH {
        running.push(kind.leave(&drained, &service, Protocol::Http1).await);
    }

    drained.admin_post("/drain_listeners?inboundonly").await;
    eventually("nothing new is taken", async || {
        Client::try_connect(drained.addr(), Protocol::Http1)
            .await
            .is_err()
    })
    .await;

    for (key, request, barrier) in running {
        assert_eq!(
            ask(&other, Protocol::Http1, &request).await.kind(),
            refusal(409, "in-flight")
        );
        barrier.open();
        let replay = ask_until_decided(&other, Protocol::Http1, &request).await.0;
        assert_eq!(
            (replay.status, replay.is_replay()),
            (200, true),
            "{replay:?}"
        );
        assert_eq!(service.executions_of(&key), 1);
    }
}

/// Mistakes in the execution listener refuse requests before they run, and the log names each.
#[tokio::test(flavor = "multi_thread")]
async fn a_missing_unknown_or_looping_execution_listener_is_refused_and_named() {
    let service = FakeService::start().await;
    let plain = |plugin: Value| {
        Envoy::builder()
            .workers(2)
            .plugin(plugin)
            .service_addr(service.addr())
    };

    // The cluster exists, but its listener doesn't.
    let missing = plain(detached_plugin(json!({})))
        .extra_cluster(execution_cluster())
        .internal_listeners();
    // The cluster doesn't exist.
    let unknown = plain(detached_plugin(json!({})));
    // The cluster has no endpoints.
    let nobody = plain(detached_plugin(json!({})))
        .extra_cluster(json!({"name": CLUSTER, "load_assignment": {"cluster_name": CLUSTER}}));
    // The execution listener has this filter in its chain.
    let filter = FilterSpec::new("idempotency", detached_plugin(json!({})));
    let looping = with_changed_execution(
        plain(detached_plugin(json!({}))),
        &default_routes(),
        |name, part| {
            if name == "listener" {
                *part = execution_listener(&default_routes(), json!([filter.to_json()]));
            }
        },
    );

    #[rustfmt::skip]
    let cases = [
        ("missing", missing, "execute_cluster can't be reached"),
        ("unknown", unknown, "execute_cluster names no cluster of this Envoy"),
        ("nobody", nobody, "execute_cluster can't be reached"),
        ("looping", looping, "the execution listener leads back into this filter"),
    ];

    for (name, builder, text) in cases {
        let envoy = builder.start().await;
        for proto in Protocol::BOTH {
            let key = unique_key();
            for _ in 0..2 {
                let refused = ask_until_decided(&envoy, proto, &Request::payment(&key))
                    .await
                    .0;
                assert_eq!(
                    refused.kind(),
                    refusal(503, "execution-unavailable"),
                    "{name} {proto:?}"
                );
                assert_eq!(
                    refused.header("x-idempotency-refusal"),
                    Some("execution-unavailable"),
                    "{name}"
                );
            }
            assert_eq!(service.executions_of(&key), 0, "{name} {proto:?}");
        }

        envoy.wait_log(text, PATIENCE).await;
        // Two requests on each of the two protocols.
        assert_eq!(envoy.metric("execution_unavailable").await, 4, "{name}");
        assert_eq!(envoy.metric("released.not_sent").await, 4, "{name}");
        envoy.settled().await;
    }
}

/// An oversized response is delivered in full, and its retry gets `response-not-kept`.
#[tokio::test(flavor = "multi_thread")]
async fn a_large_answer_is_delivered_and_not_kept() {
    let service = FakeService::start().await;
    // 5 MiB is more than a record keeps. The pattern's length is a prime, so that a moved part
    // shows.
    let body: Vec<u8> = (0..5 * 1024 * 1024_u32)
        .map(|index| (index % 251) as u8)
        .collect();
    service.respond(
        "/large",
        Reply::status(201)
            .header("location", "/pay/1")
            .chunk(body.clone()),
    );

    for (store, envoy, _redis) in start_on_each_store(&service, json!({}), |builder| builder).await
    {
        for kind in Kind::BOTH {
            let (key, request) = kind.payment("/large");
            let first = ask(&envoy, Protocol::Http1, &request).await;
            assert_eq!(
                (first.status, first.body == body),
                (201, true),
                "{store}: {} bytes",
                first.body.len()
            );

            let retry = ask(&envoy, Protocol::Http1, &request).await;
            assert_eq!(retry.kind(), refusal(409, "response-not-kept"), "{store}");
            assert_eq!(retry.header("location"), Some("/pay/1"), "{store}");
            assert_eq!(service.executions_of(&key), 1, "{store} {kind:?}");
        }

        envoy.settled().await;
    }
}

/// A way in which the service gives no whole response.
struct Fault {
    reply: RawReply,
    /// The status and problem type that a client gets if it stays, for each kind of execution.
    by_listener: (u16, Option<String>),
    direct: (u16, Option<String>),
    /// The reason in the failed record.
    reason: &'static str,
}

fn faults() -> [Fault; 4] {
    [
        Fault {
            reply: RawReply::hang(),
            by_listener: refusal(504, "failed"),
            direct: refusal(504, "failed"),
            reason: "timeout",
        },
        // The execution listener answers a reset itself, with Envoy's plain 503.
        Fault {
            reply: RawReply::reset_before_response(),
            by_listener: (503, None),
            direct: refusal(502, "failed"),
            reason: "reset",
        },
        Fault {
            reply: RawReply::truncated(100, b"half", End::Close),
            by_listener: refusal(502, "failed"),
            direct: refusal(502, "failed"),
            reason: "reset",
        },
        Fault {
            reply: RawReply::truncated(100, b"half", End::HangForever),
            by_listener: refusal(504, "failed"),
            direct: refusal(504, "failed"),
            reason: "timeout",
        },
    ]
}

/// The payment meets the fault, and its retry gets 424.
async fn assert_unknown(
    envoy: &Envoy,
    service: &RawService,
    fault: &Fault,
    kind: Kind,
    client_stays: bool,
) {
    let what = format!("{kind:?} {:?}, client stays: {client_stays}", fault.reply);
    let key = unique_key();
    let request = kind.apply_to(Request::payment(&key));
    let pending = begin(envoy, Protocol::Http1, &request).await;
    eventually("the execution", async || service.executions_of(&key) == 1).await;

    if client_stays {
        let told = pending.finish().await.unwrap();
        let expected = match kind {
            Kind::Listener => &fault.by_listener,
            Kind::Direct => &fault.direct,
        };
        assert_eq!(
            &(told.status, told.problem_type()),
            expected,
            "{what}: {told:?}"
        );
    } else {
        pending.abort();
    }

    let retry = ask_until_decided(envoy, Protocol::Http1, &request).await.0;
    assert_eq!(retry.kind(), refusal(424, "failed"), "{what}");
    assert_eq!(retry.json()["reason"], fault.reason, "{what}");
    assert_eq!(service.executions_of(&key), 1, "{what}");
}

/// Timeouts, resets and truncated responses are unknown outcomes, with or without a client.
#[tokio::test(flavor = "multi_thread")]
async fn an_execution_without_a_whole_answer_is_unknown() {
    let service = RawService::start(RawReply::hang()).await;
    let rule = json!({"execute_timeout": "1s"});
    let routes =
        vec![json!({"match": {"prefix": "/"}, "route": {"cluster": "origin", "timeout": "300s"}})];
    let builder = Envoy::builder()
        .workers(2)
        .plugin(with_direct_rule(detached_plugin(rule)))
        .service_addr(service.addr());
    let envoy = with_execution(builder, &routes).start().await;

    for fault in faults() {
        service.set(fault.reply.clone());
        for kind in Kind::BOTH {
            for client_stays in [true, false] {
                assert_unknown(&envoy, &service, &fault, kind, client_stays).await;
            }
        }
    }

    envoy.settled().await;
}

/// After an internal redirect the first upstream has run, so the key is never released.
#[tokio::test(flavor = "multi_thread")]
async fn a_redirect_inside_the_execution_is_followed_and_never_released() {
    let service = FakeService::start().await;
    service.respond(
        "/first",
        Reply::status(302).header("location", "http://api.example.com/second"),
    );
    service.respond("/second", Reply::status(503).chunk("busy"));
    let routes = vec![json!({"match": {"prefix": "/"}, "route": {
        "cluster": "origin",
        "internal_redirect_policy": {"max_internal_redirects": 3, "redirect_response_codes": [302]},
    }})];
    let builder = Envoy::builder()
        .workers(2)
        .plugin(detached_plugin(json!({})))
        .service_addr(service.addr());
    let envoy = with_execution(builder, &routes).start().await;

    let (key, request) = new_payment("/first");
    let first = ask(&envoy, Protocol::Http1, &request).await;
    assert_eq!(
        (first.status, first.body.as_slice()),
        (503, &b"busy"[..]),
        "{first:?}"
    );

    let retry = ask(&envoy, Protocol::Http1, &request).await;
    assert_eq!(retry.kind(), refusal(424, "failed"));
    assert_eq!(retry.json()["reason"], "redirected");
    assert_eq!(
        service.executions(|seen| seen.key() == Some(key.as_bytes())),
        2,
        "one request to `/first`, and one to `/second`"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_has_waited_for_respond_timeout_gets_its_result_on_retry() {
    let service = FakeService::start().await;
    let rule = json!({"respond_timeout": "300ms"});
    for (store, envoy, _redis) in start_on_each_store(&service, rule, |builder| builder).await {
        for (kind, proto) in Kind::with_each_protocol() {
            let what = format!("{store} {kind:?} {proto:?}");
            let (key, barrier) = (unique_key(), Barrier::new());
            let path = format!("/slow/{key}");
            service.on(&path, Behaviour::first_waits(&barrier));
            let request = kind.apply_to(Request::post(&path).key(&key).body("amount=1"));

            // The first client is sent away after 300 ms, and its retry is refused while the
            // execution goes on.
            assert_eq!(
                ask(&envoy, proto, &request).await.kind(),
                refusal(504, "in-flight"),
                "{what}"
            );
            assert_eq!(
                ask(&envoy, proto, &request).await.kind(),
                refusal(409, "in-flight"),
                "{what}"
            );

            barrier.open();
            let replay = ask_until_decided(&envoy, proto, &request).await.0;
            assert_eq!(
                (replay.status, replay.is_replay()),
                (200, true),
                "{what}: {replay:?}"
            );
            assert_eq!(service.executions_of(&key), 1, "{what}");
        }

        envoy.settled().await;
        assert_eq!(envoy.metric("respond_timeouts").await, 4, "{store}");
        assert_eq!(envoy.metric("unexpected_events").await, 0, "{store}");
    }
}

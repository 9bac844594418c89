//! Detached execution of gRPC calls, and of requests whose response has trailers.
//!
//! A call's outcome is its gRPC status and its source: `passed on` from the callout, `replayed`, or
//! the name of a refusal. A retry that is `held` is running again.
//!
//! The statuses are 0 OK, 4 deadline exceeded, 5 not found, 6 already exists, 9 failed
//! precondition, 13 internal, 14 unavailable and 16 unauthenticated.

use idempotency::metrics::{Counter, Gauge};
use idempotency::worker::host::StreamId;
use serde_json::{Value, json};
use simulation::proxy::{Answer, Call, Memory, Message, Proxy, Request, grpc_frame};
use simulation::reference::ReferenceStore;

use crate::SECOND;
use crate::detached::{ATTEMPTS, DETAILS, Executions, KINDS, Kind, SERVICE_TIME};

type Lines<'a> = &'a [(&'a str, &'a str)];

const GRPC: [(&str, &str); 2] = [(":status", "200"), ("content-type", "application/grpc")];
/// The trailers of a success.
const OK: [(&str, &str); 2] = [("grpc-status", "0"), ("x-sum", "1")];
const RESET: &str = "upstream connect error or disconnect/reset before headers";

/// A worker with a detached rule for gRPC, and its store if that is remote.
struct DetachedWorker {
    kind: Kind,
    proxy: Proxy,
    store: Option<ReferenceStore>,
}

/// Both kinds of execution on both stores.
fn workers_with(top: &Value, mut rule: Value) -> Vec<DetachedWorker> {
    rule["grpc"] = json!("protect");
    let on_each_store = |kind: Kind| {
        let whole = kind.configuration(top, &rule);
        let remote = Proxy::with_remote_store(&Memory::default(), &whole);
        [
            DetachedWorker {
                kind,
                proxy: Proxy::new(&Memory::default(), &whole),
                store: None,
            },
            DetachedWorker {
                kind,
                proxy: remote,
                store: Some(ReferenceStore::default()),
            },
        ]
    };
    KINDS.into_iter().flat_map(on_each_store).collect()
}

fn workers() -> Vec<DetachedWorker> {
    workers_with(&json!({}), json!({}))
}

impl DetachedWorker {
    /// Lets a remote store answer all that waits.
    fn serve(&mut self) {
        if let Some(store) = &mut self.store {
            self.proxy.serve_from(store);
        }
    }

    fn send(&mut self, request: &Request) -> StreamId {
        let id = self.proxy.send(request);
        self.serve();
        id
    }

    fn call(&mut self) -> StreamId {
        self.send(&Request::grpc("k", "amount=1"))
    }

    /// Gives the oldest callout exactly this answer.
    fn end_callout(&mut self, answer: Answer) {
        let callout = self.proxy.host().callouts[0].id;
        self.proxy.end_callout(callout, Some(answer));
        self.serve();
    }

    /// The service answers, and Envoy adds its report.
    fn respond(&mut self, head: Lines<'_>, body: impl AsRef<[u8]>, trailers: Lines<'_>) {
        let report: Lines<'_> = match self.kind {
            Kind::Listener => &[
                (SERVICE_TIME, "3"),
                (DETAILS, "via_upstream"),
                (ATTEMPTS, "1"),
            ],
            Kind::Direct => &[(SERVICE_TIME, "3")],
        };
        self.end_callout(Answer::new(&[head, report].concat(), body).with_trailers(trailers));
    }

    fn received(&self, id: StreamId) -> &Message {
        &self.proxy.received[&id]
    }

    /// Describes a call: `held`, or its status and whether that is a refusal or a replay.
    fn outcome(&self, id: StreamId) -> String {
        let Some(response) = self.proxy.received.get(&id) else {
            return "held".to_owned();
        };
        let replayed = response.line("idempotent-replayed").map(|_| "replayed");
        let source = response
            .line("x-idempotency-refusal")
            .or(replayed)
            .unwrap_or("passed on");
        format!("{} {source}", response.grpc_status().expect("a status"))
    }

    /// Sends a retry. Returns what the first client got, what the retry gets, and how often the
    /// call was sent.
    fn then_retry(&mut self, first: StreamId) -> String {
        let retry = self.call();
        format!(
            "first: {}, retry: {}, sent: {}",
            self.outcome(first),
            self.outcome(retry),
            self.proxy.runs()
        )
    }
}

/// The head of a response that has its status there, and neither a message nor trailers.
fn trailers_only<'a>(code: &'a str, message: &'a str) -> Vec<(&'a str, &'a str)> {
    [
        &GRPC[..],
        &[("grpc-status", code), ("grpc-message", message)],
    ]
    .concat()
}

#[test]
fn a_client_whose_deadline_expires_gets_the_one_answer_on_its_retry() {
    for mut worker in workers() {
        let id = worker.send(&Request::grpc("k", "amount=1").and("grpc-timeout", "1S"));
        let sent = worker.proxy.host().callouts[0].clone();
        assert_eq!(
            (sent.lines.first("te"), sent.lines.first("grpc-timeout")),
            (Some(&b"trailers"[..]), None)
        );
        assert_eq!(sent.body, grpc_frame("amount=1"));

        // The client's deadline expires, so it resets its stream.
        worker.proxy.cut(id, "http2.remote_reset", 0);
        let early = worker.call();
        assert_eq!(worker.outcome(early), "14 in-flight");

        worker.respond(&GRPC, grpc_frame("paid"), &OK);
        let retry = worker.call();
        assert_eq!(
            (worker.outcome(retry).as_str(), worker.proxy.runs()),
            ("0 replayed", 1)
        );
        assert_eq!(worker.received(retry).body, grpc_frame("paid"));

        assert_eq!(
            (
                worker.proxy.gauge(Gauge::DetachedBytes),
                worker.proxy.count(Counter::UnexpectedEvents)
            ),
            (0, 0)
        );
    }
}

/// This holds with and without encryption (`protect`), for either `commit`, and for a message so
/// large that the worker has no room for a second copy of it.
#[test]
fn the_first_client_gets_the_messages_and_trailers_that_a_retry_gets() {
    let sealed = json!({"protect": {"keys": [{"id": "1", "env": "KEY_1"}], "hash_key_env": "KEY_hash", "seal_with": "1"}});
    for top in [json!({}), sealed] {
        for commit in ["before_response_end", "after_response"] {
            for body in [grpc_frame("paid"), grpc_frame(vec![b'x'; 200_000])] {
                for mut worker in workers_with(&top, json!({"commit": commit})) {
                    let first = worker.call();
                    worker.respond(&GRPC, &body, &OK);
                    let retry = worker.call();

                    assert_eq!(
                        [first, retry].map(|id| worker.outcome(id)),
                        ["0 passed on", "0 replayed"]
                    );
                    for response in [first, retry].map(|id| worker.received(id)) {
                        assert!(
                            response.body == body && response.trailer("x-sum") == Some("1"),
                            "{top} {commit}"
                        );
                        assert_eq!(response.line(DETAILS), None);
                    }
                    assert_eq!(worker.proxy.runs(), 1);
                }
            }
        }
    }
}

#[test]
fn the_services_status_decides_wherever_it_stands_and_reaches_the_client() {
    for (code, expected) in [
        ("5", "first: 5 passed on, retry: 5 replayed, sent: 1"),
        ("16", "first: 16 passed on, retry: held, sent: 2"),
        ("14", "first: 14 passed on, retry: 9 failed, sent: 1"),
        ("4", "first: 4 passed on, retry: 9 failed, sent: 1"),
        ("13", "first: 13 passed on, retry: 9 failed, sent: 1"),
    ] {
        let status = [("grpc-status", code), ("grpc-message", "no")];
        // The status is in the only head, in trailers, or in trailers after a message.
        for (head, body, trailers) in [
            (&trailers_only(code, "no")[..], Vec::new(), &[][..]),
            (&GRPC, Vec::new(), &status),
            (&GRPC, grpc_frame("part"), &status),
        ] {
            // A message shows that the handler ran.
            let expected = if code == "16" && !body.is_empty() {
                "first: 16 passed on, retry: 9 failed, sent: 1"
            } else {
                expected
            };

            for mut worker in workers() {
                let first = worker.call();
                worker.respond(head, &body, trailers);
                assert_eq!(worker.then_retry(first), expected, "{head:?} {trailers:?}");
                assert_eq!(worker.received(first).body, body);
            }
        }
    }
}

#[test]
#[rustfmt::skip]
fn an_error_of_the_callouts_router_frees_only_a_call_that_never_left() {
    let (free, failed) = ("first: 14 execution-unavailable, retry: held, sent: 2", "first: 9 failed, retry: 9 failed, sent: 1");
    // A row has Envoy's `grpc-message`, the outcomes, and the start of the access log's line.
    for (message, expected, word) in [
        ("no healthy upstream", free, "released.not_sent"),
        (&format!("{RESET}. reset reason: remote connection failure, transport failure reason: 111"), free, "released.not_sent"),
        (&format!("{RESET}. reset reason: overflow"), free, "released.not_sent"),
        (&format!("{RESET}. reset reason: connection termination"), failed, "failed.reset"),
        (&format!("{RESET}. retried and the latest reset reason: remote connection failure"), failed, "failed.reset"),
        ("upstream request timeout", failed, "failed.timeout"),
        ("never heard of", "first: 14 passed on, retry: 9 failed, sent: 1", "failed.replaced"),
    ] {
        for mut worker in workers() {
            let first = worker.call();
            worker.end_callout(Answer::new(&trailers_only("14", message), ""));
            assert!(
                worker.proxy.log(first).starts_with(word),
                "{message}: {}",
                worker.proxy.log(first)
            );
            assert_eq!(worker.then_retry(first), expected, "{message}");
        }
    }
}

/// `no healthy upstream` would release the key if it came from Envoy. Envoy's own errors have
/// neither a body nor trailers, so these responses are not Envoy's.
#[test]
fn envoys_words_in_a_longer_response_free_nothing() {
    let head = trailers_only("14", "no healthy upstream");
    for (head, body, trailers) in [
        (&head[..], grpc_frame("part"), &[][..]),
        (&head, Vec::new(), &OK),
        // Here the status and the message are the trailers.
        (&GRPC, Vec::new(), &head[2..]),
    ] {
        for mut worker in workers() {
            let first = worker.call();
            worker.end_callout(Answer::new(head, &body).with_trailers(trailers));
            assert!(
                worker
                    .then_retry(first)
                    .ends_with(", retry: 9 failed, sent: 1"),
                "{head:?} {trailers:?}"
            );
        }
    }
}

#[test]
fn the_report_of_the_execution_listener_counts_and_not_its_message() {
    let connect = "upstream_reset_before_response_started{remote_connection_failure}";
    let reset = "upstream_reset_before_response_started{remote_reset}";

    // The message always says that the call was never sent. Only the first report confirms that.
    for (details, attempts, expected) in [
        (connect, "1", "first: 14 passed on, retry: held, sent: 2"),
        (
            connect,
            "2",
            "first: 14 passed on, retry: 9 failed, sent: 1",
        ),
        (reset, "1", "first: 14 passed on, retry: 9 failed, sent: 1"),
        (
            "response_timeout",
            "1",
            "first: 14 passed on, retry: 9 failed, sent: 1",
        ),
    ] {
        let head = [
            trailers_only("14", "no healthy upstream"),
            vec![(DETAILS, details), (ATTEMPTS, attempts)],
        ];

        for mut worker in workers()
            .into_iter()
            .filter(|worker| worker.kind == Kind::Listener)
        {
            let first = worker.call();
            worker.end_callout(Answer::new(&head.concat(), ""));
            assert_eq!(worker.then_retry(first), expected, "{details} {attempts}");
        }
    }
}

#[test]
fn a_call_without_an_answer_in_time_has_failed() {
    for mut worker in workers() {
        let first = worker.call();
        // `execute_timeout` is 10 s.
        for _ in 0..11 {
            worker.proxy.pass(SECOND);
            worker.serve();
        }
        assert_eq!(
            worker.then_retry(first),
            "first: 9 failed, retry: 9 failed, sent: 1"
        );
    }
}

#[test]
fn a_response_that_lost_its_trailers_has_failed_and_the_log_says_why() {
    for mut worker in workers() {
        let first = worker.call();
        worker.respond(&GRPC, grpc_frame("paid"), &[]);
        assert_eq!(
            worker.then_retry(first),
            "first: 9 response-not-kept, retry: 9 failed, sent: 1"
        );
        assert!(
            worker
                .proxy
                .host()
                .warnings
                .iter()
                .any(|line| line.contains("without grpc-status"))
        );
    }
}

#[test]
fn without_lua_a_call_runs_once_and_the_log_says_why_its_answer_is_lost() {
    for mut worker in workers() {
        worker.proxy.host().chain.has_lua = false;
        let first = worker.call();
        worker.respond(&GRPC, grpc_frame("paid"), &OK);

        assert!(
            worker
                .proxy
                .host()
                .warnings
                .iter()
                .any(|line| line.contains("Lua"))
        );
        assert_eq!(
            worker.then_retry(first),
            "first: 6 response-not-kept, retry: 6 response-not-kept, sent: 1"
        );
        assert_eq!(
            worker.proxy.count(Counter::ReplayNeedsLua),
            2,
            "the first call and its retry"
        );
    }
}

#[test]
fn an_http_response_keeps_its_trailers_except_the_filters_own_and_envoys_remarks() {
    // Envoy's decompressor adds this trailer as a statistic, so it is not the service's.
    let remark = ("x-envoy-decompressor-gzip-compressed-bytes", "28");
    for (trailers, sum) in [
        (
            &[("x-sum", "1"), ("idempotency-control", "ttl=60")][..],
            Some("1"),
        ),
        (&[remark], None),
    ] {
        for mut worker in workers_with(
            &json!({}),
            json!({"control": {"header": "idempotency-control"}}),
        ) {
            let request = Request::post("k", "amount=1");
            let first = worker.send(&request);
            worker.respond(&[(":status", "201")], "made", trailers);
            let retry = worker.send(&request);

            assert_eq!(
                [first, retry].map(|id| worker.proxy.outcome(id)),
                ["201 made", "replayed 201 made"]
            );
            for response in [first, retry].map(|id| worker.received(id)) {
                // Only `x-sum` is left, or there are no trailers at all.
                let count = response.trailers.as_ref().map(|trailers| trailers.len());
                assert_eq!((response.trailer("x-sum"), count), (sum, sum.map(|_| 1)));
            }
            assert_eq!(worker.proxy.runs(), 1);
        }
    }
}

/// First responses that wait for delivery count against `detached_bytes`. They must not use up the
/// separate memory in which replays wait.
#[test]
fn waiting_first_responses_keep_their_own_room_and_leave_that_of_replays() {
    const LARGE: usize = 22 << 20;
    for commit in ["before_response_end", "after_response"] {
        let top = json!({"limits": {"detached_bytes": 256 << 20}});
        // The first worker has the execution listener and the embedded store.
        let mut worker = workers_with(&top, json!({"commit": commit})).remove(0);
        worker.call();
        worker.respond(&GRPC, grpc_frame("paid"), &OK);

        // Bob's three large responses pile up, because the worker can't be woken to deliver them.
        let large = ["a", "b", "c"]
            .map(|key| worker.send(&Request::grpc(key, "1").with("x-account-id", "bob")));
        worker.proxy.host().refused.push(Call::Wake);
        for _ in large {
            worker.respond(&GRPC, grpc_frame(vec![7; LARGE]), &OK);
        }

        // Alice's replay waits too, and is not refused for lack of room.
        let retry = worker.call();
        assert_eq!(worker.outcome(retry), "held", "{commit}");
        assert!(worker.proxy.gauge(Gauge::DetachedBytes) > 0, "{commit}");

        worker.proxy.host().refused.clear();
        worker.proxy.pass(5 * SECOND);
        assert_eq!(large.map(|id| worker.outcome(id)), ["0 passed on"; 3]);
        assert_eq!(
            (worker.outcome(retry).as_str(), worker.proxy.runs()),
            ("0 replayed", 4)
        );
        assert_eq!(worker.proxy.gauge(Gauge::DetachedBytes), 0);
    }
}

#[test]
#[rustfmt::skip]
fn envoys_words_in_a_response_of_the_service_free_a_call_only_if_a_proxy_behind_the_listener_made_it()
 {
    const SERVER: &str = "x-idempotency-execution-server";
    let (time, server) = ((SERVICE_TIME, "3"), ("server", "envoy"));
    let (details, attempts) = ((DETAILS, "via_upstream"), (ATTEMPTS, "1"));
    let (free, failed) = ("first: 14 passed on, retry: held, sent: 2", "first: 14 passed on, retry: 9 failed, sent: 1");

    // Each response says `no healthy upstream`. That releases the key only if another Envoy made
    // it, which shows in the order of the headers: `server: envoy` comes before the service time
    // that our router appends. The execution listener overwrites `server`, and reports the original
    // value in `SERVER`.
    for (kind, lines, expected) in [
        // The listener adds `server`, or replaces that of the service.
        (Kind::Listener, &[time, details, attempts, server][..], failed),
        (Kind::Listener, &[server, time, details, attempts], failed),
        (Kind::Listener, &[server, time, details, attempts, (SERVER, "Kestrel")], failed),
        // The listener sends no report at all.
        (Kind::Listener, &[time, server], failed),
        (Kind::Listener, &[server, time, details, attempts, (SERVER, "envoy")], free),
        (Kind::Listener, &[time, server, details, attempts, (SERVER, "envoy")], failed),
        (Kind::Direct, &[server, time], free),
        (Kind::Direct, &[time, server], failed),
        // Envoy's `header_prefix` has renamed the service time.
        (Kind::Direct, &[("x-acme-upstream-service-time", "3")], failed),
    ] {
        for mut worker in workers().into_iter().filter(|worker| worker.kind == kind) {
            let first = worker.call();
            worker.end_callout(Answer::new(
                &[&trailers_only("14", "no healthy upstream"), lines].concat(),
                "",
            ));
            assert_eq!(worker.then_retry(first), expected, "{kind:?} {lines:?}");
        }
    }
}

#[test]
fn the_first_client_gets_a_response_that_has_trailers_and_no_body() {
    for (trailer, retried) in [
        // A replay without a body has no trailers. It may omit `server-timing`, but not `x-sum`.
        ("server-timing", "replayed 201"),
        ("x-sum", "409 response-not-kept"),
    ] {
        for mut worker in workers() {
            let request = Request::post("k", "amount=1");
            let first = worker.send(&request);
            worker.respond(&[(":status", "201")], "", &[(trailer, "1")]);
            let retry = worker.send(&request);

            assert_eq!(
                [first, retry].map(|id| worker.proxy.outcome(id)),
                ["201", retried]
            );
            let response = worker.received(first);
            assert_eq!(
                (response.trailer(trailer), response.line("content-type")),
                (Some("1"), None)
            );
            assert_eq!(worker.proxy.runs(), 1);
        }
    }
}

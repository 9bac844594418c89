//! Detached execution: the worker sends the request itself, and the exchange outlives its client.
//!
//! The client's request is `held` until the test answers the worker's callout, so a retry that is
//! `held` is running again. The rule has a lease of 3 s and an `execute_timeout` of 10 s.

use idempotency::http::header_names::{COPIES, ROUTE_ID_HEADER};
use idempotency::metrics::{Counter, Gauge};
use idempotency::worker::host::{CalloutError, StreamId};
use serde_json::{Value, json};
use simulation::proxy::{Call, Memory, Proxy, Request};
use simulation::reference::ReferenceStore;

use crate::attacks::{REDIS_DETACHED, Target};
use crate::{MORE_FOLLOWS, SECOND, configuration};

/// The execution listener reports in this header who made a response. `via_upstream` is the
/// service.
pub const DETAILS: &str = "x-idempotency-execution-details";
/// The execution listener reports in this header how often Envoy has tried to send the request.
pub const ATTEMPTS: &str = "x-idempotency-execution-attempts";
/// The execution listener reports in this header whether Envoy has followed a redirect.
const REDIRECTED: &str = "x-idempotency-execution-redirected";
const ROUTE: &str = "x-idempotency-execution-route";
/// Envoy's router adds this header to a response that it has received.
pub const SERVICE_TIME: &str = "x-envoy-upstream-service-time";

/// A kind of detached execution.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The callout goes through the execution listener.
    Listener,
    /// The callout goes straight to the route's cluster.
    Direct,
}

pub const KINDS: [Kind; 2] = [Kind::Listener, Kind::Direct];

impl Kind {
    /// A rule of this kind for every POST. `top` and `rule` add settings to the whole and to the
    /// rule.
    pub fn configuration(self, top: &Value, rule: &Value) -> Value {
        let mut whole = configuration(top, rule);
        // A direct rule gets this setting too, to show that it ignores it.
        whole["execute_cluster"] = json!("execute");
        let execution = if self == Self::Direct {
            "detached_direct"
        } else {
            "detached"
        };
        for (name, value) in [
            ("execution", execution),
            ("execute_timeout", "10s"),
            ("lock_ttl", "3s"),
        ] {
            whole["rules"][0][name] = json!(value);
        }
        whole
    }

    fn cluster(self) -> &'static str {
        if self == Self::Direct {
            "service"
        } else {
            "execute"
        }
    }

    fn proxy(self) -> Proxy {
        self.with_limit(json!({}), json!({}))
    }

    /// A worker on the embedded store, with these `limits` and these settings of its rule.
    fn with_limit(self, limits: Value, rule: Value) -> Proxy {
        Proxy::new(
            &Memory::default(),
            &self.configuration(&json!({"limits": limits}), &rule),
        )
    }

    fn with_remote_store(self, rule: Value) -> (Proxy, ReferenceStore) {
        let configuration = self.configuration(&json!({}), &rule);
        (
            Proxy::with_remote_store(&Memory::default(), &configuration),
            ReferenceStore::default(),
        )
    }
}

pub trait Executions {
    /// Completes the oldest execution, with the headers that Envoy adds on its way.
    fn finish_execution(&mut self, status: &str, body: impl AsRef<[u8]>);

    /// Counts the detached executions, and asserts that no stream was forwarded.
    fn runs(&mut self) -> u32;
}

impl Executions for Proxy {
    fn finish_execution(&mut self, status: &str, body: impl AsRef<[u8]>) {
        let mut lines = vec![
            (":status", status),
            (SERVICE_TIME, "3"),
            ("location", "/pay/1"),
        ];
        if self.host().callouts[0].cluster == Kind::Listener.cluster() {
            lines.extend([(DETAILS, "via_upstream"), (ATTEMPTS, "1")]);
        }
        self.answer_callout(&lines, body);
    }

    fn runs(&mut self) -> u32 {
        assert!(self.executions.is_empty(), "a request was forwarded inline");
        self.host().callouts_sent - self.host().probes_sent
    }
}

#[test]
fn the_request_leaves_once_and_its_own_stream_goes_nowhere() {
    for kind in KINDS {
        let mut proxy = kind.proxy();

        let id = proxy.post("k", "amount=1");
        let sent = proxy.host().callouts[0].clone();
        assert_eq!(
            (sent.cluster.as_str(), sent.body.as_slice()),
            (kind.cluster(), b"amount=1".as_slice())
        );
        assert_eq!(sent.lines.first("x-account-id"), Some(b"alice".as_slice()));

        assert_eq!(
            (proxy.outcome(id).as_str(), proxy.retry("amount=1").as_str()),
            ("held", "409 in-flight")
        );

        proxy.finish_execution("201", "made");
        assert_eq!(proxy.outcome(id), "201 made");
        assert_eq!(proxy.retry("amount=1"), "replayed 201 made");
        assert_eq!(proxy.retry("amount=2"), "422 mismatch");

        assert_eq!(
            (
                proxy.runs(),
                proxy.count(Counter::Detached),
                proxy.count(Counter::Executed)
            ),
            (1, 1, 1)
        );
        assert_eq!(
            (
                proxy.gauge(Gauge::DetachedBytes),
                proxy.count(Counter::UnexpectedEvents)
            ),
            (0, 0)
        );
        assert_eq!(proxy.worker.exchanges(), 0);
    }
}

/// How the client's stream ends before the filter has answered it.
#[derive(Clone, Copy)]
enum ClientEnd {
    Disconnects,
    /// Envoy answers 408 itself, which must not count as the service's response.
    IdleTimeout,
}

impl ClientEnd {
    fn happen(self, proxy: &mut Proxy, id: StreamId) {
        match self {
            Self::Disconnects => proxy.disconnect(id),
            Self::IdleTimeout => proxy.respond_as(id, ("stream_idle_timeout", None), 408),
        }
    }
}

#[test]
fn a_client_that_leaves_or_is_answered_by_envoy_changes_nothing_else() {
    for kind in KINDS {
        for end in [ClientEnd::Disconnects, ClientEnd::IdleTimeout] {
            // The client goes before the service answers.
            let (mut proxy, mut store) = kind.with_remote_store(json!({}));
            let id = proxy.claim_from(&mut store, "amount=1");
            end.happen(&mut proxy, id);
            proxy.finish_execution("201", "made");
            assert_stored_and_replayed(&mut proxy, &mut store);
            assert_eq!(proxy.count(Counter::FinishedWithoutClient), 1);

            // The client goes after that answer, while the record is being saved.
            let (mut proxy, mut store) = kind.with_remote_store(json!({}));
            let id = proxy.claim_from(&mut store, "amount=1");
            proxy.finish_execution("201", "made");
            end.happen(&mut proxy, id);
            assert_stored_and_replayed(&mut proxy, &mut store);
            assert_eq!(proxy.count(Counter::FinishedWithoutClient), 0);
        }
    }
}

/// Lets the store confirm the write. A retry must be replayed, and the worker must hold nothing
/// more.
fn assert_stored_and_replayed(proxy: &mut Proxy, store: &mut ReferenceStore) {
    proxy.answer_from(store);
    let retry = proxy.claim_from(store, "amount=1");
    assert_eq!(proxy.outcome(retry), "replayed 201 made");
    assert_eq!(proxy.runs(), 1);
    assert_eq!(proxy.gauge(Gauge::DetachedBytes), 0);
    assert_eq!(proxy.count(Counter::UnexpectedEvents), 0);
    assert_eq!(proxy.worker.exchanges(), 0);
}

#[test]
fn the_lease_is_renewed_without_a_client_but_not_beyond_the_time_out() {
    for kind in KINDS {
        let mut proxy = kind.proxy();
        let id = proxy.post("k", "amount=1");
        proxy.disconnect(id);
        // Envoy never reports the callout's result.
        proxy.host().callouts.clear();

        // The 3 s lease is renewed throughout these nine seconds.
        for _ in 0..9 {
            proxy.pass(SECOND);
            assert_eq!(proxy.retry("amount=1"), "409 in-flight");
        }

        // The renewals stop after 10 s, and the last lease ends within 3 s more.
        proxy.pass(SECOND * 5);
        assert_eq!(
            (proxy.retry("amount=1").as_str(), proxy.runs()),
            ("424 abandoned", 1),
            "by default, a detached rule does not run an abandoned key again"
        );
    }
}

/// Without a takeover, the late response is stored.
#[test]
fn a_late_answer_settles_an_abandoned_record() {
    for kind in KINDS {
        let mut proxy = kind.proxy();
        proxy.post("k", "amount=1");
        // Only the other worker's timer runs, so nobody renews the lease.
        let mut other = proxy.another();
        other.pass(SECOND * 60);
        assert_eq!(other.retry("amount=1"), "424 abandoned");

        proxy.finish_execution("201", "made");
        assert_eq!(
            (other.retry("amount=1").as_str(), other.runs()),
            ("replayed 201 made", 0)
        );
    }
}

#[test]
fn after_a_takeover_the_first_answer_is_stale() {
    for kind in KINDS {
        let mut proxy = kind.with_limit(json!({}), json!({"on_abandoned": "takeover"}));
        proxy.post("k", "amount=1");

        // Only the other worker's timer runs, so the lease ends and the retry becomes attempt 2.
        let mut other = proxy.another();
        other.pass(SECOND * 60);
        other.post("k", "amount=1");
        assert_eq!(
            other.host().callouts[0]
                .lines
                .first("x-idempotency-attempt"),
            Some(b"2".as_slice())
        );

        proxy.finish_execution("201", "first");
        assert_eq!(proxy.count(Counter::StaleWrites), 1);
        other.finish_execution("201", "second");
        assert_eq!(proxy.retry("amount=1"), "replayed 201 second");
    }
}

/// Answers a payment's callout with these headers and this body. Returns the outcomes of the
/// payment and of its retry, where `held` means a second execution.
fn outcomes_after(kind: Kind, lines: &[(&str, &str)], body: &str) -> (String, String, Proxy) {
    let mut proxy = kind.proxy();
    let id = proxy.post("k", "amount=1");
    proxy.answer_callout(lines, body);
    let retry = proxy.retry("amount=1");
    (proxy.outcome(id), retry, proxy)
}

#[test]
fn a_route_that_the_execution_listener_lacks_is_a_refusal_that_closes_the_connection() {
    const REFUSED: &str = "503 execution-unavailable";
    // The execution listener either has the client's route pinned, or chooses a route again.
    let mark = "xds/route_metadata/filter_metadata/idempotency_execution/execution";
    let property: Vec<&str> = mark.split('/').collect();
    let pinned = json!({"execute_if": [{"property": property, "equals": "detached"}]});
    let choosing_again = json!({});
    let without_id = Request::post("k", "amount=1").attribute(mark, "detached");
    let with_id = without_id.clone().with(ROUTE_ID_HEADER, "an-id");

    #[rustfmt::skip]
    let cases = [
        (&pinned, &with_id, "route_not_found", "503", REFUSED),
        (&choosing_again, &with_id, "fault_filter_abort", "503", REFUSED),
        // The request has no route at all, or meets a fault that the user injects.
        (&choosing_again, &with_id, "route_not_found", "404", "404"),
        (&choosing_again, &without_id, "fault_filter_abort", "503", "503"),
    ];
    for (top, request, details, status, outcome) in cases {
        let configuration = Kind::Listener.configuration(top, &json!({}));
        let mut proxy = Proxy::new(&Memory::default(), &configuration);

        let id = proxy.send(request);
        let lines = [(":status", status), (DETAILS, details), (ATTEMPTS, "0")];
        proxy.answer_callout(&lines, "");
        assert_eq!(proxy.outcome(id), outcome, "{details} {status}");
        let is_closed = proxy.received[&id].line("connection") == Some("close");
        assert_eq!(is_closed, outcome == REFUSED, "{details} {status}");

        proxy.send(request);
        assert_eq!(proxy.runs(), 2, "the key is free");
    }
}

#[test]
#[rustfmt::skip]
fn the_listeners_report_decides_the_outcome_as_for_an_inline_execution() {
    let connect = "upstream_reset_before_response_started{remote_connection_failure}";
    // A row has the listener's headers `DETAILS` and `ATTEMPTS`, the status, the header
    // `REDIRECTED`, and the retry's outcome. `-` stands for a value that Envoy doesn't have.
    for (details, attempts, status, redirected, retry) in [
        ("via_upstream", "1", "200", "-", "replayed 200 body"),
        ("via_upstream", "1", "503", "-", "held"),
        ("via_upstream", "2", "503", "-", "424 failed"),
        ("via_upstream", "1", "503", "http://a.example/first", "424 failed"),
        ("via_upstream", "1", "500", "", "424 failed"),
        ("route_not_found", "0", "404", "-", "held"),
        // Incomplete details prove nothing.
        ("route_not_found", "-", "404", "-", "424 failed"),
        ("stream_idle_timeout", "", "408", "-", "424 failed"),
        ("stream_idle_timeout", "many", "408", "-", "424 failed"),
        ("route_not_found", "0", "404", "/first", "424 failed"),
        ("route_not_found", "0", "404", "1", "424 failed"),
        // Envoy has declined to follow a redirect.
        ("via_upstream", "1", "503", "0", "held"),
        (connect, "1", "503", "-", "held"),
        (connect, "2", "503", "-", "424 failed"),
        ("response_timeout", "1", "504", "-", "424 failed"),
        ("never_heard_of", "1", "200", "-", "424 failed"),
        // A second instance of the filter with its own key space counts as the upstream.
        ("idempotency_executed", "0", "201", "-", "replayed 201 body"),
        ("idempotency_replayed", "0", "201", "-", "replayed 201 body"),
    ] {
        let lines = [
            (":status", status),
            (DETAILS, details),
            (ATTEMPTS, attempts),
            (REDIRECTED, redirected),
        ];

        let (outcome, next, mut proxy) = outcomes_after(Kind::Listener, &lines, "body");
        let case = format!("{details} {attempts} {status} {redirected}");
        assert_eq!(
            (outcome, next.as_str()),
            (format!("{status} body"), retry),
            "{case}"
        );
        assert_eq!(proxy.runs(), 1 + u32::from(retry == "held"), "{case}");
    }
}

/// Nothing has run, so the client may retry.
#[test]
fn a_refusal_by_a_second_instance_of_the_filter_frees_the_key() {
    for details in [
        "idempotency_in_flight",
        "idempotency_store_unavailable",
        "idempotency_mismatch",
    ] {
        let (outcome, next, _) = outcomes_after(
            Kind::Listener,
            &[(":status", "409"), (DETAILS, details), (ATTEMPTS, "0")],
            "{}",
        );
        assert_eq!(
            (outcome.as_str(), next.as_str()),
            ("503 execution-unavailable", "held"),
            "{details}"
        );
    }
}

/// Such a response comes neither from a correctly configured execution listener nor straight from a
/// service.
#[test]
#[rustfmt::skip]
fn an_answer_without_details_proves_only_a_missing_connection() {
    // The service time shows that an upstream has sent this text, so it proves nothing.
    let relayed = [(":status", "503"), (SERVICE_TIME, "3")];
    let (told, next, mut proxy) = outcomes_after(Kind::Listener, &relayed, "no healthy upstream");
    assert_eq!(
        (told.as_str(), next.as_str(), proxy.runs()),
        ("503 no healthy upstream", "424 failed", 1)
    );

    for kind in KINDS {
        // Without a service time, Envoy's own text for a failed connection frees the key.
        let connect = "upstream connect error or disconnect/reset before headers. reset reason: remote connection failure";
        let reset = "upstream connect error or disconnect/reset before headers. reset reason: connection termination";
        for (status, body, outcome, retry) in [
            ("503", connect, "503 execution-unavailable", "held"),
            ("503", "no healthy upstream", "503 execution-unavailable", "held"),
            ("503", reset, "502 failed", "424 failed"),
            ("503", "busy", "503 busy", "424 failed"),
            ("504", "upstream request timeout", "504 failed", "424 failed"),
            ("504", "slow", "504 slow", "424 failed"),
            ("200", "made", "200 made", "424 failed"),
            ("404", connect, &format!("404 {connect}"), "424 failed"),
        ] {
            let (told, next, mut proxy) = outcomes_after(kind, &[(":status", status)], body);
            assert_eq!(
                (told.as_str(), next.as_str()),
                (outcome, retry),
                "{status} {body}"
            );
            assert_eq!(
                proxy.count(Counter::ExecutionUnavailable),
                u64::from(retry == "held"),
                "{status} {body}"
            );
        }
    }
}

#[test]
fn no_answer_is_a_time_out_or_a_reset_by_the_time_it_took() {
    for kind in KINDS {
        for (is_reset, outcome, reason) in [
            (true, "502 failed", "reset"),
            (false, "504 failed", "timeout"),
        ] {
            let mut proxy = kind.proxy();
            let id = proxy.post("k", "amount=1");

            proxy.pass(SECOND);
            if is_reset {
                let callout = proxy.host().callouts[0].id;
                proxy.end_callout(callout, None);
            } else {
                // This completes the 10 s of `execute_timeout`.
                proxy.pass(SECOND * 9);
            }

            assert_eq!(proxy.outcome(id), outcome);
            let retry = proxy.post("k", "amount=1");
            assert_eq!(proxy.outcome(retry), "424 failed");
            let problem: Value = serde_json::from_slice(&proxy.received[&retry].body).unwrap();
            assert_eq!(problem["reason"], reason);
        }
    }
}

#[test]
fn a_callout_that_was_never_sent_releases_its_key() {
    for kind in KINDS {
        for refused in [
            Call::Body,
            Call::Headers,
            Call::Callout(CalloutError::UnknownCluster),
            Call::Callout(CalloutError::Unreachable),
        ] {
            let (mut proxy, mut store) = kind.with_remote_store(json!({}));
            let id = proxy.post("k", "amount=1");
            proxy.host().refused = vec![refused];

            // The store grants the claim. The request then fails to leave, and the store gets the
            // release.
            proxy.answer_from(&mut store);
            proxy.answer_from(&mut store);

            assert_eq!(
                (proxy.outcome(id).as_str(), store.0.len()),
                ("503 execution-unavailable", 0),
                "{refused:?}"
            );
            assert_eq!(
                (proxy.host().warnings.len(), proxy.runs()),
                (1, 0),
                "{refused:?}"
            );
        }
    }
}

#[test]
fn a_worker_that_ends_releases_the_keys_of_unsent_callouts() {
    for kind in KINDS {
        let mut proxy = kind.proxy();
        // The callout leaves in a later callback, for which the worker can't be woken now.
        proxy.host().refused = vec![Call::Wake];
        let id = proxy.post("k", "amount=1");
        proxy.disconnect(id);
        proxy.end();

        // The retry runs as a first attempt, which has no attempt header.
        let mut next = proxy.another();
        next.post("k", "amount=1");
        assert_eq!((proxy.runs(), next.runs()), (0, 1));
        assert_eq!(
            next.host().callouts[0].lines.first("x-idempotency-attempt"),
            None
        );
    }
}

#[test]
fn without_room_nothing_runs_and_the_claim_is_given_back() {
    for kind in KINDS {
        let rule = json!({"max_request_body_bytes": 1000, "max_response_body_bytes": 2000});
        let mut proxy = kind.with_limit(json!({"detached_bytes": 4000}), rule);

        // An execution reserves its 8 bytes of body and 2,000 for the response, so only one fits
        // into 4,000.
        proxy.post("k", "amount=1");
        assert_eq!(proxy.gauge(Gauge::DetachedBytes), 2008);

        let other = proxy.post("other", "amount=1");
        assert_eq!(
            (proxy.outcome(other).as_str(), proxy.runs()),
            ("503 execution-unavailable", 1)
        );

        // The first execution ends and frees its room.
        proxy.finish_execution("200", "made");
        proxy.pass(SECOND);
        let other = proxy.post("other", "amount=1");
        assert_eq!((proxy.outcome(other).as_str(), proxy.runs()), ("held", 2));
    }
}

/// Even an empty execution reserves 1,024 bytes, so two are one byte too many.
#[test]
fn an_execution_without_a_body_takes_room() {
    for kind in KINDS {
        let rule = json!({"max_request_body_bytes": 0, "max_response_body_bytes": 0});
        let mut proxy = kind.with_limit(json!({"detached_bytes": 2047}), rule);
        for (key, outcome) in [("one", "held"), ("two", "503 execution-unavailable")] {
            let id = proxy.post(key, "");
            assert_eq!(proxy.outcome(id), outcome);
        }
    }
}

/// Response memory is reserved up front, and a larger response needs another grant.
#[test]
fn an_answer_beyond_its_room_is_not_read_and_leaves_a_tombstone() {
    for kind in KINDS {
        // The request's body takes 8 of the 3,000 bytes. Both responses are too long to be kept.
        for (length, is_read) in [(2900, true), (3000, false)] {
            let rule = json!({"max_request_body_bytes": 1000, "max_response_body_bytes": 2000});
            let mut proxy = kind.with_limit(json!({"detached_bytes": 3000}), rule);
            let id = proxy.post("k", "amount=1");
            proxy.finish_execution("201", "x".repeat(length));

            let retry = proxy.post("k", "amount=1");
            assert_eq!(proxy.received[&id].body.len() == length, is_read);
            assert_eq!(proxy.outcome(id) == "409 response-not-kept", !is_read);
            assert_eq!(proxy.outcome(retry), "409 response-not-kept");
            for id in [id, retry] {
                assert_eq!(proxy.received[&id].line("location"), Some("/pay/1"));
            }
        }
    }
}

/// An unread 503 may come from a proxy after the request ran.
#[test]
fn a_release_status_whose_body_was_not_read_frees_nothing() {
    for kind in KINDS {
        let mut proxy = kind.proxy();
        let id = proxy.post("k", "amount=1");
        proxy.host().refused = vec![Call::AnswerBody];
        proxy.finish_execution("503", "busy");
        assert_eq!(
            (proxy.outcome(id).as_str(), proxy.retry("amount=1").as_str()),
            ("409 response-not-kept", "424 failed")
        );
    }
}

/// The execution listener's headers are internal, and no setting preserves them.
#[test]
fn neither_the_answer_nor_a_replay_carries_the_listeners_details() {
    for kind in KINDS {
        let mut proxy = kind.with_limit(
            json!({}),
            json!({"keep_response_headers": [DETAILS, "location"]}),
        );

        let id = proxy.post("k", "amount=1");
        proxy.finish_execution("201", "made");
        let retry = proxy.post("k", "amount=1");

        for id in [id, retry] {
            let response = &proxy.received[&id];
            assert_eq!(response.line("location"), Some("/pay/1"));
            for name in [DETAILS, ATTEMPTS, REDIRECTED] {
                assert_eq!(response.line(name), None, "{name}");
            }
        }
    }
}

/// No callout carries a request's trailers.
#[test]
fn a_request_with_trailers_is_executed_inline() {
    for kind in KINDS {
        let mut proxy = kind.proxy();
        let id = proxy.begin(&Request::post("k", ""));
        proxy.request_body(id, "amount=1", MORE_FOLLOWS);
        proxy.request_trailers(id, &[("x-sum", "1")]);

        assert_eq!(proxy.executions, [id]);
        assert_eq!(
            (
                proxy.host().callouts_sent,
                proxy.count(Counter::DetachedInline)
            ),
            (0, 1)
        );
    }
}

#[test]
fn a_path_that_reaches_its_rule_only_by_a_detour_is_executed_inline() {
    for kind in KINDS {
        for (path, is_inline) in [
            // These three have the rule's prefix only after `..` is resolved or `%2F` is decoded.
            ("/static/../v1/pay", true),
            ("/static/%2e%2e;/v1/pay", true),
            ("/v1%2Fpay", true),
            ("/v1/pay/a%2Fb", false),
            ("/v1/pay/a/../b", false),
            ("//V1;a/%70ay", false),
        ] {
            let mut proxy =
                kind.with_limit(json!({}), json!({"match": {"path": {"prefix": "/v1/pay"}}}));
            proxy.send(&Request::post("k", "amount=1").with(":path", path));
            // These count the inline and the detached executions.
            let runs = (proxy.executions.len(), proxy.host().callouts_sent);
            assert_eq!(runs, if is_inline { (1, 0) } else { (0, 1) }, "{path}");
        }
    }
}

#[test]
fn only_a_request_that_meets_all_of_execute_if_goes_to_the_execution_listener() {
    let conditions = json!({"execute_if": [
        {"property": ["xds", "filter_chain_name"], "equals": "public"},
        {"property": ["xds", "node", "metadata", "table"], "equals": "public"},
    ]});
    let configuration = Kind::Listener.configuration(&conditions, &json!({}));

    for (chain, table, is_inline) in [
        ("public", Some("public"), false),
        ("public-2", Some("public"), true),
        ("public", None, true),
    ] {
        let mut proxy = Proxy::new(&Memory::default(), &configuration);
        let mut request = Request::post("k", "amount=1")
            .attribute("xds/filter_chain_name", chain)
            .attribute("xds/route_name", "pay")
            .with(ROUTE, "forged");
        if let Some(table) = table {
            request = request.attribute("xds/node/metadata/table", table);
        }

        proxy.send(&request);
        let runs = (proxy.executions.len(), proxy.host().callouts_sent);
        assert_eq!(
            runs,
            if is_inline { (1, 0) } else { (0, 1) },
            "{chain} {table:?}"
        );
        assert_eq!(proxy.count(Counter::DetachedInline), u64::from(is_inline));

        // The client's forged header is replaced with the real name of the route.
        if !is_inline {
            let lines = proxy.host().callouts[0].lines.clone();
            let routes = lines
                .iter()
                .filter(|(name, _)| *name == ROUTE.as_bytes())
                .map(|(_, route)| route);
            assert_eq!(Vec::from_iter(routes), [b"pay"]);
        }
    }
}

/// The condition that the request came through the filter chain `name`.
fn on_chain(name: &str) -> serde_json::Value {
    json!([{"property": ["xds", "filter_chain_name"], "equals": name}])
}

#[test]
fn a_request_goes_to_the_first_execution_listener_whose_conditions_hold() {
    let listeners = json!({
        "execute_if": on_chain("http"),
        "execute_else": [
            {"execute_cluster": "second", "execute_if": on_chain("https")},
            {"execute_cluster": "third", "execute_if": on_chain("https")},
        ],
    });
    let configuration = Kind::Listener.configuration(&listeners, &json!({}));

    for (chain, expected) in [
        ("http", vec!["execute"]),
        ("https", vec!["second"]),
        ("other", vec![]),
    ] {
        let mut proxy = Proxy::new(&Memory::default(), &configuration);
        proxy.send(&Request::post("k", "amount=1").attribute("xds/filter_chain_name", chain));

        let clusters: Vec<String> = proxy
            .host()
            .callouts
            .iter()
            .map(|callout| callout.cluster.clone())
            .collect();
        assert_eq!(clusters, expected, "{chain}");
        assert_eq!(proxy.executions.len() + clusters.len(), 1, "{chain}");
    }
}

/// The request fails `execute_if`, so it runs inline. Its client asks for five retries.
#[test]
fn a_request_of_a_detached_rule_that_runs_inline_forbids_retries() {
    for (is_trusted, expected) in [(false, "0"), (true, "5")] {
        let top = json!({"execute_if": on_chain("http")});
        let rule = json!({"trust_route_retries": is_trusted});
        let mut proxy = Proxy::new(
            &Memory::default(),
            &Kind::Listener.configuration(&top, &rule),
        );
        proxy.send(&Request::post("k", "amount=1").with("x-envoy-max-retries", "5"));

        assert_eq!(proxy.executions.len(), 1);
        assert_eq!(
            proxy.forwarded[&proxy.executions[0]].line("x-envoy-max-retries"),
            Some(expected)
        );
    }
}

#[test]
fn a_request_that_turns_inline_by_its_trailers_forbids_retries_too() {
    let top = json!({"execute_if": on_chain("http")});
    let mut proxy = Proxy::new(
        &Memory::default(),
        &Kind::Listener.configuration(&top, &json!({})),
    );
    let request = Request::post("k", "").attribute("xds/filter_chain_name", "http");

    let id = proxy.begin(&request);
    proxy.request_body(id, "amount=1", MORE_FOLLOWS);
    proxy.request_trailers(id, &[("x-checksum", "1")]);

    assert_eq!(proxy.executions, [id]);
    assert_eq!(proxy.forwarded[&id].line("x-envoy-max-retries"), Some("0"));
}

/// Envoy's decompressor appends trailers with statistics. Unlike a client's trailers, they don't
/// make the request run inline.
#[test]
fn trailers_that_envoy_added_to_a_request_change_nothing() {
    for kind in KINDS {
        let mut proxy = kind.proxy();
        let id = proxy.begin(&Request::post("k", ""));
        proxy.request_body(id, "amount=1", MORE_FOLLOWS);
        proxy.request_trailers(id, &[("x-envoy-decompressor-gzip-compressed-bytes", "28")]);
        assert_eq!((proxy.runs(), proxy.count(Counter::DetachedInline)), (1, 0));

        proxy.disconnect(id);
        proxy.finish_execution("201", "made");
        assert_eq!(
            (proxy.retry("amount=1").as_str(), proxy.runs()),
            ("replayed 201 made", 1)
        );
    }
}

#[test]
fn a_307_of_a_detached_execution_leaves_the_key_to_the_redirected_request() {
    for kind in KINDS {
        let mut proxy = kind.proxy();
        let first = proxy.post("k", "amount=1");
        proxy.finish_execution("307", "there");
        assert_eq!(proxy.outcome(first), "307 there");
        let redirected = Request::post("k", "amount=1").with(":path", "/pay/");
        proxy.send(&redirected);
        proxy.finish_execution("201", "made");
        let retry = proxy.send(&redirected);
        assert_eq!(
            (proxy.outcome(retry).as_str(), proxy.runs()),
            ("replayed 201 made", 2)
        );
    }
}

/// The client gets its response although the write fails. The key stays claimed until the outbox
/// has repeated the write.
#[test]
fn a_lost_store_write_is_tried_again_and_the_client_is_answered() {
    for kind in KINDS {
        let mut proxy = kind.proxy();
        let id = proxy.post("k", "amount=1");

        // The embedded store fails until `reset`.
        proxy.shared_data().die_at(0);
        proxy.finish_execution("201", "made");
        assert_eq!(proxy.outcome(id), "201 made");

        proxy.shared_data().reset();
        assert_eq!(proxy.retry("amount=1"), "409 in-flight");
        proxy.pass(SECOND);
        assert_eq!(
            (proxy.retry("amount=1").as_str(), proxy.runs()),
            ("replayed 201 made", 1)
        );
    }
}

#[test]
fn the_client_need_not_wait_for_the_record() {
    for kind in KINDS {
        let (mut proxy, mut store) = kind.with_remote_store(json!({"commit": "after_response"}));
        let id = proxy.claim_from(&mut store, "amount=1");
        proxy.finish_execution("201", "made");
        assert_eq!(proxy.outcome(id), "201 made");

        proxy.answer_from(&mut store);
        let retry = proxy.claim_from(&mut store, "amount=1");
        assert_eq!(
            (
                proxy.outcome(retry).as_str(),
                proxy.count(Counter::UnexpectedEvents)
            ),
            ("replayed 201 made", 0)
        );
    }
}

#[test]
fn an_unprotected_execution_is_marked_and_still_kept() {
    for kind in KINDS {
        let mut proxy = Proxy::new(
            &Memory::default(),
            &kind.configuration(&json!({"on_store_error": "allow"}), &json!({})),
        );

        // The embedded store fails during the claim, and works again from `reset` on.
        proxy.shared_data().die_at(0);
        let id = proxy.post("k", "amount=1");
        assert_eq!(
            proxy.host().callouts[0]
                .lines
                .first("idempotency-protection"),
            Some(b"none".as_slice())
        );

        proxy.shared_data().reset();
        proxy.finish_execution("201", "made");
        assert_eq!(
            proxy.received[&id].line("idempotency-protection"),
            Some("none")
        );
        assert_eq!(proxy.retry("amount=1"), "replayed 201 made");
    }
}

#[test]
fn a_client_that_leaves_before_the_claim_is_answered_runs_nothing() {
    for kind in KINDS {
        let (mut proxy, mut store) = kind.with_remote_store(json!({}));
        let id = proxy.post("k", "amount=1");
        proxy.disconnect(id);

        // The store grants the claim too late, and then gets its release.
        proxy.answer_from(&mut store);
        proxy.pass(SECOND);
        proxy.answer_from(&mut store);
        assert_eq!((proxy.runs(), store.0.len()), (0, 0));
    }
}

/// The worker is replaced while the store has not answered a renewal. The execution dies with the
/// worker, and the record must still be marked as failed.
#[test]
fn a_renewal_that_is_out_when_its_worker_ends_loses_no_end() {
    for kind in KINDS {
        let (mut old, mut store) = kind.with_remote_store(json!({}));
        let id = old.claim_from(&mut store, "amount=1");
        old.disconnect(id);
        old.pass(SECOND * 2);
        assert!(
            old.next_request().is_some(),
            "the worker has sent a renewal"
        );
        old.end();

        // The successor writes the failure that the old worker still owed.
        let mut new = old.another();
        new.pass(SECOND * 2);
        new.answer_from(&mut store);
        let retry = new.claim_from(&mut store, "amount=1");
        assert_eq!((new.outcome(retry).as_str(), new.runs()), ("424 failed", 0));
    }
}

/// Asserts that the client got 201 with `body`, and drops that response to save memory.
fn assert_answered(target: &mut Target, id: StreamId, body: &[u8]) {
    let received = target.proxy.received.remove(&id).unwrap();
    assert!(received.status == 201 && received.body == body);
}

/// All responses arrive before the store has taken the first.
#[test]
fn a_thousand_payments_of_one_caller_run_at_once_and_keep_the_largest_response() {
    let mut target = Target::new(REDIS_DETACHED, json!({}), json!({}));
    let request = |number: usize| Request::post(&format!("k{number}"), "amount=1");

    // The caller sends more than its share of `detached_bytes` admits. `Target` calls a request
    // that runs `forwarded`.
    let sent: Vec<_> = (0..1_500)
        .map(|number| target.send(&request(number)))
        .collect();
    let running = sent
        .iter()
        .take_while(|(_, outcome)| outcome == "forwarded")
        .count();
    assert!((1_000..1_500).contains(&running), "{running}");
    assert!(
        sent[running..]
            .iter()
            .all(|(_, outcome)| outcome == "429 over-share")
    );

    // All get the largest response that is kept, and another caller's request still runs.
    let response = vec![b'x'; 256 << 10];
    (0..running).for_each(|_| target.proxy.finish_execution("201", &response));
    let other = target
        .proxy
        .send(&Request::post("k", "amount=1").with("x-account-id", "bob"));
    target.settle();
    target.proxy.finish_execution("201", &response);
    target.settle();

    // Each first request and each retry gets the whole response.
    assert_answered(&mut target, other, &response);
    for (number, (first, _)) in sent[..running].iter().enumerate() {
        assert_answered(&mut target, *first, &response);
        let retry = target.proxy.send(&request(number));
        target.settle();
        assert_answered(&mut target, retry, &response);
    }

    assert_eq!(
        (
            target.proxy.runs() as usize,
            target.proxy.gauge(Gauge::DetachedBytes)
        ),
        (running + 1, 0)
    );
}

/// The worker keeps only one copy of a large body, inside its write to the store. The client must
/// get that body even if the write is encrypted, over a limit, or lost.
#[test]
fn the_client_gets_a_large_response_whatever_happens_to_its_record() {
    for kind in KINDS {
        let sealing = json!({"protect": {
        "keys": [{"id": "1", "env": "KEY_1"}], "seal_with": "1", "hash_key_env": "KEY_hash"}});
        let small = json!({"store": {"redis": {"cluster": "redis", "max_bytes": 1 << 20}}});
        // The bytes repeat at a prime interval, so a misplaced piece would show.
        let body: Vec<u8> = (0..200_000_u32).map(|at| (at % 251) as u8).collect();

        // The record is stored plain or encrypted, or meets a small Redis or a tiny budget for
        // captures.
        for top in [
            json!({}),
            sealing,
            small,
            json!({"limits": {"captured_bytes": 1}}),
        ] {
            let mut proxy =
                Proxy::with_remote_store(&Memory::default(), &kind.configuration(&top, &json!({})));
            let mut store = ReferenceStore::default();

            // Eight responses of 200 kB exceed the small Redis's 1 MiB.
            for number in 0..8 {
                let id = proxy.post(&format!("k{number}"), "amount=1");
                proxy.answer_from(&mut store);
                proxy.finish_execution("201", &body);
                // The last write never reaches the store.
                if number == 7 {
                    let write = proxy.next_request().unwrap();
                    proxy.answer(write.ticket, idempotency::store::redis::Answer::NotSent);
                } else {
                    proxy.answer_from(&mut store);
                }

                assert!(proxy.received[&id].body == body, "{top} {number}");
                // The first response fits every store, so its retry gets it too.
                if number == 0 {
                    let retry = proxy.post("k0", "amount=1");
                    proxy.answer_from(&mut store);
                    assert!(proxy.received[&retry].body == body, "{top}");
                }
            }

            assert_eq!(proxy.runs(), 8);
        }
    }
}

/// A service can imitate the headers and texts with which Envoy reports a request that was never
/// sent. The filter must treat them as an ordinary response.
#[test]
fn a_direct_execution_takes_no_response_of_the_service_for_a_report() {
    let text = |reason| {
        format!("upstream connect error or disconnect/reset before headers. reset reason: {reason}")
    };
    let (refused, reset) = (
        text("remote connection failure"),
        text("connection termination"),
    );

    for (status, details, body, retry) in [
        ("201", "route_not_found", "made", "replayed 201 made"),
        ("201", "idempotency_in_flight", "made", "replayed 201 made"),
        (
            "500",
            "no_healthy_upstream",
            "no healthy upstream",
            "424 failed",
        ),
        ("500", "no_healthy_upstream", &refused, "424 failed"),
        ("503", "via_upstream", &reset, "424 failed"),
        ("504", "-", "upstream request timeout", "424 failed"),
        ("503", "-", "busy", "held"),
    ] {
        // The service forges the headers of an execution listener's report.
        let report = [(DETAILS, details), (ATTEMPTS, "0"), (REDIRECTED, "/first")];
        let lines = [&[(":status", status), (SERVICE_TIME, "3")], &report[..]].concat();
        let (told, next, mut proxy) = outcomes_after(Kind::Direct, &lines, body);

        assert_eq!(
            (told, next.as_str()),
            (format!("{status} {body}"), retry),
            "{details}"
        );
        assert_eq!(
            proxy.runs(),
            1 + u32::from(retry == "held"),
            "{status} {body}"
        );
        assert_eq!(proxy.count(Counter::ReleasedNotSent), 0, "{status} {body}");
    }
}

/// The rule doesn't release on 503, and the body reports a failed connection. With `SERVICE_TIME`
/// the response has come from the service. Without it, this Envoy has made it.
#[test]
fn only_this_envoys_own_connection_error_frees_a_direct_execution() {
    let refused = "upstream connect error or disconnect/reset before headers. reset reason: remote connection failure";
    for (mark, retry) in [(SERVICE_TIME, "424 failed"), ("x-other", "held")] {
        let mut proxy = Kind::Direct.with_limit(json!({}), json!({"release_statuses": [429]}));
        proxy.post("k", "amount=1");
        proxy.answer_callout(&[(":status", "503"), (mark, "3")], refused);
        assert_eq!(proxy.retry("amount=1"), retry);
    }
}

#[test]
fn no_header_of_the_client_steers_a_direct_execution() {
    let mut proxy = Kind::Direct.with_limit(json!({}), json!({"trust_route_retries": true}));
    let steering = [
        &COPIES[..],
        &[
            "x-envoy-original-dst-host",
            "x-envoy-upstream-rq-timeout-ms",
        ],
    ]
    .concat();
    let request = Request::post("k", "amount=1").attribute("xds/cluster_name", "outbound|80||pay");

    proxy.send(
        &steering
            .iter()
            .fold(request, |request, name| request.and(name, "1")),
    );

    let sent = &proxy.host().callouts[0];
    assert_eq!(sent.cluster, "outbound|80||pay");
    assert!(
        !sent
            .lines
            .iter()
            .any(|(name, _)| name.starts_with(b"x-envoy-")),
        "{:?}",
        sent.lines
    );
}

#[test]
fn a_direct_request_without_a_cluster_is_left_to_envoy() {
    let mut proxy = Kind::Direct.proxy();
    let id = proxy.send(&Request::post("k", "amount=1").attribute("xds/cluster_name", ""));
    assert_eq!(proxy.executions, [id]);
    assert_eq!(
        (
            proxy.host().callouts_sent,
            proxy.count(Counter::DetachedInline)
        ),
        (0, 1)
    );

    // Envoy finds no route, which frees the key. The retry has a cluster, so it runs detached.
    proxy.respond_as(id, ("route_not_found", None), 404);
    assert_eq!(
        (proxy.retry("amount=1").as_str(), proxy.host().callouts_sent),
        ("held", 1)
    );
}

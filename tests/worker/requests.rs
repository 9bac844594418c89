//! What happens to a request before its claim.
//!
//! The rule `payments` covers every POST, and its caller is `x-account-id`. By default, a body may
//! pause for 15 s (`body_timeout`) and take 60 s in all (`body_deadline`).

use idempotency::metrics::Counter;
use idempotency::worker::host::StreamId;
use serde_json::json;
use simulation::proxy::{Call, Memory, Proxy, Request};
use simulation::reference::ReferenceStore;

use crate::redis::on_redis;
use crate::{LAST_PIECE, MORE_FOLLOWS, SECOND, configuration, proxy, with_remote_store, with_rule};

#[test]
fn two_callers_with_the_same_key_each_run() {
    let mut proxy = proxy();
    for caller in ["alice", "bob"] {
        let request = Request::post("k", "b").with("x-account-id", caller);
        let first = proxy.send(&request);
        proxy.respond(first, 200, caller);
        // The client's address is not part of the scope.
        let retry = proxy.send(&request.with("x-forwarded-for", "192.0.2.2"));
        assert_eq!(proxy.outcome(retry), format!("replayed 200 {caller}"));
    }
    assert_eq!(proxy.executions.len(), 2);
}

#[test]
fn a_request_without_a_caller_is_refused() {
    let mut proxy = proxy();
    let nobody = proxy.send(&Request::post("k", "b").without("x-account-id"));
    assert_eq!(proxy.outcome(nobody), "400 invalid-scope");
}

#[test]
fn a_request_without_a_key_is_refused_or_passes_as_the_rule_says() {
    let keyless = Request::post("", "b").without("idempotency-key");
    let mut reject = proxy();
    let refused = reject.send(&keyless);
    assert_eq!(reject.outcome(refused), "400 missing-key");

    let mut pass = with_rule(json!({"missing_key": "pass"}));
    let both = [pass.send(&keyless), pass.send(&keyless)];
    assert_eq!(pass.executions, both);
    assert_eq!(pass.count(Counter::BypassedNoKey), 2);
}

#[test]
fn an_optional_key_still_protects_its_request() {
    let mut pass = with_rule(json!({"missing_key": "pass"}));
    pass.execute(200, "x");
    assert_eq!(pass.retry("b"), "replayed 200 x");
}

#[test]
fn only_the_rules_own_header_is_a_key() {
    let mut proxy = with_rule(json!({"header": "X-Idem"}));
    assert_eq!(proxy.retry("b"), "400 missing-key");
    // `other` goes into the usual `Idempotency-Key`, which this rule ignores.
    let keyed = |other: &str| Request::post(other, "b").with("x-idem", "k");
    let first = proxy.send(&keyed("one"));
    proxy.respond(first, 200, "x");
    let retry = proxy.send(&keyed("two"));
    assert_eq!(proxy.outcome(retry), "replayed 200 x");
}

#[test]
fn inbound_marks_are_removed_before_forwarding() {
    let marked = Request::post("k", "b")
        .with("x-idempotency-attempt", "7")
        .with("idempotency-protection", "none");
    let mut proxy = with_rule(json!({"missing_key": "pass"}));
    for request in [marked.clone(), marked.without("idempotency-key")] {
        let id = proxy.send(&request);
        let forwarded = &proxy.forwarded[&id];
        for name in ["x-idempotency-attempt", "idempotency-protection"] {
            assert_eq!(forwarded.line(name), None);
        }
    }
}

/// With `log_fields`, each fact is a separate field for Envoy's access log. The `trace` of a replay
/// is that of the request that ran.
#[test]
fn log_fields_are_apart_and_a_replay_names_the_first_trace() {
    let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
    let parent = format!("00-{trace}-00f067aa0ba902b7-01");
    for is_on in [false, true] {
        let configuration = configuration(&json!({"log_fields": is_on}), &json!({}));
        let mut proxy = Proxy::new(&Memory::default(), &configuration);

        let first = proxy.send(&Request::post("k", "b").with("traceparent", &parent));
        proxy.respond(first, 200, "paid");
        // The age of 7.5 s is logged in whole seconds.
        proxy.pass(SECOND * 15 / 2);
        let retry = proxy.post("k", "b");
        assert_eq!(proxy.outcome(retry), "replayed 200 paid");

        let fields = &proxy.host().log_fields;
        let field = |name: &str| {
            fields
                .get(&(retry, format!("idempotency.{name}")))
                .map(String::as_str)
        };

        let found = [
            field("outcome"),
            field("rule"),
            field("attempt"),
            field("trace"),
            field("age"),
        ];
        let expected = [
            Some("replayed"),
            Some("payments"),
            Some("0"),
            Some(trace),
            Some("7"),
        ];
        assert_eq!(found, if is_on { expected } else { [None; 5] });
        // These two fields are hashes, shortened to eight digits.
        assert_eq!(
            ["record", "caller"].map(|name| field(name).map(str::len)),
            [is_on.then_some(8); 2]
        );
    }
}

/// See envoyproxy/envoy#5302.
#[test]
fn a_body_over_the_limit_is_refused_before_any_claim() {
    let mut proxy = with_rule(json!({"max_request_body_bytes": 8}));
    let announced = proxy.begin(&Request::post("k", "").with("content-length", "9"));
    assert_eq!(proxy.outcome(announced), "413 payload-too-large");

    let streamed = proxy.begin(&Request::post("k", ""));
    proxy.request_body(streamed, "12345678", MORE_FOLLOWS);
    assert_eq!(proxy.outcome(streamed), "held");
    proxy.request_body(streamed, "9", MORE_FOLLOWS);
    assert_eq!(proxy.outcome(streamed), "413 payload-too-large");

    // Neither request has claimed the key.
    assert_eq!(proxy.retry("small"), "forwarded");
}

#[test]
fn a_body_that_does_not_come_is_refused_and_claims_nothing() {
    let mut proxy = proxy();
    let late = proxy.begin(&Request::post("k", ""));
    proxy.pass(SECOND * 14);
    assert_eq!(proxy.outcome(late), "held");

    proxy.pass(SECOND * 2);
    assert_eq!(
        (
            proxy.outcome(late).as_str(),
            proxy.count(Counter::StopIterationMissing)
        ),
        ("408 body-timeout", 1)
    );
    // Without this setting, Envoy never passes a body to the filter. The worker has not seen any
    // body yet, so it suggests the setting.
    assert!(proxy.host().warnings[0].contains("allow_on_headers_stop_iteration"));
    assert_eq!(proxy.retry("another"), "forwarded");
}

/// One body has arrived, so the warning about `allow_on_headers_stop_iteration` would be wrong.
#[test]
fn a_worker_that_has_seen_bodies_does_not_blame_the_setting() {
    let mut proxy = proxy();
    proxy.execute(200, "x");
    let late = proxy.begin(&Request::post("other", ""));
    proxy.pass(SECOND * 16);
    assert_eq!(proxy.outcome(late), "408 body-timeout");
    assert!(proxy.host().warnings.is_empty());
}

/// Each pause of 14 s is shorter than `body_timeout`, and the ten together fit into the deadline.
#[test]
fn a_body_that_keeps_coming_is_not_late() {
    let mut proxy = with_rule(json!({"body_deadline": "5m"}));
    let slow = proxy.begin(&Request::post("k", ""));
    for _ in 0..10 {
        proxy.pass(SECOND * 14);
        proxy.request_body(slow, "x", MORE_FOLLOWS);
    }
    assert_eq!(proxy.outcome(slow), "held");

    proxy.request_trailers(slow, &[("x-sum", "1")]);
    assert_eq!(
        (
            proxy.outcome(slow).as_str(),
            proxy.forwarded[&slow].body.len()
        ),
        ("forwarded", 10)
    );
}

/// No pause reaches `body_timeout`, but the sixth pause of 10 s reaches `body_deadline`.
#[test]
fn a_body_that_trickles_is_late_in_the_end() {
    let mut proxy = proxy();
    let slow = proxy.begin(&Request::post("k", ""));
    for _ in 0..5 {
        proxy.pass(SECOND * 10);
        proxy.request_body(slow, "x", MORE_FOLLOWS);
    }
    assert_eq!(proxy.outcome(slow), "held");

    proxy.pass(SECOND * 10);
    assert_eq!(
        (proxy.outcome(slow).as_str(), proxy.executions.len()),
        ("408 body-timeout", 0)
    );
}

#[test]
fn a_request_whose_body_does_not_end_claims_nothing() {
    for is_refused in [false, true] {
        let mut proxy = proxy();
        let half = proxy.begin(&Request::post("k", ""));
        proxy.request_body(half, "half", MORE_FOLLOWS);
        if is_refused {
            proxy.respond_as(half, ("request_payload_too_large", None), 413);
        } else {
            proxy.disconnect(half);
        }
        assert!(!proxy.is_open(half) && proxy.executions.is_empty());
        assert_eq!(proxy.retry("whole"), "forwarded");
    }
}

/// The filter has claimed the key, and holds the request until its body ends. It must not forward
/// the request after `body_deadline`, nor after the lease has ended, since another worker may then
/// have taken over.
#[test]
fn a_body_that_is_held_ends_in_time_and_under_its_lease_or_is_not_forwarded() {
    let rule = json!({
        "fingerprint": {"body": false, "headers": ["content-digest"]}, "lock_ttl": "6s", "body_deadline": "20s"
    });
    // The rule doesn't hash the body, so the key is claimed while the body still arrives.
    for (has_outage, outcome) in [(true, "503 store-unavailable"), (false, "408 body-timeout")] {
        let (mut proxy, mut redis) = on_redis(json!({}), rule.clone());
        let id = proxy.begin(&Request::post("k", ""));
        proxy.request_body(id, "a", MORE_FOLLOWS);
        redis.serve(&mut proxy);

        // Either Redis is silent for longer than the lease, or the body misses its deadline.
        if has_outage {
            proxy.pass(SECOND * 7);
        } else {
            redis.pass(&mut proxy, SECOND * 21);
        }

        proxy.request_body(id, "b", LAST_PIECE);
        assert_eq!(
            (proxy.outcome(id).as_str(), proxy.executions.len()),
            (outcome, 0)
        );

        // The claim was given back.
        redis.pass(&mut proxy, SECOND * 5);
        assert_eq!(redis.retry(&mut proxy, ""), "forwarded", "{outcome}");
    }
}

/// Begins a request under a rule that claims at the head. `part` is what has come of the body when
/// the store grants the claim.
fn claimed_after(part: &str) -> (Proxy, ReferenceStore, StreamId) {
    let mut proxy =
        with_remote_store(json!({"fingerprint": {"body": false, "headers": ["content-digest"]}}));
    let mut store = ReferenceStore::default();
    let id = proxy.begin(&Request::post("k", ""));
    if !part.is_empty() {
        proxy.request_body(id, part, MORE_FOLLOWS);
    }
    proxy.answer_from(&mut store);
    (proxy, store, id)
}

/// Envoy below 1.38.4 loses data if a buffered body resumes before its end.
#[test]
fn a_body_that_was_held_goes_on_only_whole() {
    for (has_trailers, whole_body) in [(false, "abc"), (true, "ab")] {
        let (mut proxy, mut store, id) = claimed_after("a");
        proxy.request_body(id, "b", MORE_FOLLOWS);
        assert_eq!(proxy.outcome(id), "held");
        let duplicate = proxy.claim_from(&mut store, "");
        assert_eq!(proxy.outcome(duplicate), "409 in-flight");

        if has_trailers {
            proxy.request_trailers(id, &[]);
        } else {
            proxy.request_body(id, "c", LAST_PIECE);
        }
        assert_eq!(proxy.forwarded[&id].body, whole_body.as_bytes());
    }
}

#[test]
fn a_request_that_is_claimed_before_any_of_its_body_is_forwarded_at_once() {
    let (proxy, _, id) = claimed_after("");
    assert_eq!(proxy.outcome(id), "forwarded");
}

#[test]
fn a_held_body_whose_rest_never_comes_releases_its_claim() {
    for is_refused in [false, true] {
        let (mut proxy, mut store, id) = claimed_after("a");
        if is_refused {
            proxy.respond_as(id, ("stream_idle_timeout", None), 408);
        } else {
            proxy.disconnect(id);
        }
        proxy.answer_from(&mut store);
        assert_eq!(
            (store.0.len(), proxy.count(Counter::ReleasedNotSent)),
            (0, 1),
            "the rest never came"
        );
        assert!(proxy.executions.is_empty());
    }
}

#[test]
fn a_covered_request_that_the_proxy_does_not_show_is_not_forwarded() {
    // Envoy fails to give the filter the headers, the body, or random bytes.
    for refused in [Call::Headers, Call::Body, Call::Random] {
        let mut proxy = proxy();
        proxy.host().refused = vec![refused];
        assert_eq!(proxy.retry("b"), "503 store-unavailable", "{refused:?}");
        assert_eq!(proxy.count(Counter::HostErrors), 1, "{refused:?}");
        proxy.host().refused.clear();
        assert_eq!(proxy.retry("b"), "forwarded", "{refused:?}");
    }
}

#[test]
fn nothing_that_is_logged_or_kept_shows_a_key_a_scope_or_a_request() {
    let mut proxy = with_rule(json!({"max_response_body_bytes": 0}));
    let request = |body| Request::post("secret-key", body).with("x-account-id", "secret-account");
    let first = proxy.send(&request("secret-body"));
    proxy.respond(first, 200, "secret-answer");
    assert!(
        proxy
            .log(first)
            .starts_with("executed rule=payments attempt=1 key=")
    );

    let other = proxy.send(&request("other"));
    assert_eq!(proxy.outcome(other), "422 mismatch");

    // This collects the access log, the warnings, the refusal, and all of the embedded store.
    let mut shown = format!("{:?}", proxy.host().logs).into_bytes();
    shown.extend(proxy.host().warnings.concat().into_bytes());
    shown.extend_from_slice(&proxy.received[&other].body);
    for name in proxy.shared_data().names() {
        shown.extend_from_slice(name.as_bytes());
        shown.extend(proxy.shared_data().get(&name).unwrap());
    }
    assert!(
        !shown.windows(6).any(|window| window == b"secret"),
        "{}",
        shown.escape_ascii()
    );
}

#[test]
fn the_log_tells_a_retry_from_a_request_with_a_new_key() {
    let mut proxy = proxy();
    // This sends a payment, and returns the short ID that its log line has after `key=`.
    let mut logged_id = |key| {
        let id = proxy.post(key, "b");
        if proxy.executions.contains(&id) {
            proxy.respond(id, 500, "");
        }
        let (_, short_id) = proxy.log(id).rsplit_once("key=").unwrap();
        short_id.to_owned()
    };
    let [first, retry, other] = ["one", "one", "two"].map(&mut logged_id);
    assert!(first == retry && first != other, "{first} {retry} {other}");
}

#[test]
fn a_callback_about_a_stream_that_closed_does_nothing() {
    let mut proxy = proxy();
    let gone = proxy.post("k", "b");
    let exchange = proxy.exchange(gone).expect("it is covered");
    proxy.respond(gone, 200, "x");

    // The response has closed the stream. Envoy now calls each of the filter's callbacks for it.
    let any_length = 3;
    let worker = &mut proxy.worker;
    worker.on_request_body(exchange, any_length, LAST_PIECE);
    worker.on_request_trailers(exchange);
    worker.on_response_head(exchange, LAST_PIECE);
    worker.on_response_body(exchange, any_length, LAST_PIECE);
    worker.on_response_trailers(exchange);
    worker.on_close(exchange);
    worker.forget_stream(exchange);

    assert_eq!(proxy.retry("b"), "replayed 200 x");
}

#[test]
fn changing_the_rules_of_a_shared_table_logs_a_warning() {
    let memory = Memory::default();
    let named =
        |name: &str| Proxy::new(&memory, &configuration(&json!({}), &json!({"name": name})));

    // Four configurations in a row use one embedded store. The third changes the rule's name, which
    // causes one warning. All find the record of the first, so only the first runs the payment.
    for (name, warnings, runs) in [
        ("payments", 0, 1),
        ("payments", 0, 0),
        ("orders", 1, 0),
        ("orders", 0, 0),
    ] {
        let mut proxy = named(name);
        proxy.post("k", "b");
        assert_eq!(
            (proxy.host().warnings.len(), proxy.executions.len()),
            (warnings, runs),
            "{name}"
        );
    }
}

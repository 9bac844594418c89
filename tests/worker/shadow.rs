//! `mode: shadow`: everything passes, and what `enforce` would have done is counted.
//!
//! The counters whose names begin with `Shadow` say what a request would have got.

use std::time::Duration;

use idempotency::metrics::Counter;
use idempotency::worker::host::StreamId;
use serde_json::{Value, json};
use simulation::proxy::{Memory, Proxy, Request};
use simulation::reference::ReferenceStore;

use crate::both_stores::Scenario;
use crate::limits::payment;
use crate::redis::Redis;
use crate::{LAST_PIECE, MORE_FOLLOWS, configuration, with_remote_store, with_rule};

#[test]
fn under_shadow_everything_passes_and_what_would_have_been_is_counted() {
    let mut proxy = with_rule(json!({"mode": "shadow"}));

    let first = proxy.begin(&Request::post("k", ""));
    assert_eq!(proxy.outcome(first), "forwarded", "nothing is held");
    proxy.request_body(first, "b", LAST_PIECE);
    // `enforce` would refuse this duplicate with 409, which counts as a conflict.
    assert_eq!(proxy.retry("b"), "forwarded");
    proxy.respond_with(first, 201, &[("content-length", "4")], "paid");

    // `enforce` would replay the first of these, refuse the second as a mismatch, and reject the
    // third.
    assert_eq!(proxy.retry("b"), "forwarded");
    assert_eq!(proxy.retry("other"), "forwarded");
    let keyless = proxy.send(&Request::post("", "").without("idempotency-key"));
    assert_eq!(proxy.outcome(keyless), "forwarded");

    for (counter, expected) in [
        (Counter::ShadowExecuted, 1),
        (Counter::ShadowConflicts, 1),
        (Counter::ShadowReplayed, 1),
        (Counter::ShadowMismatches, 1),
        (Counter::ShadowRejected, 1),
        (Counter::ShadowSeveralAttempts, 0),
        (Counter::ShadowUnchecked, 0),
        (Counter::Executed, 0),
        (Counter::Replayed, 0),
    ] {
        assert_eq!(proxy.count(counter), expected, "{}", counter.name());
    }

    // Five requests were logged, and the first has only the five headers that it came with.
    let lines = &proxy.host().logs;
    assert_eq!(lines.len(), 5);
    assert!(lines.values().all(|line| line.starts_with("shadow.")));
    assert_eq!(proxy.forwarded[&first].lines.len(), 5, "no header is added");
}

#[test]
fn a_shadow_whose_answer_comes_after_its_response_still_ends() {
    let (mut proxy, mut store) = (
        with_remote_store(json!({"mode": "shadow"})),
        ReferenceStore::default(),
    );
    let first = proxy.post("k", "b");
    proxy.respond(first, 200, "x");
    assert_eq!(proxy.outcome(first), "200 x");

    // Only now does the store answer the claim, and then the write.
    proxy.answer_from(&mut store);
    proxy.answer_from(&mut store);
    proxy.claim_from(&mut store, "b");
    assert_eq!(
        (
            proxy.count(Counter::ShadowExecuted),
            proxy.count(Counter::ShadowReplayed)
        ),
        (1, 1)
    );
}

/// A failing store is counted, and changes nothing for the request.
#[test]
fn a_shadow_ignores_its_store() {
    let mut proxy = with_rule(json!({"mode": "shadow"}));
    // The embedded store fails from here on.
    proxy.shared_data().die_at(0);
    let id = proxy.post("k", "b");
    proxy.respond(id, 200, "x");
    assert_eq!(
        (
            proxy.outcome(id).as_str(),
            proxy.count(Counter::StoreErrors)
        ),
        ("200 x", 1)
    );
    assert_eq!(proxy.count(Counter::ShadowUnchecked), 1);
}

#[test]
fn a_request_that_ends_before_its_body_is_counted_as_unchecked() {
    let mut proxy = with_rule(json!({"mode": "shadow"}));
    let id = proxy.begin(&Request::post("k", ""));
    proxy.request_body(id, "the first half", MORE_FOLLOWS);
    proxy.respond(id, 200, "x");

    assert_eq!(proxy.executions.len(), 1);
    assert_eq!(proxy.count(Counter::ShadowExecuted), 0);
    assert_eq!(proxy.count(Counter::ShadowUnchecked), 1);
}

#[test]
fn several_attempts_are_counted_even_if_the_response_overtakes_the_store() {
    let mut proxy = with_remote_store(json!({"mode": "shadow"}));
    for (key, attempts) in [("once", 1), ("twice", 2)] {
        let id = proxy.post(key, "b");
        // Envoy reports that the service has answered, and after how many attempts.
        proxy.respond_as(id, ("via_upstream", Some(attempts)), 201);
    }

    assert_eq!(proxy.count(Counter::ShadowSeveralAttempts), 1);
}

#[test]
fn enforce_never_obeys_a_record_of_shadow() {
    let memory = Memory::default();
    let worker =
        |mode: &str| Proxy::new(&memory, &configuration(&json!({}), &json!({"mode": mode})));
    let [mut shadow, mut enforce] = ["shadow", "enforce"].map(worker);

    shadow.execute(200, "unprotected");
    enforce.execute(200, "protected");
    assert_eq!(
        (enforce.retry("b").as_str(), shadow.retry("b").as_str()),
        ("replayed 200 protected", "forwarded")
    );
    assert_eq!(
        (
            enforce.executions.len(),
            shadow.count(Counter::ShadowReplayed)
        ),
        (1, 1)
    );
}

/// A rule for `/trial` in shadow mode, beside the enforced one for payments.
fn beside_enforced(mut top: Value) -> Value {
    top["defaults"] = json!({"scope": [{"header": "x-account-id"}]});
    top["rules"] = json!([
        {"name": "trial", "match": {"path": {"exact": "/trial"}}, "mode": "shadow"},
        {"name": "payments"},
    ]);
    configuration(&top, &json!({}))
}

fn trial(number: usize) -> Request {
    payment(number).with(":path", "/trial")
}

#[test]
fn shadow_requests_whose_bodies_never_end_leave_the_budget_to_enforced_rules() {
    let mut proxy = Proxy::new(
        &Memory::default(),
        &beside_enforced(json!({"limits": {"held_bytes": 10_000}})),
    );

    // Ten of these twenty bodies fill the budget that shadow requests have.
    for number in 0..20 {
        let id = proxy.begin(&trial(number));
        proxy.request_body(id, [b'x'; 1_000], MORE_FOLLOWS);
    }

    assert_eq!(
        (proxy.retry("b").as_str(), proxy.executions.len()),
        ("forwarded", 21)
    );
    assert_eq!(proxy.count(Counter::ShadowRejected), 10);
}

#[test]
fn shadow_records_in_redis_have_a_limit_of_their_own() {
    let configuration =
        beside_enforced(json!({"store": {"redis": {"cluster": "redis", "max_records": 10}}}));
    let (mut proxy, mut redis) = (
        Proxy::new(&Memory::default(), &configuration),
        Redis::default(),
    );

    for request in (0..100).map(trial).chain((0..10).map(payment)) {
        let id = proxy.send(&request);
        redis.serve(&mut proxy);
        proxy.respond(id, 201, "made");
        redis.serve(&mut proxy);
    }

    // Ten of the hundred trials get a record, and so do all ten payments.
    assert_eq!((proxy.executions.len(), redis.store.0.len()), (110, 20));
    assert_eq!(proxy.count(Counter::ShadowExecuted), 10);
    assert_eq!(proxy.count(Counter::ShadowRejected), 90);
    assert_eq!(proxy.count(Counter::Executed), 10);
    assert_eq!(proxy.count(Counter::StoreErrors), 0);
}

/// Gives the same response to a worker in each mode, and sends each a retry. The outcome under
/// `enforce` must begin with `expected`, and the counters of shadow mode must agree with it.
#[track_caller]
fn assert_modes_agree(expected: &str, respond: fn(&mut Proxy, StreamId)) {
    let [mut shadow, mut enforce] =
        ["shadow", "enforce"].map(|mode| with_rule(json!({"mode": mode})));
    for proxy in [&mut shadow, &mut enforce] {
        let id = proxy.post("k", "b");
        respond(proxy, id);
    }

    assert!(enforce.retry("b").starts_with(expected));
    assert_eq!(shadow.retry("b"), "forwarded");
    assert_eq!(shadow.executions.len(), 2);

    for (in_shadow, enforced) in [
        (Counter::ShadowExecuted, Counter::Executed),
        (Counter::ShadowReplayed, Counter::Replayed),
        (Counter::ShadowNotKeptReplies, Counter::NotKeptReplies),
        (Counter::ShadowFailedReplies, Counter::FailedReplies),
    ] {
        assert_eq!(
            shadow.count(in_shadow),
            enforce.count(enforced),
            "{}",
            enforced.name()
        );
    }
}

#[test]
fn shadow_counts_what_enforce_answers_for_each_response() {
    assert_modes_agree("replayed", |proxy, id| proxy.respond(id, 200, "x"));

    // These four are not kept: an event stream, a wrong length, too many headers, and a response
    // that is cut off.
    assert_modes_agree("409", |proxy, id| {
        proxy.respond_with(id, 200, &[("content-type", "Text/Event-Stream")], "x");
    });
    assert_modes_agree("409", |proxy, id| {
        proxy.respond_with(id, 200, &[("content-length", "2")], "x");
    });
    assert_modes_agree("409", |proxy, id| {
        proxy.respond_with(id, 200, &[("x", "y"); 1_100], "x");
    });
    assert_modes_agree("409", |proxy, id| {
        proxy.response_head(id, 200, &[], MORE_FOLLOWS);
        proxy.disconnect(id);
    });

    // The client leaves only after the whole announced body has come.
    assert_modes_agree("replayed", |proxy, id| {
        proxy.response_head(id, 200, &[("content-length", "1")], MORE_FOLLOWS);
        proxy.response_body(id, "x", MORE_FOLLOWS);
        proxy.disconnect(id);
    });

    assert_modes_agree("424", |proxy, id| proxy.respond(id, 500, "x"));
    assert_modes_agree("forwarded", |proxy, id| proxy.respond(id, 503, "busy"));
}

#[test]
fn shadow_traffic_that_fills_its_table_leaves_enforced_rules_all_of_theirs() {
    for when_full in ["reject", "evict_completed"] {
        let store = json!({"shared_data": {"max_records": 100, "when_full": when_full}});
        let mut proxy = Proxy::new(
            &Memory::default(),
            &beside_enforced(json!({"store": store})),
        );

        // 2,000 trials come between the two halves of the 100 payments that fill the store.
        for request in (0..50)
            .map(payment)
            .chain((0..2_000).map(trial))
            .chain((50..100).map(payment))
        {
            let id = proxy.send(&request);
            assert_eq!(proxy.outcome(id), "forwarded", "{when_full}");
            proxy.respond(id, 201, "made");
        }

        for number in 0..100 {
            let retry = proxy.send(&payment(number));
            assert_eq!(proxy.outcome(retry), "replayed 201 made", "{when_full}");
        }

        assert_eq!(
            (proxy.executions.len(), proxy.count(Counter::StoreErrors)),
            (2_100, 0)
        );
        assert_eq!(
            proxy.count(Counter::ShadowRejected) > 0,
            when_full == "reject"
        );
    }
}

/// A part of a warning that advises the operator to add 409 to `release_statuses`. In the tests'
/// names, an error is named if the log has this warning.
const ADVICE: &str = "status 409. If such a request has no effect, let your service send the header of not_processed with it. Or set release_statuses: [401, 407, 409, 421, 425, 429, 501]";

fn has_advice(proxy: &mut Proxy) -> bool {
    let warnings = &proxy.host().warnings;
    warnings.iter().any(|warning| warning.contains(ADVICE))
}

#[test]
fn a_retry_with_another_status_is_counted_and_an_error_that_went_away_is_named() {
    // A row has the two statuses, the count of `ShadowOtherStatus`, and whether the log has
    // `ADVICE`.
    for (first, second, count, is_named) in [
        (409, 201, 1, true),
        (201, 409, 1, false),
        (409, 404, 1, false),
        (409, 409, 0, false),
        (201, 201, 0, false),
        // A 429 releases the key, so the retry has nothing to be compared with.
        (429, 201, 0, false),
    ] {
        let request = Request::post("k", "b");
        for mut scenario in Scenario::each(&json!({"mode": "shadow"}), &request) {
            let case = format!("{first}, then {second}");
            scenario.proxy.respond(scenario.first, first, "x");
            let retry = scenario.assert_retry("runs", &case);
            let proxy = &mut scenario.proxy;
            proxy.respond(retry, second, "x");

            assert_eq!(proxy.count(Counter::ShadowOtherStatus), count, "{case}");
            assert_eq!(has_advice(proxy), is_named, "{case}");
            let line = proxy.log(retry);
            let has_status = line.starts_with("shadow.other_status ")
                && line.ends_with(&format!(" first_status={first}"));
            assert_eq!(has_status, count == 1, "{case}: {line}");
        }
    }
}

#[test]
fn a_retry_is_compared_even_if_its_response_overtakes_the_store() {
    let mut proxy = with_remote_store(json!({"mode": "shadow"}));
    let mut store = ReferenceStore::default();

    for status in [409, 201] {
        let id = proxy.post("k", "b");
        proxy.respond(id, status, "x");
        assert!(proxy.log(id).starts_with("shadow.undecided "));
        proxy.serve_from(&mut store);
    }

    assert_eq!(proxy.count(Counter::ShadowOtherStatus), 1);
    assert!(has_advice(&mut proxy));
    assert_eq!(proxy.executions.len(), 2);
}

#[test]
fn an_error_that_asks_for_a_retry_is_named_before_any_retry() {
    for (rule, count) in [
        (json!({"mode": "shadow"}), 1),
        (json!({"mode": "shadow", "release_statuses": [409]}), 0),
    ] {
        let mut proxy = with_rule(rule);
        let id = proxy.post("k", "b");
        proxy.respond_with(id, 409, &[("retry-after", "1")], "conflict");

        assert_eq!(proxy.count(Counter::StoredWithRetryAfter), count);
        assert_eq!(has_advice(&mut proxy), count == 1);
    }
}

/// Sends requests with many outcomes, and returns the outcome in the access log of each.
fn logged_outcomes(mode: &str) -> Vec<String> {
    let mut proxy =
        with_rule(json!({"mode": mode, "max_request_body_bytes": 4, "upgrade": "pass"}));
    let mut streams = Vec::new();

    for (key, status) in [("done", 201), ("failed", 500), ("busy", 503)] {
        let id = proxy.post(key, "b");
        proxy.respond(id, status, "x");
        streams.push(id);
    }
    for request in [
        Request::post("running", "b"),
        Request::post("running", "b"),
        Request::post("done", "b"),
        Request::post("done", "c"),
        Request::post("failed", "b"),
        Request::post("k", "b").without("idempotency-key"),
        Request::post("k", "b").without("x-account-id"),
        Request::post("k", "too large"),
        Request::post("k", "too large").with("content-length", "9"),
        Request::post("k", "").with("upgrade", "websocket"),
    ] {
        streams.push(proxy.send(&request));
    }

    // The key's short ID differs between the modes, so it is cut off.
    streams
        .into_iter()
        .map(|id| proxy.log(id).split(" key=").next().unwrap().to_owned())
        .collect()
}

#[test]
fn the_access_log_has_the_outcome_that_enforce_has() {
    let expected: Vec<String> = logged_outcomes("enforce")
        .iter()
        .map(|outcome| format!("shadow.{outcome}"))
        .collect();

    assert_eq!(logged_outcomes("shadow"), expected);
}

/// The store rejects a renewal as stale. Under `enforce` that would count as `ClaimsLost`, but in
/// shadow mode no request depends on the claim.
#[test]
fn a_lost_claim_raises_no_alert() {
    let mut proxy = with_remote_store(json!({"mode": "shadow", "lock_ttl": "3s"}));
    let mut store = ReferenceStore::default();
    proxy.claim_from(&mut store, "b");

    // In a second store, another worker owns the key. The first worker's renewal goes there.
    let mut taken_over = ReferenceStore::default();
    proxy.another().claim_from(&mut taken_over, "b");
    proxy.pass(Duration::from_secs(2));
    proxy.serve_from(&mut taken_over);

    assert_eq!(proxy.count(Counter::StaleWrites), 1);
    assert_eq!(proxy.count(Counter::ClaimsLost), 0);
}

#[test]
fn a_scope_that_is_new_in_each_request_is_counted() {
    let mut proxy = with_rule(json!({"mode": "shadow", "scope": [{"header": "x-request-id"}]}));
    let id = proxy.send(&Request::post("k", "b").with("x-request-id", "r-1"));
    proxy.respond(id, 201, "made");

    assert_eq!(proxy.count(Counter::ScopeUnstable), 1);
}

#[test]
fn a_request_without_a_key_is_counted_whether_it_would_pass_or_not() {
    for (missing_key, bypassed, rejected) in [("pass", 1, 0), ("reject", 0, 1)] {
        let mut proxy = with_rule(json!({"mode": "shadow", "missing_key": missing_key}));

        let id = proxy.send(&Request::post("k", "b").without("idempotency-key"));

        assert_eq!(proxy.outcome(id), "forwarded");
        assert_eq!(proxy.count(Counter::ShadowNoKey), 1);
        assert_eq!(proxy.count(Counter::BypassedNoKey), bypassed);
        assert_eq!(proxy.count(Counter::ShadowRejected), rejected);
    }
}

#[test]
fn calls_and_upgrades_that_pass_unprotected_are_counted_as_under_enforce() {
    for mode in ["shadow", "enforce"] {
        let mut proxy = with_rule(json!({"mode": mode, "grpc": "pass", "upgrade": "pass"}));

        proxy.send(&Request::grpc("k", "b"));
        let upgrade = Request::post("k", "").with("connection", "upgrade");
        proxy.send(&upgrade.with("upgrade", "websocket"));

        assert_eq!(proxy.executions.len(), 2, "{mode}");
        assert_eq!(proxy.count(Counter::BypassedGrpc), 1, "{mode}");
        assert_eq!(proxy.count(Counter::BypassedUpgrade), 1, "{mode}");
        assert_eq!(proxy.count(Counter::BypassedKeyIgnored), 2, "{mode}");
    }
}

#[test]
fn a_client_that_leaves_within_its_body_leaves_nothing_unknown() {
    for mode in ["shadow", "enforce"] {
        let mut proxy = with_rule(json!({"mode": mode}));
        let id = proxy.begin(&Request::post("k", ""));
        proxy.request_body(id, "the first half", MORE_FOLLOWS);

        proxy.disconnect(id);

        assert_eq!(proxy.retry("b"), "forwarded", "{mode}");
        assert_eq!(proxy.count(Counter::ShadowUnchecked), 0, "{mode}");
    }
}

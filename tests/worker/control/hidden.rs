//! The control header passes between the service and the filter only.
//!
//! With this header, `CONTROL`, the service tells the filter what to do with the record.

use idempotency::metrics::Counter;
use idempotency::record::RecordState;
use serde_json::{Value, json};
use simulation::proxy::{Memory, Proxy, Request};

use super::{CONTROL, EXECUTIONS, Setup, redis};
use crate::{SECOND, configuration};

/// The client and the service each send a control header, the service with the value `control`.
/// Asserts that neither gets the other's. The service's response is a 201 with the body `it`.
#[track_caller]
fn assert_hidden(setup: &mut Setup, request: Request, control: &str) {
    let id = setup.send(&request.with(CONTROL, "outcome=release"));
    // A Redis that is down delays the claim and the final write.
    setup.redis.pass(&mut setup.proxy, SECOND * 3);
    assert!(!setup.service_got_header(id, CONTROL), "{}", setup.name);
    setup.respond(id, 201, &[(CONTROL, control), (CONTROL, "a=1")], "it");
    setup.redis.pass(&mut setup.proxy, SECOND * 3);
    let response = &setup.proxy.received[&id];
    assert_eq!(
        (response.status, response.line(CONTROL)),
        (201, None),
        "{}",
        setup.name
    );
}

#[test]
fn neither_a_response_nor_its_record_has_the_header() {
    // Each row has the service's header, and what a retry gets. The last is malformed.
    for (control, retry) in [
        ("ttl=600", "replayed 201 it"),
        ("response=omit", "409 response-not-kept"),
        ("(", "replayed 201 it"),
    ] {
        for mut setup in Setup::each(&json!({})) {
            assert_hidden(&mut setup, Request::post("k", "b"), control);
            let again = setup.assert_retry(retry, control);
            assert_eq!(setup.proxy.received[&again].line(CONTROL), None);
            for record in setup.redis.store.0.values() {
                let RecordState::Completed { response } = &record.state else {
                    panic!("{record:?}")
                };
                assert!(!String::from_utf8_lossy(response).contains(CONTROL));
            }
        }
    }
}

#[test]
fn a_request_without_a_claim_neither_brings_nor_gets_the_header() {
    let keyless = || Request::post("", "{}").without("idempotency-key");
    // A request has no claim if it passes without a key, or in shadow mode.
    for (rule, request) in [
        (json!({"missing_key": "pass"}), keyless()),
        (json!({"mode": "shadow"}), keyless()),
        (json!({"mode": "shadow"}), Request::post("k", "b")),
    ] {
        let mut setup = Setup::inline(&rule);
        assert_hidden(&mut setup, request.clone(), "ttl=600");
        assert_hidden(&mut setup, request, "ttl=600");
        assert_eq!(setup.runs(), 2);
    }
}

#[test]
fn a_request_that_runs_unprotected_neither_brings_nor_gets_the_header() {
    for execution in EXECUTIONS {
        let mut setup = Setup::new(
            json!({"store": redis(), "on_store_error": "allow"}),
            execution,
            &json!({}),
        );
        setup.redis.is_down = true;
        assert_hidden(&mut setup, Request::post("k", "b"), "ttl=600");
        assert_eq!(setup.proxy.count(Counter::Unprotected), 1);
    }
}

#[test]
fn the_header_is_obeyed_and_removed_after_an_internal_redirect() {
    let mut setup = Setup::inline(&json!({}));
    let first = setup.post();
    let request = setup.proxy.redirect(first);
    let second = setup.send(&request);
    // Without the header, a 500 would fail the record. The service runs twice: before the
    // redirect, and after it.
    setup.respond(second, 500, &[(CONTROL, "outcome=complete")], "it");
    assert_eq!(setup.proxy.received[&second].line(CONTROL), None);
    assert_eq!(
        (setup.proxy.retry("b").as_str(), setup.runs()),
        ("replayed 500 it", 2)
    );
}

#[test]
fn a_record_from_before_the_setting_does_not_replay_the_header() {
    let memory = Memory::default();
    // A worker without the setting stores the header like any other.
    let mut old = Proxy::new(&memory, &configuration(&json!({}), &json!({})));
    let id = old.post("k", "b");
    old.respond_with(id, 201, &[(CONTROL, "ttl=600")], "it");

    // A worker with the setting shares that store, and leaves the header out of its replay.
    let mut new = Proxy::new(
        &memory,
        &configuration(&json!({}), &json!({"control": {"header": CONTROL}})),
    );
    for (proxy, line) in [(&mut old, Some("ttl=600")), (&mut new, None)] {
        let again = proxy.post("k", "b");
        assert_eq!(proxy.outcome(again), "replayed 201 it");
        assert_eq!(proxy.received[&again].line(CONTROL), line);
    }
}

/// Under this rule, a response begins before its request's body has ended, and a retry follows.
/// Returns the four counters of shadow mode's verdicts.
fn shadow_counts_after_an_early_response(rule: Value) -> [u64; 4] {
    let mut proxy = crate::with_rule(rule);
    let id = proxy.begin(&Request::post("k", ""));
    proxy.response_head(id, 201, &[], false);
    proxy.request_body(id, "b", true);
    proxy.response_body(id, "it", true);
    proxy.post("k", "b");
    [
        Counter::ShadowExecuted,
        Counter::ShadowConflicts,
        Counter::ShadowFailedReplies,
        Counter::ShadowReplayed,
    ]
    .map(|counter| proxy.count(counter))
}

#[test]
fn in_shadow_mode_the_setting_changes_no_count_of_a_response_that_overtakes_its_request() {
    let without_control = shadow_counts_after_an_early_response(json!({"mode": "shadow"}));
    let with_control =
        shadow_counts_after_an_early_response(json!({"mode": "shadow", "control": {}}));
    assert_eq!(without_control, with_control);
    // Each of the two requests is counted once.
    assert_eq!(without_control.iter().sum::<u64>(), 2);
}

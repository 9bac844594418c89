//! `respond_timeout`: a client that has waited too long is told to retry, while its detached
//! execution goes on.
//!
//! The first limit is the client's `respond_timeout`, 2 s. The second limit is the execution's
//! `execute_timeout`, 10 s.

use idempotency::metrics::{Counter, Gauge};
use idempotency::store::StoreError;
use idempotency::store::redis::Answer;
use serde_json::{Value, json};
use simulation::proxy::{Memory, Proxy, Request};

use crate::SECOND;
use crate::detached::{Executions, KINDS, Kind};

/// `Kind::configuration` adds a lease of 3 s and the `execute_timeout` of 10 s.
fn configuration(kind: Kind, top: &Value) -> Value {
    kind.configuration(top, &json!({"respond_timeout": "2s", "grpc": "protect"}))
}

fn proxy(kind: Kind) -> Proxy {
    Proxy::new(&Memory::default(), &configuration(kind, &json!({})))
}

#[test]
fn the_retry_gets_an_answer_that_came_after_the_first_limit() {
    for kind in KINDS {
        let mut proxy = proxy(kind);

        let id = proxy.post("k", "amount=1");

        // The client still waits after 1.9 s, and has been told to retry after 2.1 s.
        proxy.pass(SECOND * 19 / 10);
        assert_eq!(proxy.outcome(id), "held");
        proxy.pass(SECOND / 5);
        assert_eq!(proxy.outcome(id), "504 in-flight");
        let refusal = &proxy.received[&id];
        assert_eq!(refusal.line("x-should-retry"), Some("true"));
        assert_eq!(refusal.line("retry-after"), Some("1"));
        assert_eq!(
            refusal.line("content-type"),
            Some("application/problem+json")
        );

        // After 9.1 s the execution still runs, and its lease has been renewed.
        proxy.pass(SECOND * 7);
        assert_eq!(proxy.retry("amount=1"), "409 in-flight");
        proxy.finish_execution("201", "made");
        assert_eq!(proxy.retry("amount=1"), "replayed 201 made");
        assert_eq!(proxy.runs(), 1);
        assert_eq!(proxy.count(Counter::RespondTimeouts), 1);
        assert_ended_cleanly(&mut proxy);
    }
}

/// Asserts that the worker holds no memory or state for any request, and met no unexpected event.
fn assert_ended_cleanly(proxy: &mut Proxy) {
    assert_eq!(proxy.gauge(Gauge::DetachedBytes), 0);
    assert_eq!(proxy.gauge(Gauge::InFlight), 0);
    assert_eq!(proxy.count(Counter::UnexpectedEvents), 0);
    assert_eq!(proxy.worker.exchanges(), 0);
}

#[test]
fn the_second_limit_fails_the_key() {
    for kind in KINDS {
        let mut proxy = proxy(kind);
        let id = proxy.post("k", "amount=1");

        // Both limits pass without an answer from the service.
        proxy.pass(SECOND * 11);
        assert_eq!(
            (proxy.outcome(id).as_str(), proxy.retry("amount=1").as_str()),
            ("504 in-flight", "424 failed")
        );
        assert_eq!(
            (proxy.runs(), proxy.count(Counter::RetainedTimeout)),
            (1, 1)
        );
    }
}

#[test]
fn a_client_that_was_answered_or_has_left_gets_no_504() {
    let mut proxy = proxy(Kind::Listener);
    let answered = proxy.post("a", "amount=1");
    proxy.finish_execution("201", "made");
    let gone = proxy.post("b", "amount=1");
    proxy.disconnect(gone);

    // The first limit passes for both requests.
    proxy.pass(SECOND * 5);
    assert_eq!(
        (
            proxy.outcome(answered).as_str(),
            proxy.count(Counter::RespondTimeouts)
        ),
        ("201 made", 0)
    );
}

#[test]
fn a_call_gets_a_status_that_clients_retry() {
    for kind in KINDS {
        let mut proxy = proxy(kind);
        let id = proxy.send(&Request::grpc("k", "amount=1"));
        proxy.pass(SECOND * 3);
        let response = &proxy.received[&id];
        // gRPC's status 14 is `UNAVAILABLE`, and the client is told to retry in 1,000 ms.
        assert_eq!(
            (
                response.grpc_status(),
                response.line("grpc-retry-pushback-ms")
            ),
            (Some(14), Some("1000"))
        );
        assert_eq!(proxy.runs(), 1);
    }
}

/// The store has failed, and `on_store_error: allow` runs the request without a record. A retry
/// would run the payment again, so the filter keeps the client waiting beyond the first limit.
#[test]
fn a_client_without_a_claim_waits_for_the_end() {
    let whole = configuration(Kind::Listener, &json!({"on_store_error": "allow"}));
    let mut proxy = Proxy::with_remote_store(&Memory::default(), &whole);
    let id = proxy.post("k", "amount=1");
    let claim = proxy.next_request().unwrap();
    proxy.answer(claim.ticket, Answer::Claim(Err(StoreError::Unavailable)));
    proxy.pass(SECOND * 5);
    assert_eq!((proxy.outcome(id).as_str(), proxy.runs()), ("held", 1));
}

//! Duplicates under `in_flight: wait`.
//!
//! At most two duplicates may wait, each for 10 s.

use idempotency::metrics::Counter;
use serde_json::json;
use simulation::proxy::{Memory, Proxy};

use crate::{SECOND, configuration};

fn proxy() -> Proxy {
    let top = json!({"limits": {"waiters": 2}});
    Proxy::new(
        &Memory::default(),
        &configuration(&top, &json!({"in_flight": "wait", "wait_timeout": "10s"})),
    )
}

#[test]
fn a_duplicate_that_waits_gets_the_replay() {
    let mut proxy = proxy();
    let first = proxy.post("k", "b");
    let duplicate = proxy.post("k", "b");
    proxy.pass(SECOND * 5);
    assert_eq!(proxy.outcome(duplicate), "held");

    proxy.respond(first, 201, "paid");
    proxy.pass(SECOND * 2);
    assert_eq!(proxy.outcome(duplicate), "replayed 201 paid");
    assert_eq!(
        (proxy.executions.len(), proxy.count(Counter::Waited)),
        (1, 1)
    );
}

#[test]
fn a_duplicate_stops_waiting_at_its_timeout() {
    let mut proxy = proxy();
    proxy.post("k", "b");
    let duplicate = proxy.post("k", "b");
    proxy.pass(SECOND * 9);
    assert_eq!(proxy.outcome(duplicate), "held");
    proxy.pass(SECOND * 2);
    assert_eq!(proxy.outcome(duplicate), "409 in-flight");
    assert_eq!(
        (proxy.executions.len(), proxy.count(Counter::WaitTimeouts)),
        (1, 1)
    );
}

#[test]
fn a_duplicate_that_waits_may_become_the_one_that_executes() {
    let mut proxy = proxy();
    let first = proxy.post("k", "b");
    let duplicate = proxy.post("k", "b");
    // A 503 releases the key.
    proxy.respond(first, 503, "busy");
    proxy.pass(SECOND);
    assert_eq!(proxy.outcome(duplicate), "forwarded");
    proxy.respond(duplicate, 200, "done");
    assert_eq!(proxy.retry("b"), "replayed 200 done");
}

#[test]
fn waiting_duplicates_are_limited_and_free_their_places_on_disconnect() {
    let mut proxy = proxy();
    proxy.post("k", "b");
    let waiters = [proxy.post("k", "b"), proxy.post("k", "b")];
    // Both places are taken, so the third duplicate is refused at once.
    assert_eq!(proxy.retry("b"), "409 in-flight");

    for waiter in waiters {
        proxy.disconnect(waiter);
    }
    assert_eq!(proxy.retry("b"), "held");
}

/// A request with the same key and another body is refused at once.
#[test]
fn another_request_never_waits() {
    let mut proxy = proxy();
    proxy.post("k", "b");
    assert_eq!(proxy.retry("other"), "422 mismatch");
}

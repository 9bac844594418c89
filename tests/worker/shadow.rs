//! `mode: shadow`: everything passes, and what `enforce` would have done is counted.

use idempotency::metrics::Counter;
use serde_json::json;

use crate::proxy::{Memory, Proxy, Request};
use crate::{configuration, with_remote_store, with_rule};
use testkit::reference::ReferenceStore;

#[test]
fn under_shadow_everything_passes_and_what_would_have_been_is_counted() {
    let mut proxy = with_rule(json!({"mode": "shadow"}));
    let first = proxy.begin(&Request::post("k", ""));
    assert_eq!(proxy.outcome(first), "forwarded", "nothing is held");
    proxy.request_body(first, "b", true);
    assert_eq!(proxy.retry("b"), "forwarded", "a conflict");
    proxy.respond_with(first, 201, &[("content-length", "4")], "paid");
    for body in ["b", "other"] {
        assert_eq!(proxy.retry(body), "forwarded");
    }
    let keyless = proxy.send(&Request::post("", "").without("idempotency-key"));
    assert_eq!(proxy.outcome(keyless), "forwarded");
    for (counter, expected) in [
        (Counter::ShadowExecuted, 1),
        (Counter::ShadowConflicts, 1),
        (Counter::ShadowReplayed, 1),
        (Counter::ShadowMismatches, 1),
        (Counter::ShadowRejected, 1),
        (Counter::Executed, 0),
        (Counter::Replayed, 0),
    ] {
        assert_eq!(proxy.count(counter), expected, "{}", counter.name());
    }
    assert!(proxy.host().logs.is_empty());
    assert_eq!(proxy.forwarded[&first].lines.len(), 5, "no header is added");
}

#[test]
fn a_shadow_whose_answer_comes_after_its_response_still_ends() {
    let (mut proxy, mut store) = (with_remote_store(json!({"mode": "shadow"})), ReferenceStore::default());
    let first = proxy.post("k", "b");
    proxy.respond(first, 200, "x");
    assert_eq!(proxy.outcome(first), "200 x");
    proxy.answer_from(&mut store);
    proxy.answer_from(&mut store);
    proxy.claim_from(&mut store, "b");
    assert_eq!((proxy.count(Counter::ShadowExecuted), proxy.count(Counter::ShadowReplayed)), (1, 1));
}

#[test]
fn a_shadow_ignores_its_store() {
    let mut proxy = with_rule(json!({"mode": "shadow"}));
    proxy.shared_data().die_at(0);
    let id = proxy.post("k", "b");
    proxy.respond(id, 200, "x");
    assert_eq!((proxy.outcome(id).as_str(), proxy.count(Counter::StoreErrors)), ("200 x", 1));
}

#[test]
fn enforce_never_obeys_a_record_of_shadow() {
    let memory = Memory::default();
    let worker = |mode: &str| Proxy::new(&memory, &configuration(&json!({}), &json!({"mode": mode})));
    let [mut shadow, mut enforce] = ["shadow", "enforce"].map(worker);
    shadow.execute(200, "unprotected");
    enforce.execute(200, "protected");
    assert_eq!(
        (enforce.retry("b").as_str(), shadow.retry("b").as_str()),
        ("replayed 200 protected", "forwarded")
    );
    assert_eq!((enforce.executions.len(), shadow.count(Counter::ShadowReplayed)), (1, 1));
}

//! Redirects. Either the client follows a redirect, with the same key, or Envoy follows it and
//! sends the request through the filter again. That second pass adopts the claim of the first.

use idempotency::metrics::{Counter, Gauge};
use idempotency::store::redis::Answer;
use idempotency::worker::host::StreamId;
use serde_json::json;
use simulation::proxy::{Proxy, Request};
use simulation::reference::ReferenceStore;

use crate::attacks::{SETTINGS, Target};
use crate::redis::{Redis, on_redis};
use crate::{MORE_FOLLOWS, SECOND, proxy, with_remote_store, with_rule};

/// Sends requests to a worker, and waits a second after each. The embedded store ignores `redis`.
struct Client {
    proxy: Proxy,
    redis: Redis,
}

impl Client {
    /// Sends a request that the service answers, always with `Location: /pay/`.
    fn execute(&mut self, request: &Request, status: u16, body: &str) -> StreamId {
        let id = self.proxy.send(request);
        self.redis.serve(&mut self.proxy);
        self.proxy
            .respond_with(id, status, &[("location", "/pay/")], body);
        self.redis.pass(&mut self.proxy, SECOND);
        id
    }

    /// Sends a request that the filter answers.
    fn retry(&mut self, request: &Request) -> StreamId {
        let id = self.proxy.send(request);
        self.redis.serve(&mut self.proxy);
        self.redis.pass(&mut self.proxy, SECOND);
        id
    }

    #[track_caller]
    fn assert_got(&self, id: StreamId, outcome: &str, location: Option<&str>) {
        assert_eq!(self.proxy.outcome(id), outcome);
        assert_eq!(self.proxy.received[&id].line("location"), location);
    }
}

/// The service redirects `/pay` to `/pay/`, and the client sends its key to both. A retry begins at
/// `/pay` again, and gets the 307 although the record of the key now belongs to `/pay/`.
#[test]
fn a_client_that_follows_a_redirect_again_gets_the_same_answers() {
    let on_embedded_store = (proxy(), Redis::default());
    for (proxy, redis) in [on_embedded_store, on_redis(json!({}), json!({}))] {
        let mut client = Client { proxy, redis };
        let original = Request::post("k", "b");
        let redirected = original.clone().with(":path", "/pay/");
        let another_body = Request::post("k", "another");

        let id = client.execute(&original, 307, "");
        client.assert_got(id, "307", Some("/pay/"));
        assert_eq!(client.proxy.executions.len(), 1);

        let id = client.execute(&redirected, 201, "paid");
        client.assert_got(id, "201 paid", Some("/pay/"));
        assert_eq!(client.proxy.executions.len(), 2);

        for _ in 0..2 {
            for (request, outcome, location) in [
                (&original, "replayed 307", Some("/pay/")),
                (&redirected, "replayed 201 paid", Some("/pay/")),
                (&another_body, "422 mismatch", None),
            ] {
                let id = client.retry(request);
                client.assert_got(id, outcome, location);
                assert_eq!(client.proxy.executions.len(), 2);
            }
        }

        assert_eq!(client.proxy.gauge(Gauge::Outbox), 0);
        assert_eq!(client.proxy.count(Counter::StaleWrites), 0);
    }
}

/// The clock stands still, so the worker must store the 307 at once, and not from its timer.
#[test]
fn a_redirect_is_replayed_right_after_it_was_followed() {
    // These are both stores, each with inline and detached execution.
    for setting in SETTINGS {
        let mut target = Target::new(setting, json!({}), json!({}));
        for (path, status) in [("/pay", 307), ("/pay/", 201)] {
            let (id, outcome) = target.send(&Request::post("k", "b").with(":path", path));
            assert_eq!(outcome, "forwarded", "{setting:?} {path}");
            target.respond(id, status, "");
        }

        assert_eq!(
            target.send(&Request::post("k", "b")).1,
            "replayed 307",
            "{setting:?}"
        );
        assert_eq!(target.proxy.count(Counter::Executed), 2);
    }
}

/// After a double click, the duplicate claims the key once the first request has got its 307. The
/// first request then follows the redirect, and finds the key held by a request with another path.
#[test]
fn a_double_click_on_a_redirect_is_told_to_retry_and_runs_once() {
    let original = Request::post("k", "b");
    let redirected = original.clone().with(":path", "/pay/");

    for setting in SETTINGS {
        let mut target = Target::new(setting, json!({}), json!({}));
        let (first, _) = target.send(&original);
        target.respond(first, 307, "");
        let (duplicate, outcome) = target.send(&original);
        assert_eq!(outcome, "forwarded", "{setting:?}");

        assert_eq!(target.send(&redirected).1, "409 in-flight", "{setting:?}");

        target.respond(duplicate, 307, "");
        let (payment, outcome) = target.send(&redirected);
        assert_eq!(outcome, "forwarded", "{setting:?}");
        target.respond(payment, 201, "paid");
        assert_eq!(target.send(&redirected).1, "replayed 201 paid");
        assert_eq!(target.proxy.count(Counter::Mismatches), 0);
    }
}

#[test]
fn another_request_is_refused_as_a_mismatch_while_one_runs_that_was_never_redirected() {
    for setting in SETTINGS {
        let mut target = Target::new(setting, json!({}), json!({}));
        target.send(&Request::post("k", "b"));

        let (_, outcome) = target.send(&Request::post("k", "another"));

        assert_eq!(outcome, "422 mismatch", "{setting:?}");
        assert_eq!(target.proxy.count(Counter::Executed), 1);
    }
}

#[test]
fn the_next_pass_adopts_the_claim() {
    let mut proxy = proxy();
    let first = proxy.post("k", "b");
    let next = proxy.redirect(first);
    assert_eq!(
        proxy.retry("b"),
        "409 in-flight",
        "a duplicate from a client must not adopt the claim"
    );

    let second = proxy.send(&next);
    assert_eq!(proxy.executions, [first, second]);
    assert_eq!(proxy.gauge(Gauge::InFlight), 1);

    proxy.respond(second, 200, "redirected");
    assert_eq!(proxy.retry("b"), "replayed 200 redirected");
    assert_eq!(
        (
            proxy.count(Counter::Executed),
            proxy.count(Counter::HandedOver)
        ),
        (1, 1)
    );
}

/// A 503 normally releases the key. In a second pass it doesn't, because the first pass has already
/// reached the service.
#[test]
fn a_503_after_an_internal_redirect_does_not_release_the_claim() {
    // The 503 comes from the service, or from Envoy, which found no host to send the request to.
    for made in [("via_upstream", Some(1)), ("no_healthy_upstream", None)] {
        let mut proxy = proxy();
        let first = proxy.post("k", "b");
        let next = proxy.redirect(first);
        let second = proxy.send(&next);
        proxy.respond_as(second, made, 503);
        assert_eq!(
            (
                proxy.retry("b").as_str(),
                proxy.count(Counter::RetainedRedirected)
            ),
            ("424 failed", 1),
            "{made:?}"
        );
    }
}

/// A 307 normally releases the key, for the request that follows it. In a second pass it doesn't,
/// because the first pass has already reached the service.
#[test]
fn a_307_after_an_internal_redirect_is_replayed() {
    let mut proxy = proxy();
    let first = proxy.post("k", "b");
    let next = proxy.redirect(first);
    let second = proxy.send(&next);
    proxy.respond_with(second, 307, &[("location", "/pay/")], "");

    let retry = proxy.post("k", "b");
    assert_eq!(proxy.outcome(retry), "replayed 307");
    assert_eq!(proxy.received[&retry].line("location"), Some("/pay/"));
    assert_eq!(proxy.executions, [first, second]);
}

/// There is no response to replay, and the first pass may have taken effect.
#[test]
fn a_307_that_is_cut_short_after_an_internal_redirect_ends_as_failed() {
    let mut proxy = proxy();
    let first = proxy.post("k", "b");
    let next = proxy.redirect(first);
    let second = proxy.send(&next);
    proxy.response_head(second, 307, &[("location", "/pay/")], MORE_FOLLOWS);
    proxy.disconnect(second);

    assert_eq!(proxy.retry("b"), "424 failed");
    assert_eq!(proxy.executions, [first, second]);
}

#[test]
fn a_claim_that_no_further_pass_adopts_ends_as_failed() {
    let mut proxy = proxy();
    let first = proxy.post("k", "b");
    let next = proxy.redirect(first);

    // A claim waits 2 s for its next pass.
    proxy.pass(SECOND);
    assert_eq!(proxy.retry("b"), "409 in-flight");
    proxy.pass(SECOND * 2);
    assert_eq!(
        (proxy.retry("b").as_str(), proxy.gauge(Gauge::InFlight)),
        ("424 failed", 0)
    );

    let late = proxy.send(&next);
    assert_eq!(
        (proxy.outcome(late).as_str(), proxy.executions.len()),
        ("424 failed", 1)
    );
}

/// Nobody renews the lease of 3 s while the claim waits for a second pass that never comes. The key
/// must fail before the lease ends, or one of the retries in these 4 s would take it over.
#[test]
fn a_claim_is_not_handed_over_for_longer_than_its_lease() {
    let mut proxy = with_rule(json!({"lock_ttl": "3s", "on_abandoned": "takeover"}));
    let first = proxy.post("k", "b");
    proxy.redirect(first);
    for _ in 0..8 {
        proxy.pass(SECOND / 2);
        assert_ne!(proxy.retry("b"), "forwarded");
    }
}

#[test]
fn a_redirect_while_a_renewal_is_out_leaves_nobody_waiting() {
    let (mut proxy, mut store) = (with_remote_store(json!({})), ReferenceStore::default());
    let first = proxy.claim_from(&mut store, "b");
    // The lease of 60 s is due for renewal after 20 s.
    proxy.pass(SECOND * 21);

    let next = proxy.redirect(first);
    let second = proxy.send(&next);
    // The store answers that renewal only now.
    proxy.answer_from(&mut store);

    proxy.respond(second, 200, "redirected");
    assert!(
        proxy.is_open(second),
        "the response stays open until the store has written it"
    );
    proxy.answer_from(&mut store);
    assert!(!proxy.is_open(second));

    let retry = proxy.claim_from(&mut store, "b");
    assert_eq!(
        (proxy.outcome(retry).as_str(), proxy.worker.exchanges()),
        ("replayed 200 redirected", 0)
    );
}

/// Before it refuses another body with 422, the worker searches the store for a redirect that this
/// request got earlier.
#[test]
fn a_search_for_a_redirect_that_fails_is_no_mismatch() {
    let (mut proxy, mut store) = (with_remote_store(json!({})), ReferenceStore::default());
    proxy.claim_from(&mut store, "b");
    let other = proxy.claim_from(&mut store, "another");
    let search = proxy.next_request().expect("a search");
    proxy.answer(search.ticket, Answer::NotSent);
    assert_eq!(
        (proxy.outcome(other).as_str(), proxy.executions.len()),
        ("503 store-unavailable", 1)
    );
}

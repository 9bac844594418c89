//! A final write that the store has not taken waits in the outbox, and is retried by the worker or
//! its successor.
//!
//! A worker that ends spills its outbox into shared data. A lease lasts 60 s by default.

use idempotency::metrics::{Counter, Gauge};
use idempotency::worker::host::CalloutError;
use serde_json::json;
use simulation::proxy::{Call, Proxy};

use crate::redis::{Redis, on_redis};
use crate::{SECOND, configuration, proxy};

#[test]
fn a_write_the_store_did_not_take_waits_in_the_outbox_and_frees_nothing() {
    let mut proxy = proxy();
    let id = proxy.post("k", "b");

    proxy.shared_data().die_at(0);
    proxy.respond(id, 201, "paid");
    assert_eq!(
        proxy.outcome(id),
        "201 paid",
        "the client is not kept waiting"
    );
    proxy.pass(SECOND);
    assert_eq!(proxy.gauge(Gauge::Outbox), 1);

    proxy.shared_data().reset();
    assert_eq!(proxy.retry("b"), "409 in-flight");
    proxy.pass(SECOND);
    assert_eq!(
        (proxy.retry("b").as_str(), proxy.gauge(Gauge::Outbox)),
        ("replayed 201 paid", 0)
    );
    assert_eq!(proxy.executions, [id]);
}

#[test]
fn a_write_in_the_outbox_keeps_its_lease() {
    let (mut proxy, mut redis) = on_redis(json!({}), json!({"lock_ttl": "3s"}));
    assert_eq!(redis.retry(&mut proxy, "b"), "forwarded");
    let id = proxy.executions[0];

    // Redis refuses the response for 20 s, and the lease of 3 s is renewed all that time.
    redis.is_full = true;
    proxy.respond(id, 201, "paid");
    for _ in 0..20 {
        redis.pass(&mut proxy, SECOND);
        assert_eq!(redis.retry(&mut proxy, "b"), "409 in-flight");
    }

    redis.is_full = false;
    redis.pass(&mut proxy, SECOND * 2);
    assert_eq!(
        (
            redis.retry(&mut proxy, "b").as_str(),
            proxy.executions.len()
        ),
        ("replayed 201 paid", 1)
    );
}

/// Redis accepts renewals, but never this response. The worker finally stores a tombstone, so that
/// retries learn that the payment ran, and do not get `409 in-flight` until the record expires.
#[test]
fn a_response_that_never_reaches_redis_is_given_up_and_its_outcome_is_not() {
    let (mut proxy, mut redis) = on_redis(json!({}), json!({}));
    assert_eq!(redis.retry(&mut proxy, "b"), "forwarded");
    let id = proxy.executions[0];

    // The write of any response above 1,000 bytes times out.
    redis.longest = 1000;
    proxy.respond(id, 201, "x".repeat(2000));
    redis.pass(&mut proxy, SECOND * 30);
    assert_eq!(redis.retry(&mut proxy, "b"), "409 in-flight");

    // The worker gives up, and writes a tombstone.
    redis.pass(&mut proxy, SECOND * 60);
    assert_eq!(
        (proxy.gauge(Gauge::Outbox), proxy.count(Counter::Tombstones)),
        (0, 1)
    );
    assert!(
        proxy
            .host()
            .warnings
            .iter()
            .any(|line| line.contains("only its outcome is stored"))
    );
    assert_eq!(
        (
            redis.retry(&mut proxy, "b").as_str(),
            proxy.executions.len()
        ),
        ("409 response-not-kept", 1)
    );
}

#[test]
fn a_response_is_kept_while_redis_comes_and_goes() {
    let (mut proxy, mut redis) = on_redis(json!({}), json!({}));
    assert_eq!(redis.retry(&mut proxy, "b"), "forwarded");
    let (id, body) = (proxy.executions[0], "paid".repeat(100));

    // Redis is down for 5 s and up for 2 s, forty times. While it is up it accepts renewals, but
    // any response above 200 bytes times out, and this one has 400.
    (redis.is_down, redis.longest) = (true, 200);
    proxy.respond(id, 201, body.as_str());
    for _ in 0..40 {
        for (is_down, seconds) in [(true, 5), (false, 2)] {
            redis.is_down = is_down;
            redis.pass(&mut proxy, SECOND * seconds);
        }
    }

    redis.longest = usize::MAX;
    redis.pass(&mut proxy, SECOND * 2);
    assert_eq!(
        (redis.retry(&mut proxy, "b"), proxy.executions.len()),
        (format!("replayed 201 {body}"), 1)
    );
}

#[test]
fn a_response_that_a_full_redis_refuses_is_kept_until_there_is_room() {
    let (mut proxy, mut redis) = on_redis(json!({}), json!({}));
    assert_eq!(redis.retry(&mut proxy, "b"), "forwarded");
    let (id, response) = (proxy.executions[0], "x".repeat(2000));

    // For three leases, Redis has room for renewals but not for the response.
    redis.is_nearly_full = true;
    proxy.respond(id, 201, &response);
    redis.pass(&mut proxy, SECOND * 180);
    assert_eq!(redis.retry(&mut proxy, "b"), "409 in-flight");

    redis.is_nearly_full = false;
    redis.pass(&mut proxy, SECOND * 2);
    assert_eq!(
        (redis.retry(&mut proxy, "b"), proxy.executions.len()),
        (format!("replayed 201 {response}"), 1)
    );
}

#[test]
fn what_can_be_written_when_the_worker_ends_is_written() {
    let mut proxy = proxy();
    leave_a_response_in_the_outbox(&mut proxy, "k");
    leave_a_claim_between_two_passes(&mut proxy, "redirected");

    proxy.end();
    assert_eq!(proxy.worker.exchanges(), 0, "a request is still open");
    assert_eq!(
        (proxy.gauge(Gauge::Outbox), proxy.gauge(Gauge::InFlight)),
        (0, 0)
    );

    let mut next = proxy.another();
    assert_eq!(next.retry("b"), "replayed 201 paid");
    let retry = next.post("redirected", "b");
    assert_eq!(next.outcome(retry), "424 failed");
}

/// The embedded store fails for the write of the response, and then works again.
fn leave_a_response_in_the_outbox(proxy: &mut Proxy, key: &str) {
    let id = proxy.post(key, "b");
    proxy.shared_data().die_at(0);
    proxy.respond(id, 201, "paid");
    proxy.shared_data().reset();
}

/// Envoy follows a redirect by sending the request through the filter again. Here that second pass
/// never comes, so the outcome is unknown.
fn leave_a_claim_between_two_passes(proxy: &mut Proxy, key: &str) {
    let id = proxy.post(key, "b");
    proxy.redirect(id);
}

/// The new worker gets no request before the final retry. Its timer alone makes it send the write.
#[test]
fn a_replaced_workers_outbox_reaches_its_successor_without_any_request() {
    for is_refused in [false, true] {
        let (mut old, mut redis) = on_redis(json!({}), json!({"commit": "after_response"}));
        let mut new = old.another();
        assert_eq!(redis.retry(&mut old, "b"), "forwarded");
        let id = old.executions[0];

        // The write is either refused and in the outbox, or still on its way.
        redis.is_full = is_refused;
        old.respond(id, 201, "paid");
        if is_refused {
            redis.pass(&mut old, SECOND);
            redis.is_full = false;
        }

        old.end();
        assert_eq!(
            (old.worker.exchanges(), old.count(Counter::OutboxSpilled)),
            (0, 1)
        );
        assert_eq!(
            old.gauge(Gauge::Outbox),
            1,
            "the gauge still counts the spilled write"
        );

        redis.pass(&mut new, SECOND * 2);
        assert_eq!(old.gauge(Gauge::Outbox) + new.gauge(Gauge::Outbox), 0);
        assert_eq!(
            (redis.retry(&mut new, "b").as_str(), new.executions.len()),
            ("replayed 201 paid", 0)
        );
    }
}

/// Envoy's main thread runs the filter too (`main`), but cannot connect to Redis. It must leave the
/// spilled write in the shared memory for `new`, which can.
#[test]
fn a_worker_that_cannot_reach_redis_leaves_spilled_writes_to_another_worker() {
    let (mut old, mut redis) = on_redis(json!({}), json!({}));
    let (mut main, mut new) = (old.another(), old.another());
    main.host().refused = vec![Call::Callout(CalloutError::Unreachable)];

    // The client leaves, so the old worker owes a failure when it ends.
    assert_eq!(redis.retry(&mut old, "b"), "forwarded");
    let id = old.executions[0];
    old.disconnect(id);
    old.end();

    redis.pass(&mut main, SECOND * 5);
    assert_eq!(main.gauge(Gauge::Outbox), 0);
    redis.pass(&mut new, SECOND * 2);
    assert_eq!(redis.retry(&mut new, "b"), "424 failed");
}

/// `old` and `renamed` reach one Redis under two cluster names, and `stranger` has another Redis.
#[test]
fn spilled_writes_follow_a_renamed_cluster_and_never_go_to_another_redis() {
    let rule = json!({"lock_ttl": "3s", "commit": "after_response"});
    // `renamed` and `stranger` are created before `old` and outlive it, as when a canary listener
    // is added and then removed.
    let (mut renamed, mut redis) = on_redis(json!({}), rule.clone());
    let [mut stranger, mut old] = ["elsewhere", "canary"].map(|cluster| {
        Proxy::new(
            &renamed.memory,
            &configuration(&json!({"store": {"redis": {"cluster": cluster}}}), &rule),
        )
    });
    let mut other_redis = Redis::default();

    assert_eq!(
        other_redis.retry(&mut stranger, "b"),
        "forwarded",
        "the other Redis gets its own claim of the key `k`"
    );

    assert_eq!(redis.retry(&mut old, "b"), "forwarded");
    let id = old.executions[0];
    old.respond(id, 201, "paid");
    old.end();

    // The worker of the other Redis leaves the write alone.
    other_redis.pass(&mut stranger, SECOND * 5);
    assert_eq!(stranger.count(Counter::OutboxQueued), 0);

    // Before it adopts the write, `renamed` asks its Redis whether that has the claim of `old`.
    // A read-only Redis refuses this question, so the worker has to ask again.
    redis.is_read_only = true;
    redis.pass(&mut renamed, SECOND * 3);
    redis.is_read_only = false;

    // In the 5 s that this may take, no retry runs.
    for _ in 0..50 {
        assert_ne!(redis.retry(&mut renamed, "b"), "forwarded");
        redis.pass(&mut renamed, SECOND / 10);
    }
    assert_eq!(
        (
            redis.retry(&mut renamed, "b").as_str(),
            renamed.executions.len()
        ),
        ("replayed 201 paid", 0)
    );
}

/// The record of a redirect has the same owner in every Redis. That `stranger` finds it in its own
/// Redis therefore doesn't show that the writes of `old` belong there.
#[test]
fn a_redirect_that_two_stores_have_draws_no_spilled_write_to_the_wrong_one() {
    let rule = json!({"lock_ttl": "3s", "on_abandoned": "takeover", "commit": "after_response"});
    let (mut old, mut redis) = on_redis(json!({}), rule.clone());
    let mut successor = old.another();
    let elsewhere = json!({"store": {"redis": {"cluster": "elsewhere"}}});
    let mut stranger = Proxy::new(&old.memory, &configuration(&elsewhere, &rule));
    let mut other_redis = Redis::default();

    let redirected = stranger.post("redirected", "b");
    other_redis.serve(&mut stranger);
    stranger.respond_with(redirected, 307, &[("location", "/pay/")], "");
    other_redis.pass(&mut stranger, SECOND);

    // `old` ends before it has stored the same redirect and the response to a payment.
    let redirected = old.post("redirected", "b");
    let payment = old.post("k", "b");
    redis.serve(&mut old);
    old.respond_with(redirected, 307, &[("location", "/pay/")], "");
    old.respond(payment, 201, "paid");
    old.end();

    // The lease ends meanwhile, so a retry would take over a payment whose response went astray.
    other_redis.pass(&mut stranger, SECOND * 5);
    successor.post("another", "b");
    redis.pass(&mut successor, SECOND * 5);

    assert_eq!(redis.retry(&mut successor, "b"), "replayed 201 paid");
    assert_eq!(successor.executions.len(), 1, "only `another` has run");
}

//! Records in Redis. The worker sends its operations on one stream that stays open, which the
//! simulation calls a pipe. The store's timeout is 250 ms.

use idempotency::metrics::{Counter, Gauge};
use idempotency::worker::host::{CalloutError, Host as _};
use serde_json::json;
use simulation::proxy::{Call, Proxy};

use crate::SECOND;
use crate::redis::{Redis, on_redis};

/// Returns a worker whose service is running a payment with the key `k`. That claim has opened the
/// pipe and loaded its script into Redis, so that these steps play no part in the test.
fn with_running_payment() -> (Proxy, Redis) {
    let (mut proxy, mut redis) = on_redis(json!({}), json!({}));
    assert_eq!(redis.retry(&mut proxy, "b"), "forwarded");
    (proxy, redis)
}

#[test]
fn a_retry_is_replayed_from_redis() {
    let (mut proxy, mut redis) = on_redis(json!({}), json!({}));
    let first = proxy.post("k", "b");
    assert_eq!(proxy.outcome(first), "held");
    redis.serve(&mut proxy);
    assert_eq!(proxy.outcome(first), "forwarded");
    assert_eq!(redis.retry(&mut proxy, "b"), "409 in-flight");

    proxy.respond(first, 201, "paid");
    assert!(
        proxy.is_open(first),
        "the response must stay open until Redis has stored it"
    );

    redis.serve(&mut proxy);
    assert_eq!(proxy.outcome(first), "201 paid");

    assert_eq!(redis.retry(&mut proxy, "b"), "replayed 201 paid");
    assert_eq!(redis.retry(&mut proxy, "other"), "422 mismatch");

    assert_eq!(
        (proxy.executions.as_slice(), proxy.worker.exchanges()),
        (&[first][..], 0)
    );
    assert_eq!(proxy.host().pipes.len(), 1, "all operations share one pipe");
}

#[test]
fn a_stream_that_is_refused_is_opened_again_for_as_long_as_the_store_may_take() {
    let (mut proxy, mut redis) = on_redis(json!({}), json!({}));

    // Envoy refuses to open the stream for longer than the timeout.
    proxy.host().refused = vec![Call::Callout(CalloutError::Unreachable)];
    let too_late = proxy.post("too-late", "b");
    proxy.pass(SECOND / 10);
    assert_eq!(proxy.outcome(too_late), "held");
    redis.pass(&mut proxy, SECOND);
    assert_eq!(proxy.outcome(too_late), "503 store-unavailable");

    // For the next request, Envoy stops refusing after 100 ms.
    let in_time = proxy.post("in-time", "b");
    proxy.pass(SECOND / 10);
    assert_eq!(proxy.outcome(in_time), "held");
    proxy.host().refused.clear();
    redis.pass(&mut proxy, SECOND);
    assert_eq!(proxy.outcome(in_time), "forwarded");

    let warnings = proxy.host().warnings.iter();
    let about_the_stream = warnings.filter(|line| line.contains("can't be opened"));
    assert_eq!(
        about_the_stream.count(),
        1,
        "repeated refusals are logged only once"
    );
}

/// The claim may still have been applied, so it must be released.
#[test]
fn a_claim_whose_reply_is_lost_or_late_is_given_back() {
    for is_late in [false, true] {
        let (mut proxy, mut redis) = with_running_payment();

        // Redis applies a second claim, but its reply doesn't arrive in time.
        let id = proxy.post("other", "b");
        let (pipe, commands) = redis.take(&mut proxy).unwrap();
        let replies = redis.answer(&commands, proxy.memory.now());
        assert_eq!(redis.store.0.len(), 2);
        proxy.pass(SECOND);
        assert_eq!(proxy.outcome(id), "503 store-unavailable");
        if is_late {
            // The reply arrives after the timeout, when the client has already been refused.
            proxy.receive_from(pipe, &replies);
        }

        // The worker releases that claim, so only the record of `k` is left.
        redis.pass(&mut proxy, SECOND * 2);
        assert_eq!((redis.store.0.len(), proxy.executions.len()), (1, 1));

        // The retry runs as a first attempt, which has no attempt header.
        let retry = proxy.post("other", "b");
        redis.serve(&mut proxy);
        assert_eq!(proxy.forwarded[&retry].line("x-idempotency-attempt"), None);
    }
}

/// Pending operations are resent once, and are idempotent.
#[test]
fn a_stream_that_ends_loses_no_operation() {
    for is_executed in [false, true] {
        let (mut proxy, mut redis) = with_running_payment();

        // The stream ends under three claims, before or after Redis has carried them out.
        let keys = ["a", "b", "c"];
        let ids = keys.map(|key| proxy.post(key, "b"));
        let (pipe, commands) = redis.take(&mut proxy).unwrap();
        if is_executed {
            redis.answer(&commands, proxy.memory.now());
        }
        proxy.end_pipe(pipe);
        redis.serve(&mut proxy);
        assert_eq!(
            ids.map(|id| proxy.outcome(id)),
            ["held"; 3],
            "the worker waits before it resends, because Redis may yet receive the first claims"
        );

        // The claims are sent again, and none is taken for a second attempt.
        redis.pass(&mut proxy, SECOND / 4);
        assert_eq!(ids.map(|id| proxy.outcome(id)), ["forwarded"; 3]);
        for (key, id) in keys.into_iter().zip(ids) {
            assert_eq!(
                proxy.forwarded[&id].line("x-idempotency-attempt"),
                None,
                "{key} ran before"
            );
        }
    }
}

/// A surplus reply would shift all later replies to the wrong keys.
#[test]
fn a_reply_that_nobody_asked_for_ends_the_stream() {
    let (mut proxy, mut redis) = with_running_payment();

    // Redis grants the claim of the key `a`, and the test keeps a copy of that reply.
    proxy.post("a", "b");
    let (pipe, commands) = redis.take(&mut proxy).unwrap();
    let stray = redis.answer(&commands, proxy.memory.now());
    proxy.receive_from(pipe, &stray);
    assert_eq!(proxy.executions.len(), 2);

    // The copy arrives while a duplicate waits for its own reply. The worker must close the pipe
    // and ask again, instead of running the duplicate.
    let in_flight = proxy.post("a", "b");
    let (pipe, _) = redis.take(&mut proxy).unwrap();
    proxy.receive_from(pipe, &stray);
    assert!(!proxy.host().pipes.contains_key(&pipe));
    redis.pass(&mut proxy, SECOND / 4);
    assert_eq!(proxy.outcome(in_flight), "409 in-flight");
}

/// A Redis that evicts keys can lose records. The worker logs a warning, and keeps the gauge
/// `RedisEvicting` at 1 until it ends.
#[test]
fn a_redis_that_evicts_is_named_for_as_long_as_the_worker_lives() {
    let (mut proxy, mut redis) = on_redis(json!({}), json!({}));
    redis.policy = "allkeys-lru";
    assert_eq!(redis.retry(&mut proxy, "b"), "forwarded");
    assert!(proxy.host().warnings[0].contains("maxmemory-policy allkeys-lru"));
    assert_eq!(
        (
            proxy.gauge(Gauge::RedisEvicting),
            proxy.count(Counter::HostErrors)
        ),
        (1, 0)
    );

    // The worker ends after its last request.
    let id = proxy.executions[0];
    proxy.disconnect(id);
    proxy.end();
    assert_eq!(proxy.gauge(Gauge::RedisEvicting), 0);
}

#[test]
fn a_connection_that_refuses_writes_is_replaced_at_a_steady_pace() {
    let (mut proxy, mut redis) = with_running_payment();
    let id = proxy.executions[0];

    // Redis refuses the response for 10 s, and the worker reconnects about once a second. The range
    // allows half to twice that pace.
    redis.is_read_only = true;
    proxy.respond(id, 201, "paid");
    redis.pass(&mut proxy, SECOND * 10);
    assert!((5..=20).contains(&redis.reconnects), "{}", redis.reconnects);

    // Once Redis takes the write, the reconnects stop.
    redis.is_read_only = false;
    redis.pass(&mut proxy, SECOND * 2);
    let reconnects = redis.reconnects;
    assert_eq!(
        (
            redis.retry(&mut proxy, "b").as_str(),
            proxy.executions.len()
        ),
        ("replayed 201 paid", 1)
    );
    redis.pass(&mut proxy, SECOND * 10);
    assert_eq!(
        (redis.reconnects, proxy.count(Counter::HostErrors)),
        (reconnects, 0)
    );
}

#[test]
fn a_lost_record_is_reported_once_and_an_expired_one_never() {
    for (is_lost, reported_losses) in [(false, 0), (true, 1)] {
        let (mut proxy, mut redis) = on_redis(json!({}), json!({"record_ttl": "120s"}));
        // The same key runs three times, because its record is gone each time. The test either
        // deletes it, as a Redis that loses data would, or lets its 120 s expire.
        for pause in [10, 0, 10] {
            assert_eq!(redis.retry(&mut proxy, "b"), "forwarded");
            let id = *proxy.executions.last().unwrap();
            proxy.respond(id, 201, "paid");
            redis.pass(&mut proxy, SECOND * pause);
            redis.serve(&mut proxy);
            if is_lost {
                redis.store.0.clear();
            } else {
                redis.pass(&mut proxy, SECOND * 121);
            }
        }
        assert_eq!(
            (proxy.count(Counter::RedisLosses), proxy.executions.len()),
            (reported_losses, 3)
        );
    }
}

/// `redis_proxy` shares a connection among streams, so one lost reply shifts the later ones to
/// other workers. Both workers are new here, and have sent equally many commands.
#[test]
fn a_reply_that_was_meant_for_another_worker_grants_no_claim() {
    let (mut first, mut redis) = on_redis(json!({}), json!({}));
    // The simulation's random bytes count upwards, so close draws differ only in their lowest bits.
    first.host().random(&mut vec![0; 4 << 20]);
    let mut second = first.another();

    // Each worker has its own Redis for now, so that both go through the loading of the scripts.
    first.post("earlier", "b");
    redis.serve(&mut first);
    second.post("earlier", "b");
    Redis::default().serve(&mut second);

    let payment = first.post("k", "b");
    let (first_pipe, claim) = redis.take(&mut first).unwrap();
    let grant = redis.answer(&claim, first.memory.now());
    first.receive_from(first_pipe, &grant);
    assert_eq!(first.outcome(payment), "forwarded");

    let duplicate = second.post("k", "b");
    let (second_pipe, _) = redis.take(&mut second).unwrap();
    second.receive_from(second_pipe, &grant);
    redis.pass(&mut second, SECOND / 4);

    assert!(!second.executions.contains(&duplicate), "it ran twice");
    assert_eq!(second.outcome(duplicate), "409 in-flight");
}

/// After a failover, the connection still leads to the old primary, which refuses writes. The
/// reconnect is due within half a second, and the worker is blocked for longer than that.
#[test]
fn a_worker_that_was_blocked_when_its_reconnect_was_due_still_reaches_the_new_primary() {
    let (mut proxy, mut redis) = with_running_payment();
    let id = proxy.executions[0];

    redis.is_read_only = true;
    proxy.respond(id, 201, "paid");
    redis.serve(&mut proxy);
    proxy.memory.pass(SECOND);

    for _ in 0..100 {
        redis.pass(&mut proxy, SECOND / 20);
        redis.is_read_only = redis.reconnects == 0;
    }

    assert_eq!(redis.retry(&mut proxy, "b"), "replayed 201 paid");
    assert_eq!(proxy.executions, [id]);
}

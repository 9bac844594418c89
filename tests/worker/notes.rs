//! A worker lists failed and abandoned records for operators. If that fails, no request is
//! affected.
//!
//! The records that have failed or got 424 are listed in a ring buffer in Redis, which spares
//! operators a scan. A note is one command that adds store keys to the ring.

use idempotency::metrics::{Counter, Gauge};
use serde_json::json;
use simulation::proxy::{Memory, Proxy};

use crate::redis::{Redis, on_redis};
use crate::{SECOND, configuration};

/// Runs a request that the service answers with `status`.
fn run(proxy: &mut Proxy, redis: &mut Redis, key: &str, status: u16) {
    let id = proxy.post(key, "b");
    redis.serve(proxy);
    proxy.respond(id, status, "answer");
    redis.serve(proxy);
}

/// Returns the store keys of all records, as a note spells them.
fn digits_of_records(redis: &Redis) -> Vec<String> {
    redis.store.0.keys().map(|key| key.hex()).collect()
}

#[test]
fn a_success_is_not_noted_and_a_failure_once_for_all_its_retries() {
    let (mut proxy, mut redis) = on_redis(json!({}), json!({}));
    run(&mut proxy, &mut redis, "k", 500);
    let failed_keys = digits_of_records(&redis);
    run(&mut proxy, &mut redis, "paid", 201);

    for _ in 0..3 {
        assert!(redis.retry(&mut proxy, "b").starts_with("424 failed"));
        redis.pass(&mut proxy, SECOND);
    }
    assert_eq!(redis.notes, [failed_keys]);
    assert_eq!(proxy.executions.len(), 2);

    // Only a new failure of the key is noted again, here after an operator has released it.
    redis.store.0.clear();
    run(&mut proxy, &mut redis, "k", 500);
    assert_eq!((redis.notes.len(), proxy.executions.len()), (2, 3));
}

#[test]
fn a_failure_from_the_outbox_is_noted() {
    let (mut proxy, mut redis) = on_redis(json!({}), json!({}));
    let id = proxy.post("k", "b");
    redis.serve(&mut proxy);

    // The failure can't be written, and waits in the outbox.
    redis.is_down = true;
    proxy.respond(id, 500, "broken");
    redis.pass(&mut proxy, SECOND);
    assert_eq!(proxy.gauge(Gauge::Outbox), 1);

    redis.is_down = false;
    redis.pass(&mut proxy, SECOND * 3);
    assert_eq!(redis.notes, [digits_of_records(&redis)]);
    assert_eq!(proxy.executions.len(), 1);
}

#[test]
fn a_424_for_the_record_of_another_worker_is_noted() {
    for (status, refusal) in [(Some(500), "424 failed"), (None, "424 abandoned")] {
        let store = json!({"store": {"redis": {"cluster": "redis-link"}}});
        let rule = json!({"on_abandoned": "retain", "lock_ttl": "3s"});
        let (memory, mut redis) = (Memory::default(), Redis::default());
        let worker = || Proxy::new(&memory, &configuration(&store, &rule));

        let mut owner = worker();
        let id = owner.post("k", "b");
        redis.serve(&mut owner);
        // Without a status, the owner never answers and never renews its lease.
        if let Some(status) = status {
            owner.respond(id, status, "broken");
            redis.serve(&mut owner);
        }
        // Only the notes of the other worker are checked below.
        redis.notes.clear();

        // The other worker gets retries for 20 s, well past the lease.
        let mut other = worker();
        for _ in 0..20 {
            redis.retry(&mut other, "b");
            redis.pass(&mut other, SECOND);
        }
        let outcome = redis.retry(&mut other, "b");
        assert!(outcome.starts_with(refusal), "{outcome}");
        assert_eq!(redis.notes, [digits_of_records(&redis)]);
        assert_eq!((owner.executions.len(), other.executions.len()), (1, 0));
    }
}

#[test]
fn a_flood_of_failures_is_noted_in_paced_batches_from_a_bounded_queue() {
    let (mut proxy, mut redis) = on_redis(json!({}), json!({}));
    for number in 0..1_500 {
        run(&mut proxy, &mut redis, &format!("k{number}"), 500);
    }
    // The first failure is noted at once.
    assert_eq!(redis.notes.len(), 1, "no time has passed");

    // One more note follows every 100 ms.
    redis.pass(&mut proxy, SECOND);
    assert!(redis.notes.len() <= 11, "{}", redis.notes.len());

    // The queue has kept 1,024 of the other keys, which make 16 notes of 64.
    redis.pass(&mut proxy, SECOND * 3);
    let sizes: Vec<_> = redis.notes.iter().skip(1).map(Vec::len).collect();
    assert_eq!((sizes, proxy.executions.len()), (vec![64; 16], 1_500));
}

/// Answers the worker's commands. Between the note and its reply, a payment with another key sends
/// its claim on the same connection, and that payment must run.
fn serve_with_a_claim_behind_the_note(proxy: &mut Proxy, redis: &mut Redis) {
    while let Some((pipe, commands)) = redis.take(proxy) {
        let replies = redis.answer(&commands, proxy.memory.now());
        if redis.notes.is_empty() {
            proxy.receive_from(pipe, &replies);
            continue;
        }

        let behind = proxy.post("behind", "b");
        proxy.receive_from(pipe, &replies);
        redis.serve(proxy);
        assert_eq!(proxy.outcome(behind), "forwarded", "{:?}", redis.note_reply);
    }
}

/// Redis answers the note of the failed key `k` with each of these replies. The worker repeats the
/// note later, and meanwhile serves requests without a warning, an error or a new connection.
#[test]
fn a_note_that_is_refused_only_pauses_the_notes() {
    for reply in [
        Ok("not_noted"),
        Err("-WRONGTYPE Operation against a key holding the wrong kind of value\r\n"),
        Err("-NOPERM No permissions to access a key\r\n"),
        Err("-UNKNOWNSCRIPT - text\r\n"),
        Err("-upstream failure\r\n"),
    ] {
        let (mut proxy, mut redis) = on_redis(json!({}), json!({}));
        redis.note_reply = reply;
        let failing = proxy.post("k", "b");
        redis.serve(&mut proxy);
        proxy.respond(failing, 500, "broken");

        serve_with_a_claim_behind_the_note(&mut proxy, &mut redis);

        // The next note waits for at least 10 s, and then has the same key.
        assert!(redis.retry(&mut proxy, "b").starts_with("424 failed"));
        redis.pass(&mut proxy, SECOND * 9);
        assert_eq!(redis.notes.len(), 1, "{reply:?}");
        redis.pass(&mut proxy, SECOND * 30);
        assert_eq!(redis.notes.len(), 2);
        assert_eq!(redis.notes[1], redis.notes[0]);

        assert_eq!((proxy.executions.len(), redis.reconnects), (2, 0));
        assert_eq!(proxy.host().warnings, [""; 0]);
        assert_eq!(proxy.count(Counter::StoreErrors), 0);
        assert_eq!(proxy.count(Counter::OutboxQueued), 0);
    }
}

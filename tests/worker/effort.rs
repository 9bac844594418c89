//! A compressed record can inflate to a long response, so a worker inflates only about 4 MiB in one
//! callback from Envoy.
//!
//! A `Proxy` simulates one Envoy worker on a virtual clock, and the test plays the clients and the
//! service. The fake Redis answers only in its own `serve`, `retry` and `pass`, so `proxy.pass` is
//! time in which it is silent. A worker with work left asks Envoy to *wake* it for another
//! callback. Refusing `Call::Wake` keeps the callbacks apart, so that a test sees the work of one.

use idempotency::config::load;
use idempotency::metrics::{Counter, Gauge};
use idempotency::store::outbox::{MAX_AT_ONCE, Outbox};
use serde_json::json;
use simulation::proxy::{Call, Memory};

use crate::compression::{claim_ref, completion};
use crate::redis::on_redis;
use crate::{SECOND, configuration};

/// The size of a large response. It repeats one byte, so it is tiny when compressed.
const LARGE: usize = 256_000;
/// A callback stops after the response that takes it over 4 MiB, which is the 17th large one.
const MAX_LARGE: usize = 17;

/// A worker limits each callback to 64 units of work. A reply costs one unit, and inflating costs
/// one per 64 KiB. Each response here is smaller than that, so the fractions must be added up.
#[test]
fn the_bytes_that_replays_inflate_add_up() {
    let (mut proxy, mut redis) = on_redis(json!({"format": "compact"}), json!({}));
    assert_eq!(redis.retry(&mut proxy, "b"), "forwarded");
    proxy.respond(proxy.executions[0], 201, "x".repeat(60_000));
    redis.pass(&mut proxy, SECOND);

    let retries: Vec<_> = (0..60).map(|_| proxy.post("k", "b")).collect();
    proxy.host().refused.push(Call::Wake);
    redis.serve(&mut proxy);

    // Each replay costs 1 + 60,000 / 65,536 units, so the 34th uses up the 64.
    assert_eq!(
        retries
            .iter()
            .filter(|id| proxy.received.contains_key(id))
            .count(),
        34
    );

    // Later callbacks replay the rest.
    redis.pass(&mut proxy, SECOND);
    assert!(
        retries
            .iter()
            .all(|id| proxy.outcome(*id).starts_with("replayed 201"))
    );
    assert_eq!(proxy.executions.len(), 1);
}

#[test]
fn failing_writes_get_their_tombstones_over_several_callbacks() {
    const WRITES: usize = 100;
    let (mut proxy, mut redis) = on_redis(json!({"format": "compact"}), json!({}));

    let ids: Vec<_> = (0..WRITES)
        .map(|key| proxy.post(&format!("k{key}"), "b"))
        .collect();
    redis.serve(&mut proxy);

    // Writes of more than 100 bytes time out, so Redis stores none of these responses.
    redis.longest = 100;
    for id in ids {
        proxy.respond_with(id, 201, &[("location", "/7")], "x".repeat(LARGE));
    }
    proxy.host().refused.push(Call::Wake);

    // For 90 seconds, this notes the most work that any one callback does.
    let (mut most_outcomes, mut most_degraded) = (0, 0);
    for _ in 0..9_000 {
        while let Some((pipe, commands)) = redis.take(&mut proxy) {
            // A write that falls back to a tombstone starts with a command that has the word
            // `outcome`.
            let outcomes = commands
                .windows(8)
                .filter(|word| word == b"\noutcome")
                .count();
            let before = proxy.count(Counter::Tombstones);
            proxy.receive_from(pipe, &redis.answer(&commands, proxy.memory.now()));
            most_outcomes = most_outcomes.max(outcomes);
            most_degraded = most_degraded.max((proxy.count(Counter::Tombstones) - before) as usize);
        }
        proxy.memory.pass(SECOND / 100);
        proxy.worker.on_tick();
    }

    assert_eq!(most_outcomes, MAX_LARGE);
    assert!((1..=MAX_LARGE).contains(&most_degraded), "{most_degraded}");
    assert_eq!(proxy.gauge(Gauge::Outbox), 0);

    // Each key ends with a tombstone, which keeps the `location`.
    for key in 0..WRITES {
        let retry = proxy.post(&format!("k{key}"), "b");
        redis.serve(&mut proxy);
        assert_eq!(proxy.outcome(retry), "409 response-not-kept");
        assert_eq!(proxy.received[&retry].line("location"), Some("/7"));
    }
    assert_eq!(proxy.executions.len(), WRITES);
}

/// A worker that ends leaves its outbox as bytes, the *spill*, and another worker *adopts* those.
/// An outbox without room inflates each response to make its tombstone.
#[test]
fn a_full_outbox_adopts_compressed_writes_in_smaller_parts() {
    let config = load(configuration(&json!({}), &json!({})).to_string().as_bytes()).unwrap();
    let (_, write) = completion(&vec![b'x'; LARGE]);
    let mut left = Outbox::new(1 << 20);
    let mut full = Outbox::new(1000);
    let now = Memory::default().now();

    for byte in 0..30 {
        left.push(
            claim_ref(byte),
            write.clone(),
            &config.rules[0],
            now,
            &mut |_| {},
        );
    }
    let spill = left.spill(&[], 1 << 20, now).bytes;

    // Sixteen large responses fit into the 4 MiB of one callback. The next call goes on at `next`.
    let next = full
        .adopt_part(&spill, 0, MAX_AT_ONCE, now, &mut |_| {})
        .unwrap();
    assert_eq!(full.len(), 16);

    assert_eq!(
        (
            full.adopt_part(&spill, next, MAX_AT_ONCE, now, &mut |_| {}),
            full.len()
        ),
        (None, 30)
    );
}

/// A worker that ends has no further callback, so it takes all 200 writes at once, but stops
/// inflating after 16 MiB.
#[test]
fn a_worker_that_ends_adopts_all_writes_and_inflates_only_some() {
    let config = load(configuration(&json!({}), &json!({})).to_string().as_bytes()).unwrap();
    let (_, write) = completion(&vec![b'x'; LARGE]);
    let mut left = Outbox::new(1 << 20);
    let mut full = Outbox::new(1000);
    let now = Memory::default().now();

    for byte in 0..200 {
        left.push(
            claim_ref(byte),
            write.clone(),
            &config.rules[0],
            now,
            &mut |_| {},
        );
    }
    let spill = left.spill(&[], 1 << 20, now).bytes;

    assert_eq!(
        (
            full.adopt_part(&spill, 0, usize::MAX, now, &mut |_| {}),
            full.len()
        ),
        (None, 200)
    );
    // The shift turns bytes into MiB.
    assert_eq!(full.take_inflated_bytes() >> 20, 16);
}

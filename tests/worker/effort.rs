//! A compressed record can inflate to a long response, so a worker inflates only about 4 MiB in one
//! callback from Envoy.
//!
//! A worker with work left asks Envoy for another callback. Refusing that request, `Call::Wake`,
//! keeps the callbacks apart, so that a test sees the work of a single callback.

use idempotency::clock::Timestamp;
use idempotency::config::load;
use idempotency::metrics::{Counter, Gauge};
use idempotency::store::outbox::{MAX_AT_ONCE, Outbox};
use serde_json::json;
use simulation::proxy::{Call, Memory, Proxy};

use crate::compression::{claim_ref, completion};
use crate::redis::{Redis, on_redis};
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

/// The most work for tombstones that any one callback has done.
struct Peak {
    /// Writes that it sent to Redis without their response.
    sent: usize,
    /// Tombstones that it counted when Redis replied.
    made: usize,
}

/// Lets Redis answer and the worker's timer run, in 9,000 steps of 10 ms.
fn run_for_90_seconds(proxy: &mut Proxy, redis: &mut Redis) -> Peak {
    let (mut most_sent, mut most_made) = (0, 0);
    for _ in 0..9_000 {
        while let Some((pipe, commands)) = redis.take(proxy) {
            // A write that falls back to a tombstone starts with a command that has the word
            // `outcome`.
            let sent = commands
                .windows(b"\noutcome".len())
                .filter(|word| word == b"\noutcome")
                .count();
            let before = proxy.count(Counter::Tombstones);
            proxy.receive_from(pipe, &redis.answer(&commands, proxy.memory.now()));
            most_sent = most_sent.max(sent);
            most_made = most_made.max((proxy.count(Counter::Tombstones) - before) as usize);
        }
        proxy.memory.pass(SECOND / 100);
        proxy.worker.on_tick();
    }

    Peak {
        sent: most_sent,
        made: most_made,
    }
}

/// The worker falls back to a tombstone when it can't store a response, and has to inflate the
/// response to copy its `location`.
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

    let peak = run_for_90_seconds(&mut proxy, &mut redis);

    assert_eq!(peak.sent, MAX_LARGE);
    assert!((1..=MAX_LARGE).contains(&peak.made), "{}", peak.made);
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

/// Returns a spilled outbox with `count` compressed writes of a large response.
fn spill_of_large_writes(count: u8, now: Timestamp) -> Vec<u8> {
    const AMPLE_BYTES: u64 = 1 << 20;
    let config = load(configuration(&json!({}), &json!({})).to_string().as_bytes()).unwrap();
    let (_, write) = completion(&vec![b'x'; LARGE]);
    let mut outbox = Outbox::new(AMPLE_BYTES);
    for key in 0..count {
        outbox.push(
            claim_ref(key),
            write.clone(),
            &config.rules[0],
            now,
            &mut |_| {},
        );
    }
    outbox.spill(&[], AMPLE_BYTES, now).bytes
}

/// An outbox of this size has no room for the responses, so it inflates each to make a tombstone.
const TOO_FEW_BYTES: u64 = 1000;

#[test]
fn a_full_outbox_adopts_compressed_writes_in_smaller_parts() {
    let now = Memory::default().now();
    let spill = spill_of_large_writes(30, now);
    let mut full = Outbox::new(TOO_FEW_BYTES);

    // Sixteen large responses fit into the 4 MiB of one callback.
    let resume_at = full
        .adopt_part(&spill, 0, MAX_AT_ONCE, now, &mut |_| {})
        .unwrap();
    assert_eq!(full.len(), 16);

    // The second part has the other fourteen.
    let remaining = full.adopt_part(&spill, resume_at, MAX_AT_ONCE, now, &mut |_| {});
    assert_eq!(remaining, None);
    assert_eq!(full.len(), 30);
}

/// A worker that ends has no further callback, so it takes all 200 writes at once, but stops
/// inflating after 16 MiB.
#[test]
fn a_worker_that_ends_adopts_all_writes_and_inflates_only_some() {
    let now = Memory::default().now();
    let spill = spill_of_large_writes(200, now);
    let mut full = Outbox::new(TOO_FEW_BYTES);

    let remaining = full.adopt_part(&spill, 0, usize::MAX, now, &mut |_| {});

    assert_eq!(remaining, None);
    assert_eq!(full.len(), 200);
    let inflated_mebibytes = full.take_inflated_bytes() / (1024 * 1024);
    assert_eq!(inflated_mebibytes, 16);
}

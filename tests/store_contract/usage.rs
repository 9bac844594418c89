//! The count of the records and bytes that callers have in Redis.
//!
//! The workers of one Envoy keep this count in its shared data, here a `FakeCas`. `take` asks for
//! room, and returns whether it was granted. A caller gets more only while it holds at most three
//! times what is free.

use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::quota::budget::QuotaError;
use idempotency::quota::usage::{Charge, Usage};
use idempotency::request::caller::Caller;
use idempotency::store::Write;
use simulation::contract::operation::{LIFE, Operation, write};
use simulation::fake_cas::FakeCas;

#[test]
fn workers_share_the_bytes_in_redis_fairly_in_bounded_memory() {
    const LIMIT: u64 = 1 << 20;
    let (shared, ttl) = (FakeCas::default(), Duration::from_secs(60));
    let worker = || Usage::new(Box::new(shared.another_worker()), "redis", LIMIT);
    let mut workers = [(); 4].map(|()| worker());
    let heavy = Caller::from_number(1);
    let mut held = 0;
    let mut now = Timestamp::default();

    // One heavy caller competes with thousands of light ones, none of which is refused.
    for number in 2..20_000 {
        now = Timestamp::from_millis(number);
        let worker = &mut workers[number as usize % 4];
        if worker.take(heavy, 100, ttl, now) {
            held += 100;
        }
        assert!(
            worker.take(Caller::from_number(number), 10, ttl, now),
            "{number}"
        );
    }

    // Beside the light callers, the heavy one gets a little less than the three quarters that it
    // would get alone.
    assert!((LIMIT * 2 / 3..LIMIT * 3 / 4).contains(&held), "{held}");
    // The count needs less than 8 KiB of shared data, although it has seen 20,000 callers.
    assert!(shared.peak_bytes() < 8 << 10);
    assert!(
        !worker().take(heavy, 100, ttl, now),
        "a new worker reads the shared count, so it refuses the heavy caller too"
    );

    // Bytes are counted until at most an eighth of `ttl` after they expire, so now all are free.
    let later = now.after(ttl * 9 / 8);
    // The heavy caller asks each worker for a third of the limit, and only the first two grant it.
    assert_eq!(
        workers.map(|mut worker| worker.take(heavy, LIMIT / 3, ttl, later)),
        [true, true, false, false]
    );
}

#[test]
fn the_bytes_that_version_0_2_counted_still_count() {
    let (shared, now) = (FakeCas::default(), Timestamp::from_millis(1));
    // Version 0.2 has counted 900 bytes of one caller, which expire after a minute.
    let (expires_at_ms, total_bytes, callers, caller_hash, caller_bytes) =
        (60_000_u64, 900, 1, 7, 900);
    shared.overwrite(
        "idem:usage:redis",
        [
            expires_at_ms,
            total_bytes,
            callers,
            caller_hash,
            caller_bytes,
        ]
        .map(u64::to_le_bytes)
        .as_flattened(),
    );

    let take = |bytes| {
        let mut usage = Usage::new(Box::new(shared.another_worker()), "redis", 1_000);
        usage.take(Caller::UNKNOWN, bytes, Duration::from_secs(60), now)
    };
    // Of 1,000 bytes, exactly 100 are left.
    assert!(!take(101));
    assert!(take(100));
    assert!(!take(1));
}

/// What the finished record with this number adds to a count of records.
fn one_record(number: u64, now: Timestamp) -> Charge {
    // The write is built only for its reference to a claim.
    let Operation::Write(claim, _) = write(number, number, Write::Release) else {
        unreachable!()
    };
    Charge::for_ended_claim(&claim, 1, LIFE, now)
}

/// A witness is a counted record that a worker looks up, to learn whether Redis has lost records.
#[test]
fn a_loss_that_one_worker_finds_makes_room_for_all() {
    let (shared, now) = (FakeCas::default(), Timestamp::from_millis(1));
    let [mut one, mut other] = [(); 2]
        .map(|()| Usage::with_unit("records", Box::new(shared.another_worker()), "redis", 4));

    // Four records fill the limit of 4.
    assert!((0..4).all(|number| one.admit(one_record(number, now), now).is_ok()));
    assert_eq!(other.admit(one_record(4, now), now), Err(QuotaError::Full));

    // After the refusal, the worker wants to look up a witness. `lose` reports that Redis no longer
    // has it, and `flush` writes that into the shared count.
    let oldest = other.due_witnesses(now)[0];
    assert!(
        other.due_witnesses(now).is_empty(),
        "the worker pauses before it looks up more witnesses"
    );
    other.lose(oldest.owner);
    other.flush(now);
    assert_eq!(
        other.due_witnesses(now).len(),
        3,
        "after one loss, the worker looks up the other three records at once"
    );

    // That makes room for exactly one record, on the other worker too.
    assert_eq!(
        [5, 6].map(|number| one.admit(one_record(number, now), now)),
        [Ok(()), Err(QuotaError::Full)]
    );
}

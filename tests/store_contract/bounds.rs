//! The embedded table's guaranteed capacity, and its limit of memory.
//!
//! The index is the records without their responses, and the rest of `max_bytes` is for bodies. A
//! claim has a `LEASE` of 60 s and a `LIFE` of an hour.

use std::cell::RefCell;
use std::rc::Rc;

use idempotency::clock::Timestamp;
use idempotency::config::WhenFull;
use idempotency::record::Reason;
use idempotency::record::codec::ResponseEncoder;
use idempotency::store::embedded::{Geometry, SharedDataStore, StoreEvents};
use idempotency::store::{ClaimReply, Store as _, StoreError, Write, WriteReply};
use simulation::Rng;
use simulation::contract::operation::{
    LEASE, LIFE, Operation, Reply, at, claim, complete, replayed, response, write,
};
use simulation::fake_cas::FakeCas;

use crate::{config, open, worker_on};

const CLAIMED: Reply = Reply::Claim(Ok(ClaimReply::Claimed { attempt: 1 }));
const FULL: Reply = Reply::Claim(Err(StoreError::Full));

fn fail() -> Write {
    Write::Fail {
        reason: Reason::Reset,
        failed_ttl: LIFE,
        error: None,
    }
}

#[test]
fn a_full_table_refuses_and_runs_nothing_again() {
    let mut store = open(&FakeCas::default(), &config(4, 1 << 20, WhenFull::Reject));
    for number in 0..4 {
        assert_eq!(claim(number, number).run(&mut store, at(0)), CLAIMED);
    }

    assert_eq!(claim(4, 4).run(&mut store, at(1)), FULL);

    // Existing records can still be read and finished.
    assert!(matches!(
        claim(0, 9).run(&mut store, at(1)),
        Reply::Claim(Ok(ClaimReply::InFlight { .. }))
    ));
    let kept = response(0, 10);
    assert_eq!(
        complete(0, 0, &kept).run(&mut store, at(1)),
        Reply::Write(Ok(WriteReply::Applied))
    );
    // A completed record makes no room, neither for a claim nor for a write that would create one.
    assert_eq!(claim(4, 4).run(&mut store, at(1)), FULL);
    assert_eq!(
        complete(5, 5, &kept).run(&mut store, at(1)),
        Reply::Write(Err(StoreError::Full))
    );

    // A release does.
    assert_eq!(
        write(1, 1, Write::Release).run(&mut store, at(1)),
        Reply::Write(Ok(WriteReply::Applied))
    );
    assert_eq!(claim(4, 4).run(&mut store, at(1)), CLAIMED);

    // Expired records make room.
    assert_eq!(claim(6, 6).run(&mut store, at(LIFE.as_secs())), CLAIMED);
}

#[test]
fn the_oldest_completed_record_makes_room_and_no_other() {
    let mut store = open(
        &FakeCas::default(),
        &config(6, 1 << 20, WhenFull::EvictCompleted),
    );
    for number in 0..6 {
        assert_eq!(claim(number, number).run(&mut store, at(number)), CLAIMED);
    }

    // Key 1 fails. Keys 4, 3 and 2 complete in that order, but age counts from the claim, so 2 is
    // the oldest. At `now`, the lease of key 0 has ended, and that of key 5 has not.
    let bodiless: Rc<[u8]> = ResponseEncoder::tombstone(204, []).unwrap().into();
    write(1, 1, fail()).run(&mut store, at(6));
    complete(4, 4, &response(4, 10)).run(&mut store, at(6));
    complete(3, 3, &bodiless).run(&mut store, at(7));
    complete(2, 2, &response(2, 10)).run(&mut store, at(8));

    let now = at(LEASE.as_secs() + 2);
    // Each new key evicts one record: 2, then 3, then 4. Those in `left` are still replayed.
    for (new, left) in [(12, vec![3, 4]), (13, vec![4]), (14, vec![])] {
        assert_eq!(claim(new, new).run(&mut store, now), CLAIMED);
        assert_eq!(
            store.take_events(),
            StoreEvents {
                evictions: 1,
                ..StoreEvents::default()
            }
        );
        for key in left {
            replayed(&claim(key, 9).run(&mut store, now));
        }
    }

    // Only live, failed and abandoned records are left, and none of them is evicted.
    assert_eq!(claim(15, 15).run(&mut store, now), FULL);
    assert!(matches!(
        claim(1, 9).run(&mut store, now),
        Reply::Claim(Ok(ClaimReply::Failed { .. }))
    ));
    assert!(matches!(
        claim(5, 9).run(&mut store, now),
        Reply::Claim(Ok(ClaimReply::InFlight { .. }))
    ));
    assert_eq!(
        claim(0, 9).run(&mut store, now),
        Reply::Claim(Ok(ClaimReply::Claimed { attempt: 2 }))
    );
}

#[test]
fn a_response_without_room_is_a_tombstone_with_its_location() {
    let index = Geometry::for_records(8).index_bytes();
    let mut store = open(
        &FakeCas::default(),
        &config(8, index + 1_000, WhenFull::Reject),
    );

    // The 1,000 bytes for bodies hold one response of 700, and not two.
    for (key, length, expected) in [
        (1, 700, WriteReply::Applied),
        (2, 700, WriteReply::AppliedAsTombstone),
    ] {
        claim(key, key).run(&mut store, at(0));
        assert_eq!(
            complete(key, key, &response(key, length)).run(&mut store, at(0)),
            Reply::Write(Ok(expected))
        );
    }

    assert_eq!(
        replayed(&claim(1, 9).run(&mut store, at(1))).1,
        Some(vec![1; 700])
    );
    assert_eq!(
        replayed(&claim(2, 9).run(&mut store, at(1))),
        (201, None, Some(b"/payments/1".to_vec()))
    );
    assert_eq!(
        store.take_events(),
        StoreEvents {
            tombstones: 1,
            ..StoreEvents::default()
        }
    );

    assert_later_tombstones_lose_their_location(&mut store);
    assert_an_expired_body_frees_its_room(&mut store);
}

/// Five more tombstones follow. Once there is no room for a `location`, only the status is kept.
fn assert_later_tombstones_lose_their_location(store: &mut SharedDataStore<FakeCas>) {
    let mut without_location = 0;
    for key in 3..8 {
        claim(key, key).run(store, at(1));
        complete(key, key, &response(key, 700)).run(store, at(1));
        let (status, body, location) = replayed(&claim(key, 9).run(store, at(1)));
        assert_eq!((status, body), (201, None));
        without_location += usize::from(location.is_none());
    }
    assert!(without_location > 0);
}

/// After an hour, the body of key 1 has expired, so a new one of that size is kept.
fn assert_an_expired_body_frees_its_room(store: &mut SharedDataStore<FakeCas>) {
    let now = at(LIFE.as_secs());
    claim(11, 11).run(store, now);
    let reply = complete(11, 11, &response(11, 700)).run(store, now);
    assert_eq!(reply, Reply::Write(Ok(WriteReply::Applied)));
}

#[test]
fn the_oldest_bodies_make_room_and_their_keys_are_not_run_again() {
    let index = Geometry::for_records(2_000).index_bytes();
    let config = config(2_000, index + 10_000, WhenFull::EvictCompleted);
    let cas = FakeCas::default();
    let mut store = open(&cas, &config);
    // The table has many buckets, so room must be taken from other buckets than a body's own.
    assert!(store.geometry().buckets() > 30);

    // 200 responses of 1,000 bytes pass through room for 10,000.
    for key in 0..200 {
        claim(key, key).run(&mut store, at(key));
        let reply = complete(key, key, &response(key, 1_000)).run(&mut store, at(key));
        assert_eq!(reply, Reply::Write(Ok(WriteReply::Applied)), "{key}");
        assert!(cas.bytes() <= config.max_bytes);
    }

    // Every key is still replayed. Seven to nine have their bodies, and not ten, because each is
    // stored with its headers and the name of its record.
    let mut bodies = 0;
    for key in 0..200 {
        let (status, body, _) = replayed(&claim(key, 999).run(&mut store, at(200)));
        assert_eq!(status, 201);
        bodies += usize::from(body.is_some());
    }
    assert!((7..=9).contains(&bodies), "{bodies}");
    let events = store.take_events();
    assert_eq!((events.evictions, events.tombstones), (0, 0));
    assert_eq!(events.evicted_bodies, 200 - bodies as u64);

    // A response of twice the room becomes a tombstone, and evicts at most one body.
    claim(300, 300).run(&mut store, at(201));
    let reply = complete(300, 300, &response(1, 20_000)).run(&mut store, at(201));
    assert_eq!(reply, Reply::Write(Ok(WriteReply::AppliedAsTombstone)));
    assert!(store.take_events().evicted_bodies <= 1);
}

/// One of 60 keys and 6 owners: 40 % claims, 40 % completions, and the rest failures and releases.
fn random_operation(random: &mut Rng) -> Operation {
    let (key, owner) = (random.next() % 60, random.next() % 6);
    match random.next() % 10 {
        0..4 => claim(key, owner),
        4..8 => {
            let length = [10, 300, 3_000, 9_000][random.below(4)];
            complete(key, owner, &response(owner, length))
        }
        8 => write(key, owner, fail()),
        _ => write(key, owner, Write::Release),
    }
}

/// The bytes of all stored responses. Their names in the host contain `:s`.
fn bytes_of_bodies(cas: &FakeCas) -> u64 {
    let names = cas.names().into_iter().filter(|name| name.contains(":s"));
    names
        .filter_map(|name| Some(cas.get(&name)?.len() as u64))
        .sum()
}

/// `make test` leaves these tests to `make test-rest`, because of their sizes.
mod large {
    use super::*;

    /// Buckets reserve room for bodies in advance. When room is scarce, they must give back what
    /// they don't use, so that bodies fill at least 95 % of it.
    #[test]
    fn a_table_without_room_is_full_of_bodies() {
        const BUDGET: u64 = 1_500_000;
        for when_full in [WhenFull::Reject, WhenFull::EvictCompleted] {
            let config = config(
                4_000,
                Geometry::for_records(4_000).index_bytes() + BUDGET,
                when_full,
            );
            let cas = FakeCas::default();
            let mut stores = [open(&cas, &config), open(&cas, &config)];
            let mut random = Rng::new(1);

            let mut least = BUDGET;
            for key in 0..12_000 {
                let store = &mut stores[random.below(2)];
                // 200 requests a second live for 10 s, with 1,500 bytes on average: twice `BUDGET`.
                let now = Timestamp::from_millis(1_000_000 + 5 * key);
                let Operation::Claim(mut wanted) = claim(key, key) else {
                    unreachable!()
                };
                wanted.terms.record_ttl = std::time::Duration::from_secs(10);
                assert_eq!(Operation::Claim(wanted).run(store, now), CLAIMED);

                let response = response(key, 200 + random.below(2_600));
                let write_down = Write::Complete {
                    response,
                    record_ttl: std::time::Duration::from_secs(10),
                };
                write(key, key, write_down).run(store, now);

                // After 20 s, the table has long been full. From then on, every 50th key is a
                // sample.
                if key > 4_000 && key.is_multiple_of(50) {
                    least = least.min(bytes_of_bodies(&cas));
                }
            }

            assert!(
                least >= BUDGET / 100 * 95,
                "{when_full:?}: {least} of {BUDGET}"
            );
            assert!(cas.peak_bytes() <= config.max_bytes);
        }
    }

    // The keys of three records that no flood may evict.
    const ALIVE: u64 = u64::MAX;
    const ABANDONED: u64 = u64::MAX - 1;
    const FAILED: u64 = u64::MAX - 2;

    /// Adds a record whose lease lasts, one whose lease will end, and a failed one.
    fn add_three_open_records(store: &mut SharedDataStore<FakeCas>) {
        let beyond_the_test = std::time::Duration::from_secs(1 << 20);
        // A claim whose record outlives the test.
        let keeping = |key: u64| {
            let Operation::Claim(mut keeping) = claim(key, key) else {
                unreachable!()
            };
            keeping.terms.record_ttl = beyond_the_test;
            keeping
        };

        let mut alive = keeping(ALIVE);
        alive.terms.lock_ttl = beyond_the_test;
        for keeping in [alive, keeping(ABANDONED), keeping(FAILED)] {
            assert_eq!(Operation::Claim(keeping).run(store, at(0)), CLAIMED);
        }
        let failure = Write::Fail {
            reason: Reason::Reset,
            failed_ttl: beyond_the_test,
            error: None,
        };
        write(FAILED, FAILED, failure).run(store, at(0));
    }

    /// Claims the three keys again, after the floods and after the lease of `ABANDONED` has ended.
    fn assert_the_three_records_remain(store: &mut SharedDataStore<FakeCas>) {
        let now = at(2_000);
        let alive = claim(ALIVE, 1).run(store, now);
        assert!(
            matches!(alive, Reply::Claim(Ok(ClaimReply::InFlight { .. }))),
            "{alive:?}"
        );
        let failed = claim(FAILED, 1).run(store, now);
        assert!(
            matches!(failed, Reply::Claim(Ok(ClaimReply::Failed { .. }))),
            "{failed:?}"
        );
        let takeover = claim(ABANDONED, 1).run(store, now);
        assert_eq!(
            takeover,
            Reply::Claim(Ok(ClaimReply::Claimed { attempt: 2 }))
        );
    }

    /// Two floods claim and complete 42,000 keys in a table of 512, one key in eight with a body.
    #[test]
    fn a_flood_of_keys_leaves_what_it_found() {
        let config = config(512, 1 << 20, WhenFull::EvictCompleted);
        let cas = FakeCas::default();
        let mut store = open(&cas, &config);
        let geometry = *store.geometry();
        let (body, bare): (_, Rc<[u8]>) = (
            response(7, 500),
            ResponseEncoder::tombstone(204, []).unwrap().into(),
        );

        add_three_open_records(&mut store);

        // Returns the host's keys and bytes afterwards, and the store's events.
        let mut flood = |from: u64, keys: u64| {
            for key in from..from + keys {
                assert_eq!(claim(key, key).run(&mut store, at(key / 1_000)), CLAIMED);
                let kept = if key.is_multiple_of(8) { &body } else { &bare };
                let reply = complete(key, key, kept).run(&mut store, at(key / 1_000));
                assert_eq!(reply, Reply::Write(Ok(WriteReply::Applied)));
            }
            (cas.keys(), cas.bytes(), store.take_events())
        };

        let (keys, bytes, events) = flood(0, 30_000);
        println!("after the first flood: {keys} host keys, {bytes} bytes, {events:?}");
        // All of the 30,000 were evicted, except those that the table still holds.
        assert!(events.evictions > 28_000);
        assert!(keys as u64 <= geometry.host_keys() && cas.peak_bytes() <= config.max_bytes);

        // A second flood adds no key to the host, and changes its bytes by less than a tenth.
        let (keys_again, bytes_again, _) = flood(30_000, 12_000);
        println!("after a second flood: {keys_again} host keys, {bytes_again} bytes");
        assert_eq!(keys_again, keys);
        assert!(bytes_again.abs_diff(bytes) < bytes / 10 && cas.peak_bytes() <= config.max_bytes);

        assert_the_three_records_remain(&mut store);
    }

    #[test]
    fn max_records_live_records_fit() {
        for max_records in [1, 4, 64, 1_000, 20_000, 131_072] {
            let cas = FakeCas::default();
            let mut store = open(&cas, &config(max_records, 1 << 30, WhenFull::Reject));
            for number in 0..u64::from(max_records) {
                assert_eq!(
                    claim(number, number).run(&mut store, at(0)),
                    CLAIMED,
                    "{number} of {max_records}"
                );
            }

            let geometry = *store.geometry();
            let ways = u64::from(geometry.buckets()) * u64::from(geometry.ways());
            println!(
                "max_records {max_records}: {geometry}, {ways} ways, {} index bytes",
                geometry.index_bytes()
            );
            assert!(cas.bytes() <= geometry.index_bytes());
        }
    }

    /// Four workers interleave and crash at arbitrary steps, and the host never exceeds its byte
    /// limit.
    #[test]
    fn bytes_stay_within_max_bytes_under_load() {
        for seed in 0..40 {
            let mut random = Rng::new(seed);
            let when_full = if seed % 2 == 0 {
                WhenFull::Reject
            } else {
                WhenFull::EvictCompleted
            };
            let max_records = [8, 64, 300, 20_000][seed as usize / 2 % 4];
            let config = config(
                max_records,
                Geometry::for_records(max_records).index_bytes() + 20_000,
                when_full,
            );
            let cas = FakeCas::default();
            let handles: Vec<FakeCas> = (0..4).map(|_| cas.another_worker()).collect();
            let workers: Vec<_> = handles
                .iter()
                .map(|handle| Rc::new(RefCell::new(worker_on(handle, &config))))
                .collect();

            let (mut now, mut applied) = (1_000_000u64, 0);
            for _ in 0..1_500 {
                now += random.next() % 40_000;
                let moment = Timestamp::from_millis(now);
                let first = random.below(4);
                let second = (first + 1 + random.below(3)) % 4;
                let (operation, other) =
                    (random_operation(&mut random), random_operation(&mut random));

                // The first worker may die at some step. At another, the second runs a whole
                // operation.
                let handle = &handles[first];
                handle.reset();
                if random.one_in(8) {
                    handle.die_at(random.below(12));
                }
                let (worker, steps) = (Rc::clone(&workers[second]), random.below(20));
                handles[second].reset();
                handle.after_steps(steps, move || {
                    drop(other.run(&mut *worker.borrow_mut(), moment))
                });

                let reply = operation.run(&mut *workers[first].borrow_mut(), moment);
                applied += u64::from(reply == Reply::Write(Ok(WriteReply::Applied)));
                let bytes = cas.peak_bytes();
                assert!(
                    bytes <= config.max_bytes,
                    "seed {seed}: {bytes} of {}",
                    config.max_bytes
                );
                assert!(cas.keys() as u64 <= Geometry::for_records(max_records).host_keys());
            }

            // Some of the 1,500 operations must have written, or the limits were never tested.
            assert!(applied > 100, "seed {seed}: {applied}");
        }
    }
}

//! One caller against the table that all callers share. The attacker knows the code and the
//! configuration, but not the table's seed.
//!
//! The embedded table puts each record into a bucket of limited size, by a hash with a secret seed.
//! Aimed keys are those that would share the victim's bucket without that seed. `flood_with_…` and
//! `run_and_retry` themselves assert that the victim's requests run and are replayed.

use idempotency::config::{SharedDataConfig, WhenFull};
use idempotency::request::key::StoreKey;
use idempotency::store::ClaimReply;
use idempotency::store::embedded::SharedDataStore;
use simulation::contract::callers::{
    VICTIMS_KEYS, by, flood_with_answers, flood_with_keys, run_and_retry,
};
use simulation::contract::operation::{Operation, Reply, at, claim};
use simulation::fake_cas::FakeCas;

use crate::{config, open};

/// How many keys the attacker sends in a flood. `IDEMPOTENCY_ATTACK_TRIES` sets another number.
fn tries() -> u64 {
    std::env::var("IDEMPOTENCY_ATTACK_TRIES").map_or(4_000, |tries| tries.parse().unwrap())
}

/// Copies the last 16 bytes of `target` into the operation's key. Version 0.1.0 chose a record's
/// bucket by those bytes, so there the two keys would share a bucket.
fn aimed_at(target: &StoreKey, operation: Operation) -> Operation {
    let mut bytes = *operation.key().bytes();
    bytes[16..].copy_from_slice(&target.bytes()[16..]);
    let key = StoreKey::from_bytes(bytes).with_caller(operation.key().caller());
    operation.on(key)
}

/// A table of 2,000 records and 8 MiB, as the floods expect it.
fn table(when_full: WhenFull) -> SharedDataConfig {
    config(2_000, 8 << 20, when_full)
}

#[test]
fn a_flood_of_aimed_keys_neither_drops_a_record_nor_keeps_another_caller_out() {
    let target = *claim(VICTIMS_KEYS, 0).key();
    for when_full in [WhenFull::EvictCompleted, WhenFull::Reject] {
        let mut store = open(&FakeCas::default(), &table(when_full));
        flood_with_keys(&mut store, when_full, tries(), |operation| {
            aimed_at(&target, operation)
        });
    }
}

/// An attacker with many accounts has many shares, but cannot target one bucket.
#[test]
fn aimed_keys_of_many_accounts_are_spread_over_the_table() {
    let target = *claim(VICTIMS_KEYS, 0).key();
    let mut store = open(
        &FakeCas::default(),
        &config(131_072, 128 << 20, WhenFull::Reject),
    );
    // Each claim has a caller of its own, from number 10 on, which is not the victim's.
    for number in 0..1_000 {
        let claimed =
            aimed_at(&target, by(number + 10, claim(number, number))).run(&mut store, at(1));
        assert_eq!(
            claimed,
            Reply::Claim(Ok(ClaimReply::Claimed { attempt: 1 })),
            "{number}"
        );
    }

    // The victim's first key is the target, and it still has room.
    let (first_key, body_bytes) = (0, 100);
    run_and_retry(&mut store, first_key, body_bytes);
}

#[test]
fn large_answers_of_one_caller_leave_room_for_the_others() {
    for when_full in [WhenFull::EvictCompleted, WhenFull::Reject] {
        flood_with_answers(&mut open(&FakeCas::default(), &table(when_full)));
    }
}

/// Each worker proposes a seed of its own, and all must use the one that was written first.
#[test]
fn workers_that_open_a_table_at_once_place_records_alike() {
    let cas = FakeCas::default();
    let (other_worker, mut is_first_write) = (cas.another_worker(), true);
    let settings = table(WhenFull::Reject);
    let other_settings = settings.clone();
    // Just before the worker with seed 2 writes the table, one with seed 1 opens it and claims key
    // 1.
    cas.before_each_step(move |step, _| {
        if step == simulation::fake_cas::Step::Swap && std::mem::take(&mut is_first_write) {
            let mut store =
                SharedDataStore::open(other_worker.clone(), "n", &other_settings, [1; 16]).unwrap();
            claim(1, 1).run(&mut store, at(0));
        }
    });
    let mut store = SharedDataStore::open(cas.clone(), "n", &settings, [2; 16]).unwrap();
    // This removes the hook above.
    cas.reset();

    // A worker with seed 3 opens the table later. The workers with seeds 2 and 3 both find the
    // claim.
    let mut reopened = SharedDataStore::open(cas, "n", &settings, [3; 16]).unwrap();
    for store in [&mut store, &mut reopened] {
        let reply = claim(1, 2).run(store, at(0));
        assert!(
            matches!(reply, Reply::Claim(Ok(ClaimReply::InFlight { .. }))),
            "{reply:?}"
        );
    }
}

/// 0.1.0 placed records without a seed. Its tables are refused, so that no key runs again.
#[test]
fn a_table_of_an_earlier_version_is_refused() {
    let cas = FakeCas::default();
    // The value that describes a table: `IDMG`, the format's version 1, and four sizes of the
    // table. The old version is what matters here.
    let made_by_0_1_0 = [
        &b"IDMG"[..],
        &[1, 18, 64, 1, 1_000].map(u32::to_le_bytes).concat(),
    ]
    .concat();
    cas.overwrite("idem:n:geometry", &made_by_0_1_0);
    let error =
        SharedDataStore::open(cas.clone(), "n", &table(WhenFull::Reject), [1; 16]).unwrap_err();
    assert!(
        error
            .to_string()
            .contains("restart Envoy, or choose a new `namespace`"),
        "{error}"
    );
    assert_eq!(cas.get("idem:n:geometry"), Some(made_by_0_1_0));
}

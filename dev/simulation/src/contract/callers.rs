//! Caller isolation tests that every embedded store must pass.

use idempotency::config::WhenFull;
use idempotency::record::Reason;
use idempotency::request::caller::Caller;
use idempotency::store::{ClaimReply, Store, StoreError, Write, WriteReply};

use super::operation::{LIFE, Operation, Reply, at, claim, complete, replayed, response, write};

const ATTACKER: u64 = 1;
const VICTIM: u64 = 2;
/// Greater than any key number of the attacker.
pub const VICTIMS_KEYS: u64 = 1 << 32;

/// Assigns the operation to `caller`.
pub fn by(caller: u64, operation: Operation) -> Operation {
    let key = operation.key().with_caller(Caller::from_number(caller));
    operation.on(key)
}

/// A request of the victim's runs, and its retry gets the replay.
pub fn run_and_retry(store: &mut dyn Store, number: u64, length: usize) {
    let number = VICTIMS_KEYS + number;
    let first = by(VICTIM, claim(number, number)).run(store, at(1));
    assert_eq!(
        first,
        Reply::Claim(Ok(ClaimReply::Claimed { attempt: 1 })),
        "{number}"
    );
    let saved = by(VICTIM, complete(number, number, &response(VICTIM, length))).run(store, at(1));
    assert_eq!(saved, Reply::Write(Ok(WriteReply::Applied)), "{number}");
    assert_replayed(store, number, length);
}

/// Asserts that a retry of the victim's gets its own body of `length` bytes.
fn assert_replayed(store: &mut dyn Store, number: u64, length: usize) {
    let retry = by(VICTIM, claim(number, number + 1)).run(store, at(2));
    assert_eq!(
        replayed(&retry).1,
        Some(vec![VICTIM as u8; length]),
        "{number}"
    );
}

/// Claims `tries` new keys, each transformed by `aim`. The table fits 2,000 records.
pub fn flood_with_keys(
    store: &mut dyn Store,
    when_full: WhenFull,
    tries: u64,
    aim: impl Fn(Operation) -> Operation,
) {
    run_and_retry(store, 0, 100);

    let mut refused = 0;
    for number in 0..tries {
        let attack = |operation| aim(by(ATTACKER, operation));
        let claimed = attack(claim(number, number)).run(store, at(1));
        refused += u64::from(claimed == Reply::Claim(Err(StoreError::OverShare)));

        // Completed records may be evicted, failed ones never.
        let end = match when_full {
            WhenFull::EvictCompleted => complete(number, number, &response(ATTACKER, 100)),
            WhenFull::Reject => write(
                number,
                number,
                Write::Fail {
                    reason: Reason::Status(500),
                    failed_ttl: LIFE,
                    error: None,
                },
            ),
        };
        if claimed == Reply::Claim(Ok(ClaimReply::Claimed { attempt: 1 })) {
            attack(end).run(store, at(1));
        }

        if number % (tries / 200) == 0 {
            run_and_retry(store, 1 + number, 100);
        }
    }

    assert_replayed(store, VICTIMS_KEYS, 100);
    assert_eq!(refused > 0, when_full == WhenFull::Reject, "{refused}");
}

/// Stores several times the table's capacity of 8 MiB.
pub fn flood_with_answers(store: &mut dyn Store) {
    for number in 0..600 {
        by(ATTACKER, claim(number, number)).run(store, at(0));
        by(
            ATTACKER,
            complete(number, number, &response(ATTACKER, 50_000)),
        )
        .run(store, at(0));
    }

    for number in 0..200 {
        run_and_retry(store, number, 1_000);
    }
    for number in 0..200 {
        assert_replayed(store, VICTIMS_KEYS + number, 1_000);
    }
}

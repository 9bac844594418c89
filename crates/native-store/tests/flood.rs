//! Measures the native embedded store under a million keys. It runs alone because it measures memory.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs,
    reason = "a test ends by panicking"
)]

use idempotency::config::{MIN_BYTES_PER_RECORD, SharedDataConfig, WhenFull};
use idempotency::record::codec::EMPTY;
use idempotency::request::caller::Caller;
use idempotency::store::{ClaimReply, Store as _, Write, WriteReply};
use idempotency_native_store::table::TableStore;
use simulation::contract::operation::{self, Operation, Reply, at, claim, complete};

const KEYS: u64 = 1_000_000;
const MAX_RECORDS: u32 = 100_000;
/// The bytes of a record beside its counted response: key, fingerprint, owner, caller, attempt and
/// two times, and the response's status and lengths.
const FIELDS: u64 = 32 + 32 + 16 + 8 + 4 + 8 + 8 + EMPTY as u64;

/// The memory of this process. The second number of `statm` counts its pages.
fn resident_bytes() -> u64 {
    let sizes = std::fs::read_to_string("/proc/self/statm").unwrap();
    sizes.split(' ').nth(1).unwrap().parse::<u64>().unwrap() * 4_096
}

/// Gives the operation to one of a thousand callers.
fn by_caller(number: u64, operation: Operation) -> Operation {
    let key = operation
        .key()
        .of_caller(Caller::from_number(1 + number % 1_000));
    operation.on(key)
}

/// `make test-rest` leaves these tests to `make test-repeats`, because they take longest.
mod longest {
    use super::*;

    #[test]
    fn a_million_keys_fill_the_table_and_no_more() {
        // Every record gets this response, and `max_bytes` has room for exactly a full table.
        let Write::Complete { response: kept, .. } = testkit::record::completion(&[b'x'; 200])
        else {
            panic!()
        };
        let bytes = u64::from(MAX_RECORDS) * (MIN_BYTES_PER_RECORD + kept.len() as u64);
        let settings = SharedDataConfig {
            namespace: None,
            max_records: MAX_RECORDS,
            max_bytes: bytes,
            when_full: WhenFull::EvictCompleted,
        };
        let mut store = TableStore::open("flood", &settings);

        // The first tenth of a full table stays in flight, and all later keys complete.
        let running = u64::from(MAX_RECORDS) / 10;
        let before = resident_bytes();

        // `claim` and `complete` take the numbers of a key and an owner, and `at` a time in
        // seconds.
        for key in 0..KEYS {
            let claimed = by_caller(key, claim(key, key)).run(&mut store, at(0));
            assert_eq!(
                claimed,
                Reply::Claim(Ok(ClaimReply::Claimed { attempt: 1 })),
                "{key}"
            );
            if key >= running {
                let saved = by_caller(key, complete(key, key, &kept)).run(&mut store, at(0));
                assert_eq!(saved, Reply::Write(Ok(WriteReply::Applied)), "{key}");
            }
            let (records, bytes) = store.usage();
            assert!(
                records <= settings.max_records.into()
                    && bytes + MIN_BYTES_PER_RECORD * records <= settings.max_bytes
            );
        }

        let (records, bytes) = store.usage();
        let (resident, held) = (resident_bytes() - before, records * FIELDS + bytes);
        println!(
            "{records} records hold {held} bytes and take {resident}; {:?}",
            store.take_events()
        );

        // The table is at least 98 % full.
        assert!(records * 100 >= u64::from(MAX_RECORDS) * 98, "{records}");
        // The index and the allocator add less than a third to the payload.
        assert!(resident * 10 <= held * 13, "{resident} for {held}");

        // No in-flight record was evicted.
        for key in 0..running {
            let again = by_caller(key, claim(key, KEYS)).run(&mut store, at(1));
            assert!(
                matches!(again, Reply::Claim(Ok(ClaimReply::InFlight { .. }))),
                "{key}: {again:?}"
            );
        }

        // Expired records are removed before any eviction.
        for key in KEYS..KEYS + records * 9 / 10 {
            by_caller(key, claim(key, key)).run(&mut store, at(operation::LIFE.as_secs()));
            by_caller(key, complete(key, key, &kept))
                .run(&mut store, at(operation::LIFE.as_secs()));
        }
        assert_eq!(store.take_events().evictions, 0);
    }
}

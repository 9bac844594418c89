//! The native module's embedded store stays within its limits under a million keys.
//!
//! The test has a process of its own, because it measures memory.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs,
    reason = "a test ends by panicking"
)]

use std::rc::Rc;

use idempotency::config::{MIN_BYTES_PER_RECORD, SharedDataConfig, WhenFull};
use idempotency::record::codec::EMPTY;
use idempotency::request::caller::Caller;
use idempotency::store::{ClaimReply, Store as _, Write, WriteReply};
use idempotency_native_table::table::TableStore;
use simulation::contract::operation::{self, Operation, Reply, at, claim, complete};

const KEYS: u64 = 1_000_000;
const MAX_RECORDS: u32 = 100_000;
/// The keys below this number are claimed, and never completed.
const RUNNING: u64 = MAX_RECORDS as u64 / 10;
const PAGE_BYTES: u64 = 4_096;
/// The bytes of a record beside its counted response: key, fingerprint, owner, caller, attempt and
/// two times, and the response's status and lengths.
const FIELDS: u64 = 32 + 32 + 16 + 8 + 4 + 8 + 8 + EMPTY as u64;

/// The memory of this process. The second number of `statm` counts its pages.
fn resident_bytes() -> u64 {
    let sizes = std::fs::read_to_string("/proc/self/statm").unwrap();
    sizes.split(' ').nth(1).unwrap().parse::<u64>().unwrap() * PAGE_BYTES
}

/// Gives the operation to one of a thousand callers.
fn by_caller(number: u64, operation: Operation) -> Operation {
    let key = operation
        .key()
        .with_caller(Caller::from_number(1 + number % 1_000));
    operation.on(key)
}

/// Claims all keys, and completes those from `RUNNING` on. The limits must hold after each.
fn flood(store: &mut TableStore, settings: &SharedDataConfig, response: &Rc<[u8]>) {
    for key in 0..KEYS {
        let claimed = by_caller(key, claim(key, key)).run(store, at(0));
        assert_eq!(
            claimed,
            Reply::Claim(Ok(ClaimReply::Claimed { attempt: 1 })),
            "{key}"
        );
        if key >= RUNNING {
            let saved = by_caller(key, complete(key, key, response)).run(store, at(0));
            assert_eq!(saved, Reply::Write(Ok(WriteReply::Applied)), "{key}");
        }

        let (records, response_bytes) = store.usage();
        assert!(
            records <= settings.max_records.into()
                && response_bytes + MIN_BYTES_PER_RECORD * records <= settings.max_bytes
        );
    }
}

fn assert_running_keys_were_not_evicted(store: &mut TableStore) {
    let new_owner = KEYS;
    for key in 0..RUNNING {
        let again = by_caller(key, claim(key, new_owner)).run(store, at(1));
        assert!(
            matches!(again, Reply::Claim(Ok(ClaimReply::InFlight { .. }))),
            "{key}: {again:?}"
        );
    }
}

/// Stores this many new keys at the time when the completed records expire.
fn refill_after_expiry(store: &mut TableStore, count: u64, response: &Rc<[u8]>) {
    let expiry = at(operation::LIFE.as_secs());
    for key in KEYS..KEYS + count {
        by_caller(key, claim(key, key)).run(store, expiry);
        by_caller(key, complete(key, key, response)).run(store, expiry);
    }
}

/// `make test-rest` leaves these tests to `make test-repeats`, because they take longest.
mod longest {
    use super::*;

    /// The checks share one table, because filling it takes long.
    #[test]
    fn a_million_keys_fill_the_table_and_no_more() {
        // Every record gets this response, and `max_bytes` has room for exactly a full table.
        let Write::Complete { response: kept, .. } = testkit::record::completion(&[b'x'; 200])
        else {
            panic!()
        };
        let max_bytes = u64::from(MAX_RECORDS) * (MIN_BYTES_PER_RECORD + kept.len() as u64);
        let settings = SharedDataConfig {
            namespace: None,
            max_records: MAX_RECORDS,
            max_bytes,
            when_full: WhenFull::EvictCompleted,
        };
        let mut store = TableStore::open("flood", &settings);

        let before = resident_bytes();
        flood(&mut store, &settings, &kept);
        let (records, response_bytes) = store.usage();
        let resident = resident_bytes() - before;
        let payload = records * FIELDS + response_bytes;

        // This also sets the count of evictions back to zero, for the last check.
        let events = store.take_events();
        println!("{records} records hold {payload} bytes and take {resident}; {events:?}");

        // The table is at least 98 % full.
        assert!(records * 100 >= u64::from(MAX_RECORDS) * 98, "{records}");
        // The index and the allocator add at most 30 % to the payload.
        assert!(resident * 10 <= payload * 13, "{resident} for {payload}");
        assert_running_keys_were_not_evicted(&mut store);

        // Nine tenths of the records are completed. Once they expire, as many new ones fit without
        // an eviction.
        refill_after_expiry(&mut store, records * 9 / 10, &kept);
        assert_eq!(store.take_events().evictions, 0);
    }
}

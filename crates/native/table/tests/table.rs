//! The embedded store of the native module: the contract of all stores, and what it does when full.
//!
//! Each possible record reserves `MIN_BYTES_PER_RECORD`, and responses share the remaining bytes.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs,
    reason = "a test ends by panicking"
)]

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::config::{MIN_BYTES_PER_RECORD, OnAbandoned, SharedDataConfig, WhenFull};
use idempotency::record::codec::{ResponseEncoder, StoredResponse};
use idempotency::record::{ClaimTerms, Owner};
use idempotency::request::fingerprint::Fingerprint;
use idempotency::request::key::StoreKey;
use idempotency::store::{Claim, ClaimRef, ClaimReply, Store, StoreError, Write, WriteReply};
use idempotency_native_table::table::TableStore;
use simulation::contract::callers;
use simulation::contract::operation::{Reply, at, claim, complete, response};
use simulation::contract::suite::{self, Subject};

/// How long a record lives.
const LIFE: Duration = Duration::from_secs(3_600);

/// Opens workers on a new table.
fn open<const N: usize>(max_records: u32, max_bytes: u64, when_full: WhenFull) -> [TableStore; N] {
    static OPENED: AtomicU64 = AtomicU64::new(0);
    let namespace = format!("{}", OPENED.fetch_add(1, Ordering::Relaxed));
    let settings = SharedDataConfig {
        namespace: None,
        max_records,
        max_bytes,
        when_full,
    };
    std::array::from_fn(|_| TableStore::open(&namespace, &settings))
}

/// What a completed record has kept of its response.
#[derive(Debug, PartialEq)]
struct Kept {
    status: u16,
    body_bytes: Option<usize>,
    headers: usize,
}

impl Kept {
    /// All of the response that `Workers::complete` stores.
    fn whole(body_bytes: usize) -> Self {
        Self {
            status: 201,
            body_bytes: Some(body_bytes),
            headers: 1,
        }
    }

    fn tombstone_with_headers(headers: usize) -> Self {
        Self {
            status: 201,
            body_bytes: None,
            headers,
        }
    }
}

/// Two workers that alternate on a new table.
struct Workers {
    workers: [TableStore; 2],
    turn: usize,
    now: Timestamp,
}

impl Workers {
    fn open(max_records: u32, max_bytes: u64, when_full: WhenFull) -> Self {
        let workers = open(max_records, max_bytes, when_full);
        Self {
            workers,
            turn: 0,
            now: Timestamp::from_millis(1_000),
        }
    }

    fn next(&mut self) -> &mut TableStore {
        self.turn += 1;
        &mut self.workers[self.turn % 2]
    }

    /// Claims the key with this number, for the owner with that number.
    fn claim_key(&mut self, key: u32, owner: u8) -> Result<ClaimReply, StoreError> {
        self.claim(&claim_with_lease(key, owner, LIFE / 2))
    }

    /// Completes this owner's claim with a 201 that has one header, and a body of `body` bytes.
    fn complete(&mut self, key: u32, owner: u8, body: usize) -> Result<WriteReply, StoreError> {
        let mut encoder =
            ResponseEncoder::begin(201, [(&b"location"[..], &b"/1"[..])], None).unwrap();
        encoder.push(&vec![b'x'; body]);
        let write = Write::Complete {
            response: encoder.finish().into(),
            record_ttl: LIFE,
        };
        self.write(&claim_ref(key, owner), &write)
    }

    /// What a retry of this completed key gets.
    fn kept(&mut self, key: u32) -> Kept {
        let new_owner = 0xff;
        let reply = self.claim_key(key, new_owner).unwrap();
        let ClaimReply::Completed { response, .. } = reply else {
            panic!("{key}: {reply:?}")
        };
        let response = StoredResponse::decode(&response).unwrap();
        Kept {
            status: response.status,
            body_bytes: response.body.map(<[u8]>::len),
            headers: response.headers.len(),
        }
    }
}

/// The claim of this owner. The number goes into both ends of the store key, as in a hash.
fn claim_ref(key: u32, owner: u8) -> ClaimRef {
    let mut bytes = [0; 32];
    bytes[..4].copy_from_slice(&key.to_le_bytes());
    bytes[31] = key.wrapping_mul(37).to_le_bytes()[0];
    let (key, owner) = (StoreKey::from_bytes(bytes), Owner::from_bytes([owner; 16]));
    ClaimRef {
        key,
        owner,
        fingerprint: Fingerprint::from_bytes([1; 32]),
        attempt: 1,
    }
}

fn claim_with_lease(key: u32, owner: u8, lock_ttl: Duration) -> Claim {
    let holder = claim_ref(key, owner);
    Claim {
        key: holder.key,
        terms: ClaimTerms {
            owner: holder.owner,
            fingerprint: holder.fingerprint,
            lock_ttl,
            record_ttl: LIFE,
            on_abandoned: OnAbandoned::Takeover,
        },
        provenance: Default::default(),
        mark: None,
    }
}

impl Subject for Workers {
    fn claim(&mut self, claim: &Claim) -> Result<ClaimReply, StoreError> {
        let now = self.now;
        self.next().claim(claim, now)
    }

    fn write(&mut self, claim_ref: &ClaimRef, write: &Write) -> Result<WriteReply, StoreError> {
        let now = self.now;
        self.next().write(claim_ref, write, now)
    }

    fn advance(&mut self, by: Duration) {
        self.now = self.now.after(by);
    }
}

#[test]
fn the_table_keeps_the_contract() {
    for when_full in [WhenFull::Reject, WhenFull::EvictCompleted] {
        let mut workers = Workers::open(1_000, 64 << 20, when_full);

        // The later rounds meet a table that has been used.
        for _ in 0..3 {
            suite::run_all(&mut workers);
        }
    }
}

#[test]
fn a_full_table_refuses_new_keys_until_a_record_expires() {
    let mut workers = Workers::open(100, 1 << 20, WhenFull::Reject);
    for key in 0..100 {
        assert_eq!(
            workers.claim_key(key, 1),
            Ok(ClaimReply::Claimed { attempt: 1 })
        );
        assert_eq!(workers.complete(key, 1, 10), Ok(WriteReply::Applied));
    }

    assert_eq!(workers.claim_key(100, 1), Err(StoreError::Full));
    // An earlier key is still replayed.
    assert_eq!(workers.kept(7), Kept::whole(10));

    workers.advance(LIFE);
    for key in 100..200 {
        assert_eq!(
            workers.claim_key(key, 1),
            Ok(ClaimReply::Claimed { attempt: 1 })
        );
    }
    assert_eq!(workers.claim_key(200, 1), Err(StoreError::Full));
}

#[test]
fn evict_completed_evicts_completed_records_but_never_running_ones() {
    let mut workers = Workers::open(100, 1 << 20, WhenFull::EvictCompleted);

    // The first 50 keys stay in flight.
    for key in 0..50 {
        workers.claim_key(key, 1).unwrap();
    }

    for key in 50..5_000 {
        assert_eq!(
            workers.claim_key(key, 1),
            Ok(ClaimReply::Claimed { attempt: 1 })
        );
        assert_eq!(workers.complete(key, 1, 10), Ok(WriteReply::Applied));
    }

    for key in 0..50 {
        assert!(
            matches!(workers.claim_key(key, 2), Ok(ClaimReply::InFlight { .. })),
            "{key}"
        );
    }

    let evictions: u64 = workers
        .workers
        .iter_mut()
        .map(|worker| worker.take_events().evictions)
        .sum();

    // Of 5,000 records, the table has room for 100.
    assert_eq!(evictions, 5_000 - 100);
}

#[test]
fn a_response_without_room_leaves_a_tombstone() {
    // Responses have 1,000 bytes in all, so one of 900 fits.
    let mut workers = Workers::open(100, MIN_BYTES_PER_RECORD * 100 + 1_000, WhenFull::Reject);
    for key in 0..100 {
        workers.claim_key(key, 1).unwrap();
    }

    assert_eq!(workers.complete(0, 1, 900), Ok(WriteReply::Applied));
    assert_eq!(
        workers.complete(1, 1, 900),
        Ok(WriteReply::AppliedAsTombstone)
    );
    assert_eq!(workers.kept(0), Kept::whole(900));
    assert_eq!(workers.kept(1), Kept::tombstone_with_headers(1));

    // The headers of further tombstones use up the remaining bytes, so the last has only its
    // status.
    for key in 2..100 {
        assert_eq!(
            workers.complete(key, 1, 900),
            Ok(WriteReply::AppliedAsTombstone)
        );
    }
    assert_eq!(workers.kept(99), Kept::tombstone_with_headers(0));
}

#[test]
fn the_oldest_responses_make_room_and_their_keys_are_not_run_again() {
    let mut workers = Workers::open(
        100,
        MIN_BYTES_PER_RECORD * 100 + 10_000,
        WhenFull::EvictCompleted,
    );
    for key in 0..100 {
        workers.claim_key(key, 1).unwrap();
        assert_eq!(workers.complete(key, 1, 1_000), Ok(WriteReply::Applied));
    }

    // Ten bodies would fill the 10,000 bytes, of which the headers take some.
    let bodies = (0..100)
        .filter(|key| workers.kept(*key).body_bytes.is_some())
        .count();
    assert!((8..=10).contains(&bodies), "{bodies}");

    // A response of 1 MiB is larger than all the room, even once the others have expired.
    workers.advance(LIFE);
    workers.claim_key(100, 1).unwrap();
    assert_eq!(
        workers.complete(100, 1, 1 << 20),
        Ok(WriteReply::AppliedAsTombstone)
    );
}

#[test]
fn a_flood_of_keys_neither_drops_a_record_nor_keeps_another_caller_out() {
    for when_full in [WhenFull::EvictCompleted, WhenFull::Reject] {
        let [mut store] = open(2_000, 8 << 20, when_full);

        // One caller tries twice as many keys as the table holds.
        callers::flood_with_keys(&mut store, when_full, 4_000, |operation| operation);
    }
}

#[test]
fn large_answers_of_one_caller_leave_room_for_the_others() {
    for when_full in [WhenFull::EvictCompleted, WhenFull::Reject] {
        let [mut store] = open(2_000, 8 << 20, when_full);
        callers::flood_with_answers(&mut store);
    }
}

#[test]
fn many_callers_together_get_what_the_limits_say() {
    // Each row has the two limits, and the length of each response.
    for (max_records, max_bytes, length) in [(10, 1 << 20, 100_000), (4_096, 4 << 20, 2_048)] {
        let [mut store] = open(max_records, max_bytes, WhenFull::Reject);
        let (mut ran, mut kept) = (0, 0);

        // A hundred callers send ten more keys than the table holds.
        for number in 0..u64::from(max_records) + 10 {
            let mut run =
                |operation| callers::by(1 + number % 100, operation).run(&mut store, at(0));
            if run(claim(number, number)) == Reply::Claim(Ok(ClaimReply::Claimed { attempt: 1 })) {
                let saved = run(complete(number, number, &response(1, length)));
                ran += 1;
                kept += if saved == Reply::Write(Ok(WriteReply::Applied)) {
                    length as u64
                } else {
                    0
                };
            }
        }

        // They get at least 90 % of the records, and of the bytes for responses.
        let room = max_bytes - u64::from(max_records) * MIN_BYTES_PER_RECORD;
        assert!(
            (max_records / 10 * 9..=max_records).contains(&ran),
            "{ran} of {max_records}"
        );
        assert!((room / 10 * 9..=room).contains(&kept), "{kept} of {room}");
    }
}

#[test]
fn only_one_of_many_racing_threads_executes() {
    let settings = SharedDataConfig {
        namespace: None,
        max_records: 1_000,
        max_bytes: 1 << 20,
        when_full: WhenFull::Reject,
    };
    let now = Timestamp::from_millis(1);

    // In each round, four threads with a handle each claim the same new key.
    for round in 0..200 {
        let granted = std::thread::scope(|scope| {
            let settings = &settings;
            let threads = [0, 1, 2, 3].map(|owner| {
                scope.spawn(move || {
                    let claim = claim_with_lease(round, owner, LIFE);
                    let reply = TableStore::open("race", settings).claim(&claim, now);
                    matches!(reply, Ok(ClaimReply::Claimed { .. }))
                })
            });
            threads.map(|thread| thread.join().unwrap())
        });

        let winners = granted.into_iter().filter(|is_granted| *is_granted);
        assert_eq!(winners.count(), 1);
    }
}

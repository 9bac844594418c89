//! The stores against their contract, and what only the embedded store has to prove: races, faults
//! and bounds.
//!
//! The contract is `suite`, the cases that every store must pass. The reference store is a plain
//! map that follows the same rules. `SharedDataStore` is the embedded store, here on a `FakeCas`: a
//! map with compare-and-swap in place of Envoy's shared data.

#![allow(
    clippy::disallowed_names,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::unreachable,
    reason = "a test ends by panicking"
)]
#![allow(missing_docs, reason = "nothing here is anybody's interface")]

mod attacks;
mod bounds;
mod faults;
mod model;
mod opening;
mod races;
mod usage;

use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::config::{SharedDataConfig, WhenFull};
use idempotency::store::embedded::SharedDataStore;
use idempotency::store::{Claim, ClaimRef, ClaimReply, Store, StoreError, Write, WriteReply};
use simulation::contract::suite::{self, Subject};
use simulation::fake_cas::FakeCas;
use simulation::reference::ReferenceStore;

/// The hash seed for record placement.
const SEED: [u8; 16] = [7; 16];

/// Workers on one store and one clock. They take the operations in turn.
struct Clocked<S> {
    workers: Vec<S>,
    now: Timestamp,
}

impl<S: Store> Clocked<S> {
    fn from_workers(workers: impl Into<Vec<S>>) -> Self {
        Self {
            workers: workers.into(),
            now: Timestamp::from_millis(1_000),
        }
    }
}

impl<S: Store> Subject for Clocked<S> {
    fn claim(&mut self, claim: &Claim) -> Result<ClaimReply, StoreError> {
        self.workers.rotate_left(1);
        self.workers[0].claim(claim, self.now)
    }

    fn write(&mut self, claim_ref: &ClaimRef, write: &Write) -> Result<WriteReply, StoreError> {
        self.workers.rotate_left(1);
        self.workers[0].write(claim_ref, write, self.now)
    }

    fn advance(&mut self, by: Duration) {
        self.now = self.now.after(by);
    }
}

fn config(max_records: u32, max_bytes: u64, when_full: WhenFull) -> SharedDataConfig {
    SharedDataConfig {
        namespace: None,
        max_records,
        max_bytes,
        when_full,
    }
}

/// Opens the table as a new worker, without injected faults.
fn open(cas: &FakeCas, config: &SharedDataConfig) -> SharedDataStore<FakeCas> {
    worker_on(&cas.another_worker(), config)
}

/// Opens a worker with this handle's injected faults.
fn worker_on(handle: &FakeCas, config: &SharedDataConfig) -> SharedDataStore<FakeCas> {
    SharedDataStore::open(handle.clone(), "test", config, SEED).expect("the table opens")
}

#[test]
fn the_reference_store_keeps_the_contract() {
    let mut subject = Clocked::from_workers([ReferenceStore::default()]);
    // The later runs meet the records of the earlier ones.
    for _ in 0..3 {
        suite::run_all(&mut subject);
    }
}

#[test]
fn the_shared_data_store_keeps_the_contract() {
    // A table of 64 records has one bucket, which all keys share. One of 10,000 has many.
    for max_records in [64, 10_000] {
        for when_full in [WhenFull::Reject, WhenFull::EvictCompleted] {
            let store = open(
                &FakeCas::default(),
                &config(max_records, 64 << 20, when_full),
            );
            let mut subject = Clocked::from_workers([store]);
            for _ in 0..3 {
                suite::run_all(&mut subject);
                // After 12 days, all records have expired, so the small table has room again.
                subject.advance(Duration::from_secs(1 << 20));
            }
        }
    }
}

#[test]
fn two_workers_over_one_map_keep_the_contract() {
    let cas = FakeCas::default();
    let config = config(1_000, 64 << 20, WhenFull::Reject);
    suite::run_all(&mut Clocked::from_workers([
        open(&cas, &config),
        open(&cas, &config),
    ]));
}

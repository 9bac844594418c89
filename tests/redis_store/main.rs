//! The Redis store against a real Redis: the contract, its scripts in real time, its faults; and a
//! stream whose replies go astray in every way.
//!
//! The macros below declare the test kit's cases twice: for records as hashes (`SCRIPTS`), and as
//! compact strings.

#![allow(
    clippy::disallowed_names,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    missing_docs
)]

mod compact;
mod forms;
mod grace;
mod labels;
mod ring;
mod scripts;
mod strays;
mod transfers;

use idempotency::store::redis::script::{COMPACT_SCRIPTS, SCRIPTS};
use testkit::RedisServer;

testkit::redis_contract_tests!(RedisServer::call, SCRIPTS);
testkit::redis_fault_tests!(RedisServer::call, SCRIPTS);

mod compact_records {
    use super::{COMPACT_SCRIPTS, RedisServer};

    testkit::redis_contract_tests!(RedisServer::call, COMPACT_SCRIPTS);
    testkit::redis_fault_tests!(RedisServer::call, COMPACT_SCRIPTS);
}

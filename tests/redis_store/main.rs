//! The Redis store against a real Redis: the contract, its scripts in real time, its faults; and a stream whose
//! replies go astray in every way.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    missing_docs
)]

mod grace;
mod scripts;
mod strays;
mod transfers;

use testkit::RedisServer;

testkit::redis_contract_tests!(RedisServer::call);
testkit::redis_fault_tests!(RedisServer::call);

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

mod contract;
mod faults;
mod fixture;
mod grace;
mod scripts;
mod strays;
#[path = "../store_contract/suite.rs"]
mod suite;
mod transfers;

/// Sends commands and returns the replies. The native module runs these tests with its own `call`.
fn call(redis: &testkit::RedisServer, commands: &[u8]) -> Vec<u8> {
    redis.call(commands)
}

//! Test doubles that need no process, socket or real clock, and the contract that every store must
//! keep.
//!
//! The fuzz targets depend on this crate, so its dependencies stay few. What needs a real Envoy or
//! Redis is in `testkit`.

#![allow(
    clippy::disallowed_names,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test ends by panicking"
)]

pub mod contract;
pub mod fake_cas;
pub mod proxy;
pub mod reference;
mod rng;

pub use rng::Rng;

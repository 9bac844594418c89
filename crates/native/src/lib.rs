//! The filter as a native Envoy module: a shared library behind Envoy's C ABI, in Envoy's own process.
//!
//! ```text
//!  Envoy ──hooks──> seat: one worker for each thread ──> the library's Worker ──host──> Envoy
//!                     ▲                                       │
//!               clock, redis                            table, redis: records
//! ```
//!
//! The library makes all decisions, as in the Wasm module: see [`idempotency::worker`].

#![deny(clippy::undocumented_unsafe_blocks)]

mod abi;
#[cfg(asan)]
#[path = "../tests/support/asan.rs"]
mod asan;
mod hooks;
mod host;
mod logging;
mod metrics;
mod panics;
mod redis;
mod seat;
mod table;

// The tests' mock Envoy provides its own `dlsym`.
use libc::dlsym;

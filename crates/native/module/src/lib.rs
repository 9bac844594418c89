//! The filter as a native Envoy module: a shared library behind Envoy's C ABI, in Envoy's own
//! process.
//!
//! ```text
//!  Envoy ──hooks──> a WorkerCell for each thread ─────> the library's Worker ──host──> Envoy
//!                     ▲                                       │
//!               ticker, redis                           table, redis: records
//! ```
//!
//! The library makes all decisions, as in the Wasm module: see [`idempotency::worker`]. The table
//! and the Redis client need no Envoy, and are in `idempotency_native_table` and
//! `idempotency_redis_client`.

#![deny(clippy::undocumented_unsafe_blocks)]

mod abi;
mod answer;
#[cfg(asan)]
mod asan;
mod callout_hooks;
mod clock;
mod hooks;
mod host;
mod logging;
mod metrics;
mod panics;
mod plugin;
mod running_callouts;
mod stream_handle;
mod task_queue;
mod tasks;
#[cfg(test)]
mod tests;
mod ticker;
mod worker_cell;

#[cfg(not(test))]
use libc::dlsym;

#[cfg(test)]
use self::tests::mock_envoy::dlsym;

//! Where the native module keeps records without Redis: a [`table`] in Envoy's process.
//!
//! Nothing here calls Envoy, so ordinary test binaries can link it.

// The module's logger tells its own lines from those of other crates by the prefix `idempotency` of
// this crate's name.

#![forbid(unsafe_code)]

pub mod table;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex and ignores poisoning, because a panic leaves the native module's data usable.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

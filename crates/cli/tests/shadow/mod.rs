//! `idempotency shadow`.

mod envoys;
mod inputs;
mod predictions;
mod shared_store;
mod traffic;

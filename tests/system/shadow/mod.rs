//! `idempotency shadow`.

mod envoys;
mod inputs;
mod predictions;
mod traffic;

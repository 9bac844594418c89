//! `idempotency shadow`.

mod envoys;
mod inputs;

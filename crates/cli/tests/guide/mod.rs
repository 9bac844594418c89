//! The example of docs/guides/partially-applied-handlers.md, which is in examples/payments/, behind
//! `idempotency run --settle`.

mod example_shop;
mod moments;
mod network;
mod provider;
mod storm;

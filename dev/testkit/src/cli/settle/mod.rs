//! `idempotency settle`, the records that it asks about, and the service that answers.

pub mod service;
pub mod settling;
pub mod stock;

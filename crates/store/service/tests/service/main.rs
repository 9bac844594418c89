//! The service in this process, in front of a real Redis, and with bounds that a test can reach.

#![allow(
    clippy::disallowed_names,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

mod bounds;
mod database;
mod instance;
mod outcomes;
mod scripts;

//! What `insert` does to the routes of a user's bootstrap. The tests of the CLI run the results in
//! Envoy.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

mod changed_requests;
mod direction;
mod fallback;
mod guard;
mod harness;
mod metrics;
mod pause;
mod pinning;
mod retries;
mod spellings;
mod target_changes;
mod unreadable;
mod user_keys;
mod waiting;

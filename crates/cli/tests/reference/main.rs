//! Generates the reference pages from the code. Each test fails while its page is stale, and
//! rewrites the page under `UPDATE_REFERENCE=1`, which `make reference` sets.

#![allow(
    clippy::disallowed_names,
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

mod chart;
mod commands;
mod configuration;
mod findings;
mod metrics;
mod page;
mod refusals;

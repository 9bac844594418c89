//! What the releases stored, accepted and printed still holds for today's code.
//!
//! The folder of each version has fixtures that its own code produced. `make released-fixtures`
//! produces those that are missing.

#![allow(
    clippy::disallowed_names,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    missing_docs
)]

mod build;
mod chart;
mod configurations;
mod database;
mod dump;
mod fixture;
mod interface;
mod into;
mod marks;
mod memory;
mod notes;
mod program;
mod records;
mod responses;
mod serving;
mod shared_connection;
mod sql_records;
mod subcommands;

/// The modules that share a database with today's.
const ON_A_DATABASE: [build::Build; 1] = [build::Build::Today];

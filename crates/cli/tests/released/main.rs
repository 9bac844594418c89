//! Today's code opens what any release has stored, and keeps the interface of the newest release.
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
mod changes;
mod chart;
mod configurations;
mod database;
mod dump;
mod fixture;
mod folder;
mod interface;
mod into;
mod last_served;
mod markers;
mod marks;
mod memory;
mod notes;
mod program;
mod records;
mod responses;
mod serving;
mod sql_records;
mod subcommands;

/// The module that shares a database with today's.
const PEER: build::Build = build::Build::Today;

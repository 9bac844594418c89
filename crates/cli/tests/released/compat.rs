//! `make compat`: the newest release runs beside today's build on one store, is upgraded to it, and
//! takes its place again.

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
mod database;
mod fleet;
mod guard;
mod hop;
mod meaning;
mod outages;
mod rolling;
mod sidecar;
mod swap;
mod upgrade;

/// The build that meets today's.
const PEER: build::Build = build::Build::Released(build::NEWEST);

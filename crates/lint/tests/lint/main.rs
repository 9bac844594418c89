//! The findings of `validate`, tested in process. They need neither the command nor a module.
//!
//! The tests of arguments, standard input and exit codes are in crates/cli/tests/configuration.

#![allow(
    clippy::disallowed_names,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

mod absent;
mod against;
mod codes;
mod documents;
mod execution;
mod files;
mod harness;
mod matcher;
mod mesh_routes;
mod meshes;
mod mistakes;
mod overlap;
mod reader;
mod sets;
mod snapshots;
mod unprotected;
mod validate;

use testkit::files::{project, read};
use testkit::scratch::Scratch;

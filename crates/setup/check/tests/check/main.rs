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
mod bypass;
mod codes;
mod delegates;
mod detached_gateway;
mod disabled;
mod documents;
mod execute_else;
mod execution;
mod field_types;
mod files;
mod gateway_guard;
mod grpc_web;
mod harness;
mod hidden_metrics;
mod matcher;
mod mesh_routes;
mod meshes;
mod minimal_bootstrap;
mod mistakes;
mod moves;
mod one_attempt;
mod overlap;
mod reader;
mod route_patches;
mod route_tables;
mod scopes;
mod sets;
mod shared_filter;
mod snapshots;
mod spellings;
mod statuses;
mod unprotected;
mod validate;

use testkit::files::{project, read};
use testkit::scratch::Scratch;

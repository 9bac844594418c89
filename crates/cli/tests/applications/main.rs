//! `run` in front of real applications, and the files of deploy/run/.

#![allow(
    clippy::disallowed_names,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    reason = "tests of real processes"
)]

mod application;
mod claims;
mod command;
mod drain;
mod frameworks;
mod issuer;
mod nginx;
mod sidecar;
mod site;
mod systemd;

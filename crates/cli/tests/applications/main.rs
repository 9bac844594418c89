//! The filter in front of real applications, and the files of deploy/run/ and deploy/restart/.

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
mod deployed_app;
mod drain;
mod frameworks;
mod issuer;
mod nginx;
mod restart;
mod sidecar;
mod systemd;

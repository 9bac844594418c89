//! The Helm chart, rendered for each target and run as far as that is possible without a cluster.

#![allow(
    clippy::disallowed_names,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    missing_docs
)]

mod backstop;
mod dry_run;
mod gitops;
mod grpc;
mod helm_test;
mod init;
mod losses;
mod password;
mod release;
mod second_route;
mod settle;
mod spellings;
mod targets;
mod unusual;

//! End-to-end tests: the compiled filter in a real Envoy, between real clients and recording
//! upstreams.

#![allow(
    clippy::disallowed_names,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    missing_docs
)]

mod chaos;
mod client_guide;
mod deployment;
mod exchanges;
mod execution;
mod failures;
mod grpc;
mod harness;
mod monitoring;
mod overload;
mod recipes;
mod redis;
mod stores;

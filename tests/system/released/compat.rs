//! `make compat`: the released modules run beside today's on one Redis, and are replaced by it in a
//! running Envoy.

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
mod format;
mod guard;
mod hop;
mod labels;
mod meaning;
mod outages;
mod sidecar;
mod swap;
mod trailers;

/// The releases that know neither compact records nor trailers.
const BEFORE_0_3_0: [&str; 2] = ["0.1.0", "0.2.0"];
/// The modules that share a database with today's.
const ON_A_DATABASE: [build::Build; 8] = [
    build::Build::Released("0.3.0"),
    build::Build::Released("0.4.0"),
    build::Build::Released("0.5.0"),
    build::Build::Released("0.6.0"),
    build::Build::Released("0.7.0"),
    build::Build::Released("0.8.0"),
    build::Build::Released("0.9.0"),
    build::Build::Released("0.10.0"),
];

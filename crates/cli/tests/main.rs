//! The `idempotency` command, run as its users run it.

#![allow(
    clippy::disallowed_names,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    missing_docs
)]

mod configuration;
mod console;
mod guide;
mod history;
mod install;
mod postgres;
mod protect;
mod records;
mod run;
mod runbooks;
mod serve_store;
mod settle;
mod shadow;
mod transitions;
mod verify;
mod wait_for_proxies;

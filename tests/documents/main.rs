//! Checks the documentation against the repository: links lead somewhere, examples work, and what
//! is named exists.

#![allow(
    clippy::disallowed_names,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

mod archive;
mod client_guide;
mod examples;
mod german;
mod links;
mod names;
mod page;
mod payment_rule;
mod required_pages;

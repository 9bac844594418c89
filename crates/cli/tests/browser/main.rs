//! The console in Chromium, as an operator uses it. Screenshots go to `target/screenshots/`.

#![allow(
    clippy::disallowed_names,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    missing_docs
)]

mod bad_day;
mod browser;
mod chromium;
mod hostile;
mod labels;
mod looks;
mod overview;
mod resolving;
mod shop_behind_envoy;

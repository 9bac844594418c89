//! The properties as a crate of their own, with the one file of the test kit that they need.

extern crate self as testkit;

#[path = "../crates/testkit/src/fake_cas.rs"]
#[allow(missing_docs, dead_code, clippy::unwrap_used)]
pub mod fake_cas;
mod properties;

pub use properties::*;

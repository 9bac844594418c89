//! Says what the filter would do with a request. This is `idempotency explain` without its arguments
//! and its output.
//!
//! The request goes through the filter's own worker: once up to its claim, and once for each answer
//! that the store may give. This crate duplicates none of the filter's logic.

mod covered;
mod explanation;
pub mod har;
mod outcomes;
mod proxy;
mod refusal;
mod request;
mod route;
mod rules;
mod simulation;

pub use self::covered::{Covered, Key, Part, Terms};
pub use self::explanation::{Explanation, Verdict};
pub use self::outcomes::Outcome;
pub use self::request::{GivenAttributes, Request};
pub use self::route::is_detached;
pub use self::simulation::explain;

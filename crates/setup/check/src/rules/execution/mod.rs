//! Checks the path of detached executions.

mod context;
mod copies;
pub mod direct;
pub mod listener;
mod routes_and_filters;
mod stale;

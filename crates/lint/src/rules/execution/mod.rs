//! Checks the path of detached executions.

mod choice;
mod context;
mod detour;
pub mod direct;
pub mod listener;
mod routes_and_filters;

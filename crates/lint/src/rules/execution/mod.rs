//! Checks the way of detached executions.

mod choice;
mod context;
mod detour;
pub mod direct;
mod likeness;
pub mod listener;

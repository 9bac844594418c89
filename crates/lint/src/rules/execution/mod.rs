//! Checks the way of detached executions.

pub mod direct;
pub mod listener;

//! Detached execution.

pub mod detached;
pub mod detached_equivalence;
mod direct;

//! Detached execution.

mod crowd;
pub mod detached;
pub mod detached_equivalence;
mod direct;
mod service_wait;
mod unusual;

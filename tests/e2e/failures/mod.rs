//! Executions that fail, and Envoys that crash.

pub mod bare_rule;
pub mod crashes;
pub mod guarantees;
pub mod hops;
pub mod not_processed;
pub mod outcomes;
pub mod timeout_handlers;
pub mod ways_out;

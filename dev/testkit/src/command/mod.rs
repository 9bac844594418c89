//! Inputs for the `idempotency` command, and readers of what it shows.

pub mod config_cases;
pub mod console;
pub mod findings;
pub mod manifests;
pub mod operator;
pub mod scratch;
pub mod verify;

//! The order in which each command fetches what [`decide`](crate::decide()) needs, and acts on its
//! verdict. Those of `run` are in its own crate.

pub mod init;
mod inputs;
pub mod protect;
pub mod release;
mod run_file;
mod run_store;
pub mod snippet;
mod validate;

pub use self::inputs::{Inputs, plan_with_noted, risks_of_new_settings};
pub use self::run_file::RunLoader;
pub use self::validate::validate;

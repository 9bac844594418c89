//! The arguments that several subcommands have.

pub mod address;
pub mod duration;
pub mod redis;
pub mod rules;
pub mod session;

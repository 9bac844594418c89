//! The arguments that several subcommands have.

pub mod address;
pub mod duration;
pub mod member;
pub mod proxy;
pub mod redis;
pub mod rules;

//! The subcommands that read and change records in Redis.

mod answer;
mod batch;
mod change;
mod scan;
mod show;
mod target;

pub mod forget;
pub mod inspect;
pub mod list;
pub mod resolve;

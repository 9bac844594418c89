//! One module for each subcommand, with its `Args` and its `run`. None imports another.

pub mod chart_hook;
pub mod completions;
pub mod console;
pub mod drain;
pub mod envoy_snippet;
pub mod explain;
pub mod forget;
pub mod init;
pub mod inspect;
pub mod list;
pub mod man;
pub mod module;
pub mod protect;
pub mod resolve;
pub mod run;
pub mod schema;
pub mod serve_store;
pub mod settle;
pub mod shadow;
pub mod validate;
pub mod verify;
pub mod wait_for_proxies;

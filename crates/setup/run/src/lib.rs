//! Runs Envoy with the filter, from its start to its stop. This is `idempotency run` without its
//! arguments and its output.
//!
//! Two modules prepare a start, one for each bootstrap: [`built_in`] for `--upstream`, and [`own`] for
//! the section `envoy`. Each hands a protected configuration to the one `supervisor`, which starts
//! Envoy, applies each change that `idempotency_protect::decide` lets through, and drains Envoy at a
//! stop. Both need [`Signals::stand_in_for_envoy`] first.
//!
//! Beside Envoy, the supervisor keeps these parts going:
//!
//! - `source` notices a change, and makes a protected configuration of it.
//! - `store` hosts the store service, notes each configuration in the store, and tries its password.
//! - `narrator` turns the log of the built-in bootstrap into events.
//! - `operators` has the console and the settler, and `probes` the health and the metrics.
//!
//! The crate prints nothing: all that the user should know goes to a [`Reporter`] as an [`Event`].

#![allow(
    clippy::disallowed_methods,
    reason = "a real process runs in real time"
)]

mod access_log;
pub mod built_in;
mod database;
mod envoy_binary;
mod event;
mod narrator;
mod operators;
pub mod own;
mod private_folder;
mod probes;
mod process;
mod refusal;
mod source;
mod state;
pub mod store;
mod supervisor;
mod watch;

use idempotency_protect::Error;

pub use crate::access_log::{Contact, Request};
pub use crate::database::{Database, store_marker};
pub use crate::event::{Event, Reporter, Started, State, Work};
pub use crate::process::{Signals, raise_open_file_limit};
pub use crate::refusal::allowable;
pub use crate::state::state_folder;
pub use crate::supervisor::StopOptions;

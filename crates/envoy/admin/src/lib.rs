//! Talks to a running Envoy through its admin interface.
//!
//! [`Admin`] is the client. A [`drain`] lets an Envoy's requests finish before it stops, and
//! [`shadow`] judges the metrics of a run in shadow mode.

#![forbid(unsafe_code)]

pub mod address;
mod client;
pub mod drain;
mod error;
pub mod http;
pub mod prometheus;
pub mod shadow;
mod stats;

pub use crate::client::{Admin, shorten_socket_path};
pub use crate::error::{Error, ErrorKind};
pub use crate::stats::Stats;

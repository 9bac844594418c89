//! Writes every Envoy configuration of this project. Each block of YAML is written once, in
//! `templates/`, with the comments that explain it to an operator who copies it.
//!
//! Each module writes its own texts:
//!
//! - [`blocks`]: the pieces that the other three put together: a listener, a filter, routes,
//!   clusters
//! - [`run`]: the files that `idempotency run` gives to Envoy
//! - [`snippet`]: what `idempotency envoy-snippet` prints
//! - [`shipped()`]: the files in `envoy/` and `deploy/`, by `make configurations`
//!
//! A block is a struct with an `askama` template, and its `Display` is the YAML. For example,
//! `blocks::Listener` has the field `http2_window`, `templates/blocks/listener.yaml` has a line
//! under `if let Some(http2_window)`, and `snippet.rs` sets the field. A new option takes these
//! three steps. A template that names an unknown field or file doesn't compile.
//!
//! [`starter`] is the plugin configuration that `idempotency init` writes, [`chart`] what it writes
//! around that for a mesh, [`recipe`] has the rules
//! of `init --recipe`, [`defaults`] what `init` and `run` assume, [`quotas`] how much room a rate
//! needs, and [`timeouts`] what their time limits mean.

pub mod address;
pub mod admin_address;
pub mod blocks;
pub mod chart;
pub mod defaults;
mod limits;
pub mod path_option;
pub mod quotas;
pub mod recipe;
pub mod recipe_rule;
pub mod run;
mod scope;
mod shipped;
pub mod snippet;
pub mod starter;
pub mod timeouts;

pub use blocks::{capabilities, framing, lua_filter, lua_source};
pub use limits::{ROUTE_SECONDS, buffer_limit, largest_body, max_client_wait, route_timeout};
pub use scope::{SUBJECT, caller_headers, has_authorization, has_subject, scope_parts};
pub use shipped::shipped;

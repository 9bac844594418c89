//! The pieces of an Envoy configuration, with their templates in `templates/blocks/`. A
//! [`Bootstrap`] is the whole:
//!
//! ```text
//! client -> Listener: HttpFilter.., Routes ---------------------> Service
//!                       |- a detached request -> Execution -----> Service
//!                       '- records -> Store, such as the Link --> Redis
//! ```
//!
//! The text of a block begins in column 0 and has no final line break. The template around it gives
//! it its dash and its indentation, as in `- {{ filter|indent(8) }}`. A line `{%- if … %}` leaves
//! nothing behind, not even the blank lines above it. `indent` writes 16 spaces at most, so what
//! stands deeper needs a template of its own in between.

mod bootstrap;
mod execution;
mod filter;
mod gate;
mod guard;
mod link;
mod listener;
mod pause;
mod pinning;
mod routes;
mod scalar;
mod service;
mod skipping;
mod socket;
mod store;
mod tls;
mod tracing;

pub use bootstrap::{Admin, Bootstrap, INTERNAL_LISTENERS, LINK_RUNTIME, Node};
pub use execution::{Execution, ExecutionAddress, LogFormat, covers_custom_method};
pub use filter::{
    Code, Filter, FilterFile, HttpFilter, NativeFilter, NativeModule, Plugin, Vm, WasmFilter,
    capabilities, lua_filter, lua_source,
};
pub use gate::{Gate, Passes};
pub use guard::{GuardFilter, RetryGuard};
pub use link::{Link, Login, Password, Platform, Topology, framing};
pub use listener::{Listener, LongestIdle};
pub use pause::{PauseRoute, PausedRequests};
pub use pinning::{Pinning, TableIdFilter, UnknownIdMapper};
pub use routes::{Retries, RouteAction, Routes, RoutesFile, SlowRoute, Timeout, VirtualHost};
pub use scalar::{Scalar, Seconds};
pub use service::{HttpVersion, Limits, Service};
pub use skipping::{SkipList, Skipping, Uncovered};
pub use socket::{Nodes, Socket};
pub use store::{Endpoints, Store};
pub use tls::{ClientCertificate, Peer, Tls};
pub use tracing::Tracing;

//! Checks what surrounds the filter in a configuration of Envoy.

pub mod buffers;
pub mod bypass;
pub mod changed_requests;
pub mod client_choices;
pub mod disabled;
pub mod hidden_metrics;
pub mod host_settings;
mod idle_connections;
pub mod matcher;
pub mod native;
pub mod order;
pub mod process;
pub mod reroute;
mod retries;
mod rewrites;
pub mod routes;
mod second_choice;
pub mod skipped_routes;
pub mod unreadable;

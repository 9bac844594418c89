//! Checks what surrounds the filter in a configuration of Envoy.

pub mod buffers;
pub mod client_choices;
pub mod hidden_metrics;
pub mod host_settings;
pub mod matcher;
pub mod native;
pub mod order;
pub mod reroute;
mod retries;
pub mod routes;

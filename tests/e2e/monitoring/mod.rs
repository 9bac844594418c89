//! Metrics, alerts, access logs and traces.

pub mod observability;
pub mod shadow_check;
pub mod telemetry;

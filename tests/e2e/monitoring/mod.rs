//! Metrics, alerts, access logs and traces.

pub mod observability;
pub mod telemetry;

//! The services behind Envoy, which count their executions.

pub mod frames;
pub mod origin;
pub mod raw_origin;

//! The services behind Envoy, which count their executions.

pub mod fake_service;
pub mod frames;
pub mod raw_service;

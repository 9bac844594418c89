//! The services behind Envoy, which count their executions.

pub mod frames;
pub mod fake_service;
pub mod raw_service;

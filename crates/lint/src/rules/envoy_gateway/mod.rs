//! Checks the resources of Envoy Gateway.

pub mod attachment;
pub mod envoy_proxy;
pub mod listeners;
pub mod patches;
pub mod policies;

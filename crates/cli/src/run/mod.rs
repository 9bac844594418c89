//! `idempotency run`: starts Envoy with the filter in front of a service.

pub mod envoy_binary;

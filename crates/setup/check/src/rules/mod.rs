//! The checks, in folders by what they read.

pub mod change;
pub mod config;
pub mod control_planes;
pub mod envoy;
pub mod envoy_gateway;
pub mod execution;
pub mod grpc;
pub mod istio;
mod listener_pair;
pub mod mesh;
pub mod reader;
pub mod redis;
pub mod resending;
pub mod retry;

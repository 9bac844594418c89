//! The checks, in folders by what they read.

pub mod change;
pub mod config;
pub mod envoy;
pub mod execution;
pub mod grpc;
mod listener_pair;
pub mod reader;
pub mod redis;
pub mod resending;
pub mod retry;

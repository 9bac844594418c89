//! Checks the way to Redis.

pub mod link;
mod mesh_cluster;
pub mod password;
pub mod service;

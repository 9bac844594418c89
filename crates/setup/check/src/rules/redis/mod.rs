//! Checks the way to Redis.

pub mod link;
pub mod password;
pub mod service;

//! The ways to Redis, and its faults.

pub mod compact_records;
pub mod failover;
pub mod gateways;
pub mod moved_primary;
pub mod redis_cluster;
pub mod redis_eviction;
pub mod redis_faults;
pub mod redis_pair;
pub mod redis_requests;
pub mod replicas;
pub mod ring;
pub mod transports;

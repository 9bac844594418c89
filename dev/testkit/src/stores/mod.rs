//! Real servers that keep records, and the gateways and streams that reach them.

pub mod gateway;
pub mod hints;
pub mod postgres;
pub mod record;
pub mod redis;
pub mod redis_cluster;
pub mod replicated;
pub mod service_stream;
pub mod store_service;

//! End-to-end tests: the compiled filter in a real Envoy, between real clients and recording upstreams.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    missing_docs
)]

mod bad_input;
mod chain;
mod chaos;
mod client_guide;
mod contract;
mod crashes;
mod detached;
mod detached_equivalence;
mod failover;
mod fidelity;
mod flood;
mod gateways;
mod guarantees;
mod harness;
mod hops;
mod hosts;
mod lifecycle;
mod limits;
mod mesh;
mod moved_primary;
mod not_processed;
mod observability;
mod other_filters;
mod outcomes;
mod overload;
mod protect;
mod recipes;
mod redis_cluster;
mod redis_eviction;
mod redis_faults;
mod redis_pair;
mod redis_requests;
mod release;
mod requests;
mod response_sizes;
mod shipped_configurations;
mod stop_iteration;
mod telemetry;
mod transports;
mod values;
mod ways_out;

//! Overload on a real Envoy with one worker and default settings: bursts of requests, large
//! responses, a slow path to Redis, stalls, a shard that hangs, and configuration pushes.
//!
//! `make test-rest` runs the named cases and a fixed set of storm rounds. With `OVERLOAD_MINUTES`
//! the storm draws rounds for that long. `OVERLOAD_SEED` is the seed of the first of them, so
//! `OVERLOAD_MINUTES=0 OVERLOAD_SEED=…` repeats one round.

mod audit;
mod cases;
mod clients;
mod light;
mod overload_testbed;
mod plan;
mod service;
mod storage;
mod storm;
mod wire;

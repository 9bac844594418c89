//! Tests of gRPC calls and of responses with trailers, on a simulated Envoy worker.

mod calls;
mod delivery;
mod detached;
mod messages;
mod refusals;
mod replays;
mod statuses;

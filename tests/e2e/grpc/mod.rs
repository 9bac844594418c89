//! gRPC calls, trailers and event streams.

mod calls;
mod clients;
mod detached;
mod relayed;
mod sizes;

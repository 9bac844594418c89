//! `idempotency verify`, against good and known-bad servers.

mod envoys;
mod grpc;
mod mock;
mod requests;
mod restraint;
mod rules;
mod service;
mod transport;
mod verdicts;

//! `idempotency run` with a real Envoy, and `idempotency init`.

mod callers;
mod console;
mod file;
mod forwarding;
mod grpc;
mod init;
mod mistakes;
mod operation;
mod recipes;
mod redis;
mod reload;
mod requests;
pub mod running;
mod tls;
mod uncovered;
mod urls;

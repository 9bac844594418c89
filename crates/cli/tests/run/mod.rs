//! `idempotency run` with a real Envoy, and `idempotency init`.

mod console;
mod grpc;
mod init;
mod mistakes;
mod recipes;
mod redis;
mod reload;
mod requests;
pub mod running;
mod tls;
mod urls;

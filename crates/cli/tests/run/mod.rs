//! `idempotency run` with a real Envoy, and `idempotency init`.

mod advice;
mod callers;
mod connections;
mod console;
mod file;
mod forwarded_key;
mod forwarding;
mod grpc;
mod init;
mod key_age;
mod late;
mod mistakes;
mod on_call;
mod operation;
mod postgres;
mod recipes;
mod redis;
mod reload;
mod requests;
pub mod running;
mod self_signed;
mod shadow;
pub mod sqlite;
mod tls;
mod uncovered;
mod unusual;
mod urls;

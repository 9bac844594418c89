//! `idempotency serve-store`, alone and behind Envoy. Its own crate tests the bounds and the
//! scripts.

mod envoy;
mod postgres;
mod process;

const TOKEN: &str = "IDEMPOTENCY_STORE_TOKEN";

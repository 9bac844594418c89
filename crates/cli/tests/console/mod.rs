//! `idempotency console` over HTTP: the real command against a real Redis, without a browser.

mod access;
mod arguments;
mod batch;
mod changes;
mod databases;
mod envoy;
mod labels;
mod large_store;
mod lists;
mod record;
mod stores;

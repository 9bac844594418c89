//! `idempotency inspect`, `list`, `forget` and `resolve`: the real command against a real Redis,
//! whose records the filter's own operations made.

mod changes;
mod compact;
mod databases;
mod envoy;
mod envoy_file;
mod grpc;
mod inspect;
mod lifetime;
mod list;
mod long_list;
mod passwords;
mod races;
mod recommended;
mod ring;
mod rows;
mod seal;
mod search;
mod ways;

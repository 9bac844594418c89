//! `run --store postgres://…` with a real PostgreSQL.

mod failover;
mod faults;
mod race;
mod shop;
mod start;

//! `run --store postgres://…` with a real PostgreSQL.

mod failover;
mod faults;
mod psql;
mod race;
mod restore;
mod shop;
mod start;

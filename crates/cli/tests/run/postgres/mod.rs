//! `run --store postgres://…` with a real PostgreSQL.

mod failover;
mod faults;
mod lost_claim;
mod other_database;
mod payments_fixture;
mod psql;
mod race;
mod restore;
mod start;

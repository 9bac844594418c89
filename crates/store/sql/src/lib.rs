//! Keeps the filter's records in SQLite or PostgreSQL.
//!
//! ```text
//! wire ─> engine ─> batch ─> reply
//!                     └─ on a Backend (sqlite, postgres):
//!                        read rows and clock ─> record::row decides ─> compare and swap ─> commit
//! ```
//!
//! The filter speaks to it as to Redis: [`Call`] takes a script's name for that of an operation.
//! The [`Engine`] is one thread, and its batch is whatever has arrived since the previous one. SQL
//! holds no rule: a [`Backend`] reads, swaps, pages and sweeps. The record commands open a
//! [`Location`] themselves, and make their changes through [`execute`].

#![forbid(unsafe_code)]
#![allow(clippy::disallowed_methods, reason = "a database works in real time")]

mod backend;
mod batch;
mod engine;
mod error;
mod forgotten;
mod history_row;
mod key;
mod location;
mod marker;
mod postgres;
mod server;
mod sqlite;
mod typo;
mod uploads;
mod wire;

pub use self::backend::{Backend, Listed, NEW_STORE_RISK, Page, Row, Swap, Wanted};
pub use self::batch::{Batches, Job, MAX_ROUNDS, execute};
pub use self::engine::{Closing, Engine, OnOutcome, Outcome, Reopen};
pub use self::error::{Error, ErrorKind};
pub use self::forgotten::note_forgotten;
pub use self::history_row::HistoryRow;
pub use self::key::Key;
pub use self::location::{Location, Opened, Purpose, URL};
pub use self::marker::{Marker, Place as MarkerPlace};
pub use self::postgres::{
    ASYNCHRONOUS_STANDBYS, ASYNCHRONOUS_STANDBYS_REMEDY, Inspection, PASSWORD, Postgres,
    SCHEMA as POSTGRES_SCHEMA, Standbys,
};
pub use self::server::ServerKind;
pub use self::sqlite::{
    Configurations, DEFAULT_SIZE_LIMIT, SCHEMA as SQLITE_SCHEMA, is_served, volatility,
};
pub use self::wire::{Call, encode_reply};

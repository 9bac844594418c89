//! Finds out whether a failover of the server can lose records.

use tokio_postgres::error::SqlState;

use super::session::Session;
use super::{IS_SYNCHRONOUS, column, first};
use crate::error::Error;

/// A condition in SQL.
pub const ARE_ASYNCHRONOUS: &str = include_str!("asynchronous_standbys.sql");

pub const ASYNCHRONOUS_STANDBYS: &str = "its standbys are asynchronous, so a failover can lose records, and their keys run \
    again";
pub const ASYNCHRONOUS_STANDBYS_REMEDY: &str =
    "set synchronous_standby_names. Payments then get 503 while no such standby answers";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standbys {
    /// None is connected, or commits wait for one.
    Safe,
    Asynchronous,
    /// Commits wait for none, and an administrator has hidden whether there are any.
    Hidden,
}

impl Standbys {
    /// Asks the server, which need not have the store's tables.
    pub(super) fn ask(session: &Session) -> Result<Self, Error> {
        if column(first(&session.query(IS_SYNCHRONOUS, &[])?)?, 0)? {
            return Ok(Self::Safe);
        }

        let rows = match session.query(&format!("SELECT {ARE_ASYNCHRONOUS}"), &[]) {
            Ok(rows) => rows,
            Err(failure) if failure.state == Some(SqlState::INSUFFICIENT_PRIVILEGE) => {
                return Ok(Self::Hidden);
            }
            Err(failure) => return Err(failure.into()),
        };

        let are_asynchronous: bool = column(first(&rows)?, 0)?;
        Ok(if are_asynchronous {
            Self::Asynchronous
        } else {
            Self::Safe
        })
    }
}

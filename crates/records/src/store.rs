//! Where the records are, and what every store can do with them.

use std::time::Duration;

use idempotency_sql_store::Location;

use crate::Error;
use crate::change::{Change, Signature};
use crate::record::Found;
use crate::scan::{Scan, Selection};
use crate::session::{self, Session};
use crate::sql_store::Database;

#[derive(Debug, Clone)]
pub enum Store {
    Redis(Box<session::Store>),
    Database {
        location: Location,
        /// How long to wait for a connection, and for each answer.
        timeout: Duration,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Redis,
    Sqlite,
    Postgres,
}

/// The name of a server that has to rest after its work, and how long it has worked.
pub type Load = (String, Duration);

/// A connection to a store.
pub trait Records {
    /// Reads one record, including its response.
    fn read(&mut self, key: &str) -> Result<Option<Found>, Error> {
        Ok(self.read_with_load(key)?.0)
    }

    fn read_with_load(&mut self, key: &str) -> Result<(Option<Found>, Option<Load>), Error>;

    /// Applies `change` only if the record's state allows that, and it is still the one that was shown.
    fn apply(&mut self, found: &Found, change: &Change<'_>, signature: Signature<'_>) -> Result<(), Error>;

    /// Begins a pass over each server.
    fn scans(self: Box<Self>, selection: Selection<'_>) -> Result<Vec<Box<dyn Scan>>, Error>;
}

impl Store {
    /// It never creates a store.
    pub fn open(&self) -> Result<Box<dyn Records>, Error> {
        Ok(match self {
            Self::Redis(store) => Box::new(Session::open((**store).clone())?),
            Self::Database { location, timeout } => {
                Box::new(Database::open(location, self.kind(), *timeout)?)
            }
        })
    }

    /// The addresses or the path, without credentials.
    pub fn name(&self) -> String {
        match self {
            Self::Redis(store) => store.name(),
            Self::Database { location, .. } => location.to_string(),
        }
    }

    pub const fn kind(&self) -> Kind {
        match self {
            Self::Redis(_) => Kind::Redis,
            Self::Database { location: Location::File(_), .. } => Kind::Sqlite,
            Self::Database { location: Location::Postgres(_), .. } => Kind::Postgres,
        }
    }
}

impl Kind {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Redis => "Redis",
            Self::Sqlite => "SQLite",
            Self::Postgres => "PostgreSQL",
        }
    }

    /// What follows "another" in a sentence.
    pub const fn noun(self) -> &'static str {
        match self {
            Self::Redis => "Redis",
            Self::Sqlite => "file",
            Self::Postgres => "database",
        }
    }
}

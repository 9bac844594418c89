//! Where the records are.

use std::time::Duration;

use idempotency_sql_store::Location;

use crate::Error;
pub use crate::connection::{Load, Records};
pub use crate::kind::Kind;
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

impl Store {
    /// Connects to the store, and never creates one.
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
            Self::Database {
                location: Location::File(_),
                ..
            } => Kind::Sqlite,
            Self::Database {
                location: Location::Postgres(_),
                ..
            } => Kind::Postgres,
        }
    }
}

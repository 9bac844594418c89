//! Where the records are.

use std::time::Duration;

use idempotency_sql_store::Location;
pub use idempotency_sql_store::MAX_ROUNDS;

pub use crate::connection::{Load, Records};
pub use crate::kind::StoreKind;
use crate::session::{self, Session};
use crate::sql_store::Database;
use crate::{Error, ErrorKind};

#[derive(Debug, Clone)]
pub enum Store {
    Redis(Box<session::Store>),
    Database {
        location: Location,
        /// How long to wait for a connection, and for each answer.
        timeout: Duration,
    },
}

/// What a store says to the user and the password.
#[derive(Debug, PartialEq, Eq)]
pub enum Login {
    Accepted,
    /// With the message for the operator.
    Refused(String),
    /// The store is down, or has failed for another reason.
    Unknown,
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

    /// Logs in, and changes nothing.
    pub fn try_login(&self) -> Login {
        match self {
            Self::Redis(store) => match ping(store) {
                Ok(()) => Login::Accepted,
                Err(error) if error.is_refused_login => Login::Refused(error.message),
                // The user has no permission for PING.
                Err(error) if error.kind == ErrorKind::Denied => Login::Accepted,
                Err(_) => Login::Unknown,
            },
            Self::Database { location, timeout } => match location.has_table(*timeout) {
                Ok(_) => Login::Accepted,
                Err(error) if error.is_refused_login => Login::Refused(error.message),
                Err(_) => Login::Unknown,
            },
        }
    }

    /// The addresses or the path, without credentials.
    pub fn name(&self) -> String {
        match self {
            Self::Redis(store) => store.name(),
            Self::Database { location, .. } => location.to_string(),
        }
    }

    pub const fn kind(&self) -> StoreKind {
        match self {
            Self::Redis(_) => StoreKind::Redis,
            Self::Database {
                location: Location::File(_),
                ..
            } => StoreKind::Sqlite,
            Self::Database {
                location: Location::Postgres(_),
                ..
            } => StoreKind::Postgres,
        }
    }
}

/// Without a password, a connection opens, and only its first command fails.
fn ping(store: &session::Store) -> Result<(), Error> {
    let mut session = Session::open_seed(store.clone())?;
    session.seed().query(&redis::cmd("PING"))
}

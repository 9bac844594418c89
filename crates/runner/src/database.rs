//! The SQLite file or the PostgreSQL in which the runner keeps the records, and the service through
//! which Envoy reaches it.

use std::path::Path;
use std::time::Duration;

use idempotency_sql_store::{Engine, Location, Opened, Purpose};
use idempotency_store_service::Local;

use crate::error::Error;

/// How long a drop waits for the database to close. Acknowledged writes are safe even if it
/// doesn't.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

pub struct Database {
    pub location: Location,
    /// Whether it was created at this start.
    pub is_new: bool,
    /// The size beyond which no new key is claimed.
    pub size_limit: Option<u64>,
    /// The ways in which it can lose records, each as a sentence about "it".
    pub risks: Vec<String>,
    /// `None` once it is closed.
    engine: Option<Engine>,
}

impl Database {
    /// Opens or creates the database.
    pub(crate) fn open(options: &idempotency_options::Database) -> Result<Self, Error> {
        let location = options.location.clone();
        let size_limit = options.size_limit;
        let Opened {
            engine,
            is_new,
            risks,
        } = location.serve(Purpose::Run, size_limit)?;

        Ok(Self {
            location,
            is_new,
            size_limit,
            risks,
            engine: Some(engine),
        })
    }

    pub(crate) fn take_new_risks(&self) -> Vec<String> {
        self.engine
            .as_ref()
            .map(Engine::take_new_risks)
            .unwrap_or_default()
    }

    /// Starts the store service for Envoy on a Unix socket. Returns `None` if the database is
    /// closed.
    pub(crate) fn serve(&self, socket: &Path) -> Result<Option<Local>, Error> {
        let Some(engine) = self.engine.clone() else {
            return Ok(None);
        };
        let service = Local::start(socket, engine)
            .map_err(|error| Error::usage(format!("can't open {}: {error}", socket.display())))?;
        Ok(Some(service))
    }

    /// Why requests get 503 at the moment, if they do.
    pub(crate) fn outage(&self) -> Option<String> {
        Some(self.engine.as_ref()?.trouble()?.message)
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        if let Some(engine) = self.engine.take() {
            engine.close(CLOSE_TIMEOUT);
        }
    }
}

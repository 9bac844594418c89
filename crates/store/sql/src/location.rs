//! Where a database is.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::backend::Backend;
use crate::engine::{Engine, Reopen};
use crate::error::{Error, ErrorKind};
use crate::marker::Marker;
use crate::postgres::{self, Postgres};
use crate::server::ServerKind;
use crate::{sqlite, typo};

/// The environment variable that replaces `--store`.
pub const URL: &str = "IDEMPOTENCY_STORE_URL";
/// How long the engine waits for a connection or an answer. The filter has given up long before.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(5);

/// The address of a database, which is displayed without credentials.
#[derive(Debug, Clone)]
pub enum Location {
    /// An SQLite file, by its absolute path.
    File(PathBuf),
    Postgres(Box<Postgres>),
}

/// What may happen if there is no store yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// `run` creates a file or the tables, and fails unless it can use them.
    Run,
    /// `serve-store` creates only tables, and waits for a server that doesn't answer.
    Service,
}

/// A store that serves filters.
pub struct Opened {
    pub engine: Engine,
    /// Whether the store was created just now.
    pub is_new: bool,
    /// Whether it is gone although it has a [`Marker`]. The engine then refuses all calls.
    pub is_lost: bool,
    /// The ways in which it can lose records, each as a sentence about "it".
    pub risks: Vec<String>,
}

impl Location {
    /// Reads a `postgres://` URL, or a path that is relative to `folder`. No error repeats the
    /// text, which may have a password.
    pub fn parse(text: &str, folder: &Path) -> Result<Self, Error> {
        const EXPECTED: &str =
            "expected a file such as records.db, or a URL with postgres://, redis:// or rediss://";

        if let Some(kind) = ServerKind::from_url(text) {
            return Ok(match kind {
                ServerKind::Postgres => Self::Postgres(Box::new(Postgres::parse(text, folder)?)),
            });
        }

        if text.starts_with('~') {
            return Err(Error::invalid(
                "~ is not expanded here: write the whole path",
            ));
        }
        if typo::is_address(text) {
            return Err(Error::invalid(format!(
                "{EXPECTED}. For a file of such a name, begin with ./"
            )));
        }

        let path = std::path::absolute(folder.join(text))
            .map_err(|error| Error::invalid(format!("{EXPECTED}: {error}")))?;
        // An existing file is accepted: version 0.4.0 allowed such names, so it may hold records.
        if typo::is_placeholder(text) && !path.exists() {
            return Err(Error::invalid(format!(
                "it looks like a host, or a variable or template that was not filled in: {EXPECTED}. For a file of such a name, begin \
                 with ./"
            )));
        }

        Ok(Self::File(path))
    }

    /// The limit that applies if the operator states none. Only a file's disk is known to have
    /// other uses.
    pub fn default_size_limit(&self) -> Option<u64> {
        match self {
            Self::File(path) => Some(sqlite::default_size_limit(path)),
            Self::Postgres(_) => None,
        }
    }

    /// Notes that the records of a file are written under this configuration from now on, and
    /// returns the earlier ones whose records may still exist. PostgreSQL, which several
    /// applications may share, has a [`HistoryRow`](crate::NoteRow) instead.
    pub fn follow_configuration(&self, json: &str) -> Result<Vec<String>, Error> {
        match self {
            Self::File(path) => {
                sqlite::File::open(path, ENGINE_TIMEOUT)?.follow_configuration(json)
            }
            Self::Postgres(_) => Ok(Vec::new()),
        }
    }

    /// Reads what [`Self::follow_configuration`] has noted, and changes nothing.
    pub fn configurations(&self) -> Result<sqlite::Configurations, Error> {
        match self {
            Self::File(path) => sqlite::File::open(path, ENGINE_TIMEOUT)?.configurations(),
            Self::Postgres(_) => Ok(sqlite::Configurations::default()),
        }
    }

    /// Connects to a store that exists, beside those that serve it.
    pub fn connect(&self, timeout: Duration) -> Result<Box<dyn Backend>, Error> {
        match self {
            Self::File(path) => Ok(Box::new(sqlite::File::open(path, timeout)?)),
            Self::Postgres(server) => Ok(Box::new(postgres::Connection::open(server, timeout)?)),
        }
    }

    /// Whether a store has been created there. It connects to a server, and changes nothing.
    pub fn has_table(&self, timeout: Duration) -> Result<bool, Error> {
        match self {
            Self::File(path) => Ok(path.is_file()),
            Self::Postgres(server) => postgres::has_table(server, timeout),
        }
    }

    /// Starts the engine. A file is served by one process at a time. Beyond `size_limit` bytes, no
    /// new key is claimed.
    pub fn serve(&self, purpose: Purpose, size_limit: Option<u64>) -> Result<Opened, Error> {
        self.serve_marked(purpose, size_limit, Marker::default())
    }

    /// Like [`Self::serve`], but creates no store while the `marker` exists, and writes the marker
    /// once there is a store.
    pub fn serve_marked(
        &self,
        purpose: Purpose,
        size_limit: Option<u64>,
        marker: Marker,
    ) -> Result<Opened, Error> {
        match self {
            Self::File(path) if marker.exists() && !path.exists() => {
                await_lost_file(path, size_limit, marker)
            }
            Self::File(path) if marker.exists() && is_empty(path) => Err(marker.emptied(path)),
            Self::File(path) => serve_file(path, purpose, size_limit, &marker),
            Self::Postgres(server) => serve_postgres(server, purpose, size_limit, marker),
        }
    }
}

fn is_empty(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|found| found.is_file() && found.len() == 0)
}

/// Locks the file, creates it if `purpose` allows that, and starts its engine.
fn serve_file(
    path: &Path,
    purpose: Purpose,
    size_limit: Option<u64>,
    marker: &Marker,
) -> Result<Opened, Error> {
    let owner = sqlite::Ownership::take(path, purpose == Purpose::Run)?;
    let file = owner.open()?;
    let is_new = owner.is_new;
    let mut risks = owner.risks();
    risks.extend(marker.write().err());

    let reopen: Reopen = Box::new(move || Ok(Box::new(owner.open()?)));
    let engine = Engine::start(Some(Box::new(file)), reopen, size_limit)?;
    engine.mark_risks_reported(&risks);

    Ok(Opened {
        engine,
        is_new,
        is_lost: false,
        risks,
    })
}

/// Starts an engine that has no file until the user accepts the loss.
fn await_lost_file(path: &Path, size_limit: Option<u64>, marker: Marker) -> Result<Opened, Error> {
    let mut lost = sqlite::LostFile::new(path.to_owned(), marker);
    let reopen: Reopen = Box::new(move || Ok(Box::new(lost.open()?)));

    Ok(Opened {
        engine: Engine::start(None, reopen, size_limit)?,
        is_new: false,
        is_lost: true,
        risks: Vec::new(),
    })
}

/// Connects to the server and starts its engine. For `serve-store`, a server that is unavailable is
/// no error: the engine keeps trying. The same holds for a lost table, whatever the `purpose`.
fn serve_postgres(
    server: &Postgres,
    purpose: Purpose,
    size_limit: Option<u64>,
    marker: Marker,
) -> Result<Opened, Error> {
    let mut connector =
        postgres::Connector::new(server.clone(), ENGINE_TIMEOUT, size_limit, marker);
    let mut first = match connector.connect() {
        Ok(connection) => Some(connection),
        Err(_) if connector.is_lost => None,
        Err(error) if purpose == Purpose::Run || error.kind == ErrorKind::Invalid => {
            return Err(error);
        }
        Err(_) => None,
    };

    let (is_new, mut risks) = match &mut first {
        // If the risks can't be read now, the engine asks again.
        Some(connection) => (
            connection.is_new,
            connection.risks(size_limit).unwrap_or_default(),
        ),
        None => (false, Vec::new()),
    };

    risks.extend(connector.marker_risk.take());
    let is_lost = connector.is_lost;

    let backend = first.map(|connection| Box::new(connection) as Box<dyn Backend>);
    let reopen: Reopen = Box::new(move || Ok(Box::new(connector.connect()?)));
    let engine = Engine::start(backend, reopen, size_limit)?;
    engine.mark_risks_reported(&risks);

    Ok(Opened {
        engine,
        is_new,
        is_lost,
        risks,
    })
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => path.display().fmt(f),
            Self::Postgres(server) => server.fmt(f),
        }
    }
}

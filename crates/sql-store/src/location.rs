//! Where a database is.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::backend::Backend;
use crate::engine::{Engine, Reopen};
use crate::error::Error;
use crate::postgres::{self, Postgres};
use crate::sqlite::{self, DEFAULT_SIZE_LIMIT};

/// The environment variable that replaces `--store`.
pub const URL: &str = "IDEMPOTENCY_STORE_URL";
/// Usual ends of host names, which no file has.
const DOMAINS: [&str; 8] = ["com", "net", "org", "io", "cloud", "internal", "local", "svc"];
/// How long the engine waits for a connection or an answer. The filter has given up long before.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(5);

/// It is displayed without credentials.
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
    /// Whether it was created just now.
    pub is_new: bool,
    /// The ways in which it can lose records, each as a sentence about "it".
    pub risks: Vec<String>,
}

impl Location {
    /// Reads a `postgres://` URL, or a path that is relative to `folder`. No error repeats the text, which may have a password.
    pub fn parse(text: &str, folder: &Path) -> Result<Self, Error> {
        const EXPECTED: &str =
            "expected a file such as records.db, or a URL with postgres://, redis:// or rediss://";
        if ["postgres://", "postgresql://"].iter().any(|scheme| text.starts_with(scheme)) {
            return Postgres::parse(text, folder).map(Box::new).map(Self::Postgres);
        }
        // A slip in an address must not give a new, empty store.
        let first = text.split('/').next().unwrap_or_default();
        let has_domain = text.rsplit_once('.').is_some_and(|(_, last)| DOMAINS.contains(&last));
        let is_host =
            text == first && (text == "localhost" || has_domain || text.parse::<std::net::IpAddr>().is_ok());
        if first.starts_with('~') {
            return Err(Error::invalid("~ is not expanded here: write the whole path"));
        }
        let is_word =
            ["postgres", "postgresql", "redis", "rediss", "valkey", "sqlite", "memory", "-"].contains(&first);
        if text.trim().is_empty() || first.contains([':', '@', '=', '$']) || is_host || is_word {
            return Err(Error::invalid(format!("{EXPECTED}. For a file of such a name, begin with ./")));
        }
        let path = std::path::absolute(folder.join(text));
        path.map(Self::File).map_err(|error| Error::invalid(format!("{EXPECTED}: {error}")))
    }

    /// The limit that applies if the operator states none. Only a file's disk is known to have other uses.
    pub const fn default_size_limit(&self) -> Option<u64> {
        if matches!(self, Self::File(_)) { Some(DEFAULT_SIZE_LIMIT) } else { None }
    }

    /// Connects to a store that exists, beside those that serve it.
    pub fn connect(&self, timeout: Duration) -> Result<Box<dyn Backend>, Error> {
        match self {
            Self::File(path) => Ok(Box::new(sqlite::File::open(path, timeout)?)),
            Self::Postgres(server) => Ok(Box::new(postgres::Connection::open(server, timeout, false)?)),
        }
    }

    /// Starts the engine. A file is served by one process at a time. Beyond `size_limit` bytes, no new key is claimed.
    pub fn serve(&self, purpose: Purpose, size_limit: Option<u64>) -> Result<Opened, Error> {
        let (backend, reopen, is_new, risks): (Option<Box<dyn Backend>>, Reopen, _, _) = match self {
            Self::File(path) => {
                let owner = sqlite::Ownership::take(path, purpose == Purpose::Run)?;
                let (file, is_new, risks) = (owner.open()?, owner.is_new, owner.risks());
                (Some(Box::new(file)), Box::new(move || Ok(Box::new(owner.open()?))), is_new, risks)
            }
            Self::Postgres(server) => {
                let mut connector = postgres::Connector::new((**server).clone(), ENGINE_TIMEOUT);
                let first = match connector.connect() {
                    Err(error) if purpose == Purpose::Run || error.kind == crate::ErrorKind::Invalid => {
                        return Err(error);
                    }
                    first => first.ok(),
                };
                let (is_new, risks) =
                    first.as_ref().map(|it| (it.is_new, it.risks.clone())).unwrap_or_default();
                (
                    first.map(|it| Box::new(it) as _),
                    Box::new(move || Ok(Box::new(connector.connect()?))),
                    is_new,
                    risks,
                )
            }
        };
        Ok(Opened { engine: Engine::start(backend, reopen, size_limit)?, is_new, risks })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => path.display().fmt(f),
            Self::Postgres(server) => server.fmt(f),
        }
    }
}

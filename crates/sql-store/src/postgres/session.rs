//! One connection, with a time limit on each statement.
//!
//! A statement is unnamed and its own transaction, and sets nothing beyond it, so a pooler may give each to another server.

use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio_postgres::error::{Severity, SqlState};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{AsyncMessage, Client, Row};

use super::server::{PASSWORD, Postgres};
use crate::error::{Error, ErrorKind};

pub type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

/// What undoes a statement although the next one may succeed. A swap divides by zero when it has missed its deadline.
const CONFLICTS: [SqlState; 4] = [
    SqlState::T_R_SERIALIZATION_FAILURE,
    SqlState::T_R_DEADLOCK_DETECTED,
    SqlState::LOCK_NOT_AVAILABLE,
    SqlState::DIVISION_BY_ZERO,
];

pub struct Session {
    client: Client,
    runtime: Runtime,
    name: String,
    timeout: Duration,
    /// Whether the server has sent a warning since the last statement began.
    was_warned: Arc<AtomicBool>,
}

/// A statement that has failed.
pub struct Failure {
    pub state: Option<SqlState>,
    pub error: Error,
}

impl Session {
    pub fn open(server: &Postgres, timeout: Duration) -> Result<Self, Error> {
        let (name, tls, hosts) =
            (format!("PostgreSQL at {server}"), server.tls.connector()?, server.configs()?);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| Error::unavailable(format!("{name}: {error}")))?;
        let turn = timeout / u32::try_from(hosts.len()).unwrap_or(u32::MAX).max(1);
        let mut connected = Err(Error::invalid(format!("{name}: the URL has no host")));
        for host in &hosts {
            connected = connected.or_else(|_| Ok(wait(&runtime, &name, turn, host.connect(tls.clone()))?));
        }
        let (client, mut connection) = connected?;
        let was_warned = Arc::new(AtomicBool::new(false));
        let warned = Arc::clone(&was_warned);
        runtime.spawn(async move {
            while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await {
                // A commit whose wait for a standby is cancelled succeeds, with only a warning to say so.
                if matches!(&message, AsyncMessage::Notice(it) if it.parsed_severity() == Some(Severity::Warning)) {
                    warned.store(true, Ordering::Relaxed);
                }
            }
        });
        Ok(Self { client, runtime, name, timeout, was_warned })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn query(&self, statement: &str, parameters: &[Parameter<'_>]) -> Result<Vec<Row>, Failure> {
        wait(&self.runtime, &self.name, self.timeout, self.client.query_typed(statement, parameters))
    }

    /// The same, but it fails unless the commit is as safe as the server's settings say.
    pub fn write(&self, statement: &str, parameters: &[Parameter<'_>]) -> Result<Vec<Row>, Error> {
        self.was_warned.store(false, Ordering::Relaxed);
        let rows = self.query(statement, parameters)?;
        if self.was_warned.load(Ordering::Relaxed) {
            return Err(Error::unavailable(format!(
                "{}: it has warned at a commit, so a standby may lack it",
                self.name
            )));
        }
        Ok(rows)
    }

    /// Runs several statements as one transaction.
    pub fn run_script(&self, script: &str) -> Result<(), Failure> {
        wait(&self.runtime, &self.name, self.timeout, self.client.batch_execute(script))
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        failure.error
    }
}

fn wait<T>(
    runtime: &Runtime,
    name: &str,
    timeout: Duration,
    work: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, Failure> {
    match runtime.block_on(async { tokio::time::timeout(timeout, work).await }) {
        Ok(done) => {
            done.map_err(|error| Failure { state: error.code().cloned(), error: explain(name, &error) })
        }
        Err(_) => Err(Failure {
            state: None,
            error: Error::unavailable(format!("{name}: no answer within {timeout:?}")),
        }),
    }
}

/// The detail of a server's error may quote a row, so only its message is used.
fn explain(name: &str, error: &tokio_postgres::Error) -> Error {
    let said = error.as_db_error().map_or_else(
        || idempotency_transport::innermost_cause(error),
        |from_server| from_server.message().to_owned(),
    );
    let is = |state: &SqlState| error.code() == Some(state);
    let advice = if is(&SqlState::INVALID_PASSWORD) || said.contains("password missing") {
        format!(": check the user, and {PASSWORD} or --store-password-file")
    } else if is(&SqlState::READ_ONLY_SQL_TRANSACTION) {
        ": give the address of the primary".to_owned()
    } else if said.contains("UnknownIssuer") || said.contains("BadSignature") {
        ": name the file of its authority with ?sslrootcert=FILE".to_owned()
    } else if said.contains("does not support TLS") {
        ": switch it on there, or add ?sslmode=disable if the network is safe".to_owned()
    } else {
        String::new()
    };
    if CONFLICTS.iter().any(is) {
        let said = if is(&SqlState::DIVISION_BY_ZERO) { "a write has missed its deadline" } else { &said };
        return Error::new(ErrorKind::Conflict, format!("{name}: {said}"));
    }
    Error::new(
        if is(&SqlState::DISK_FULL) { ErrorKind::Full } else { ErrorKind::Unavailable },
        format!("{name}: {said}{advice}"),
    )
}

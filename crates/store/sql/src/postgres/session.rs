//! One connection, with a time limit on each statement.
//!
//! A statement is unnamed, and sets nothing beyond its transaction, so a pooler may give each
//! transaction to another server.

use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use idempotency_transport::tls::TlsFault;
use idempotency_transport::{Cause, password_flaw};
use tokio::runtime::Runtime;
use tokio_postgres::config::{Host, SslMode, SslNegotiation};
use tokio_postgres::error::{Severity, SqlState};
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{AsyncMessage, Client, Config, Connection, Row, Socket};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::server::{PASSWORD, Postgres};
use crate::error::{Error, ErrorKind};

pub type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);
type TlsStream = <MakeRustlsConnect as MakeTlsConnect<Socket>>::Stream;

/// What undoes a statement although the next one may succeed. A swap divides by zero when it has
/// missed its deadline.
const CONFLICTS: [SqlState; 4] = [
    SqlState::T_R_SERIALIZATION_FAILURE,
    SqlState::T_R_DEADLOCK_DETECTED,
    SqlState::LOCK_NOT_AVAILABLE,
    SqlState::DIVISION_BY_ZERO,
];

/// The server ends a look by itself, so that no process of it stays behind after a timeout.
const BEGIN_READ_ONLY: &str =
    "BEGIN READ ONLY; SET LOCAL lock_timeout = '1s'; SET LOCAL statement_timeout = '25s'";
/// How long to wait for the end of a statement that has timed out earlier.
const STALL_POLL: Duration = Duration::from_millis(500);

pub const NO_PRIMARY_KEY: &str = "the table idempotency_v1.records has no primary key. If a restore is running, wait for its \
                                  end, and otherwise see docs/deploy/sql.md#backup-and-restore";

pub struct Session {
    client: Client,
    runtime: Runtime,
    name: String,
    timeout: Duration,
    /// Whether the server has sent a warning since the last statement began.
    was_warned: Arc<AtomicBool>,
    has_written: AtomicBool,
}

/// A statement that has failed.
pub struct Failure {
    pub state: Option<SqlState>,
    pub cause: Cause,
    pub error: Error,
}

impl Session {
    /// Connects to the first host that accepts. The session has a runtime of its own, so its
    /// methods block.
    pub fn open(server: &Postgres, timeout: Duration) -> Result<Self, Error> {
        let name = format!("PostgreSQL at {server}");
        let tls = server.tls.connector()?;
        let hosts = server.configs()?;

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| Error::unavailable(format!("{name}: {error}")))?;
        let (client, connection) = connect(&runtime, &name, timeout, &hosts, &tls)
            .map_err(|error| with_login_advice(error, server, &hosts))?;

        let was_warned = Arc::new(AtomicBool::new(false));
        runtime.spawn(drive(connection, Arc::clone(&was_warned)));

        Ok(Self {
            client,
            runtime,
            name,
            timeout,
            was_warned,
            has_written: AtomicBool::new(false),
        })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn query(
        &self,
        statement: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, Failure> {
        block_with_timeout(
            &self.runtime,
            &self.name,
            self.timeout,
            self.client.query_typed(statement, parameters),
        )
    }

    /// Runs a statement that writes, and fails if the server warns meanwhile. PostgreSQL only warns
    /// when it stops waiting for a synchronous standby, which may then lack the commit.
    pub fn write(
        &self,
        statement: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, Failure> {
        self.was_warned.store(false, Ordering::Relaxed);
        let rows = self.query(statement, parameters)?;

        if self.was_warned.load(Ordering::Relaxed) {
            let error = Error::unavailable(format!(
                "{}: it has warned at a commit, so a standby may lack it",
                self.name
            ));
            return Err(Failure {
                state: None,
                cause: Cause::Other,
                error,
            });
        }

        self.has_written.store(true, Ordering::Relaxed);
        Ok(rows)
    }

    pub fn has_written(&self) -> bool {
        self.has_written.load(Ordering::Relaxed)
    }

    /// Whether the server is still at an earlier statement, or is silent.
    pub fn is_stalled(&self) -> bool {
        self.runtime.block_on(async {
            let nothing = self.client.batch_execute("");
            tokio::time::timeout(STALL_POLL, nothing).await.is_err()
        })
    }

    /// Runs the statements of `look` in a transaction that can change nothing.
    pub fn read_only<T, E: From<Failure>>(
        &self,
        look: impl FnOnce(&Self) -> Result<T, E>,
    ) -> Result<T, E> {
        self.run_script(BEGIN_READ_ONLY)?;
        let found = look(self);
        self.run_script("ROLLBACK")?;
        found
    }

    /// Runs several statements as one transaction.
    pub fn run_script(&self, script: &str) -> Result<(), Failure> {
        block_with_timeout(
            &self.runtime,
            &self.name,
            self.timeout,
            self.client.batch_execute(script),
        )
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        failure.error
    }
}

/// Drives a connection until it ends, and notes the server's warnings.
async fn drive(mut connection: Connection<Socket, TlsStream>, was_warned: Arc<AtomicBool>) {
    while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await {
        if let AsyncMessage::Notice(notice) = &message
            && notice.parsed_severity() == Some(Severity::Warning)
        {
            was_warned.store(true, Ordering::Relaxed);
        }
    }
}

/// Tries each address of each host in turn. The driver would wait for ever at one that accepts the
/// connection and is then silent.
fn connect(
    runtime: &Runtime,
    name: &str,
    timeout: Duration,
    hosts: &[Config],
    tls: &MakeRustlsConnect,
) -> Result<(Client, Connection<Socket, TlsStream>), Error> {
    let mut failure = Error::invalid(format!("{name}: the URL has no host"));

    for host in hosts {
        let host_timeout = share(timeout, hosts.len());
        let addresses = runtime.block_on(resolve_addresses(host, host_timeout));
        let address_timeout = host
            .get_connect_timeout()
            .copied()
            .unwrap_or(share(host_timeout, addresses.len()));

        for address in addresses {
            match connect_to(runtime, name, address_timeout, address, tls) {
                Ok(connected) => return Ok(connected),
                Err(error) => failure = error,
            }
        }
    }

    Err(failure)
}

/// Adds to the error of a refused login where the password is set, and what seems wrong with it.
fn with_login_advice(mut error: Error, server: &Postgres, hosts: &[Config]) -> Error {
    if !error.is_refused_login {
        return error;
    }
    let option = server.password_option;
    error.message += &format!(": check the user, and {PASSWORD} or {option}");

    let password = hosts.first().and_then(Config::get_password);
    if let Some(password) = password.map(String::from_utf8_lossy)
        && let Some(flaw) = password_flaw(&password, server.password_file.as_deref())
    {
        error.message += &format!(": {flaw}");
    }
    error
}

/// An equal share of `time` for each of several attempts.
fn share(time: Duration, attempts: usize) -> Duration {
    time / u32::try_from(attempts).unwrap_or(u32::MAX).max(1)
}

/// Connects to one address. Under `sslmode=prefer`, a failure that TLS may have caused is followed
/// by an attempt without TLS. If that fails too, the error is that of the first.
fn connect_to(
    runtime: &Runtime,
    name: &str,
    timeout: Duration,
    mut address: Config,
    tls: &MakeRustlsConnect,
) -> Result<(Client, Connection<Socket, TlsStream>), Error> {
    let attempt =
        |config: &Config| block_with_timeout(runtime, name, timeout, config.connect(tls.clone()));
    let Failure {
        state,
        cause,
        error,
    } = match attempt(&address) {
        Ok(connected) => return Ok(connected),
        Err(failed) => failed,
    };

    // As libpq does under `prefer`. pg_hba.conf may let the user in only without TLS.
    let may_be_due_to_tls =
        state == Some(SqlState::INVALID_AUTHORIZATION_SPECIFICATION) || cause == Cause::Certificate;
    if may_be_due_to_tls
        && address.get_ssl_mode() == SslMode::Prefer
        && let Ok(connected) = attempt(address.ssl_mode(SslMode::Disable))
    {
        return Ok(connected);
    }

    // An older server takes the handshake for a malformed message, and closes the connection.
    if cause == Cause::Closed && address.get_ssl_negotiation() == SslNegotiation::Direct {
        return Err(Error::unavailable(format!(
            "{}: sslnegotiation=direct needs PostgreSQL 17 or newer, with ssl = on",
            error.message
        )));
    }

    Err(error)
}

/// Resolves the host's name, and returns its settings once for each IP address. If there is nothing
/// to resolve or the lookup fails, it returns them unchanged, and the driver reports any failure.
async fn resolve_addresses(host: &Config, timeout: Duration) -> Vec<Config> {
    let ([Host::Tcp(name)], [], [port]) =
        (host.get_hosts(), host.get_hostaddrs(), host.get_ports())
    else {
        return vec![host.clone()];
    };

    match tokio::time::timeout(timeout, tokio::net::lookup_host((name.as_str(), *port))).await {
        Ok(Ok(found)) => found
            .map(|address| host.clone().hostaddr(address.ip()).clone())
            .collect(),
        Ok(Err(_)) | Err(_) => vec![host.clone()],
    }
}

/// Blocks until `work` is done or `timeout` has passed. `name` is the server's, for messages.
fn block_with_timeout<T>(
    runtime: &Runtime,
    name: &str,
    timeout: Duration,
    work: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, Failure> {
    match runtime.block_on(async { tokio::time::timeout(timeout, work).await }) {
        Ok(done) => done.map_err(|error| Failure {
            state: error.code().cloned(),
            cause: Cause::from_error(&error),
            error: convert_error(name, &error),
        }),
        Err(_) => Err(Failure {
            state: None,
            cause: Cause::Other,
            error: Error::unavailable(format!("{name}: no answer within {timeout:?}")),
        }),
    }
}

/// Turns an error of the driver into ours, with its kind and any advice. The detail of a server's
/// error may quote a row, so only its message is used.
fn convert_error(name: &str, error: &tokio_postgres::Error) -> Error {
    let said = match error.as_db_error() {
        Some(from_server) => from_server.message().to_owned(),
        None => idempotency_transport::innermost_cause(error),
    };
    let is = |state: &SqlState| error.code() == Some(state);

    // The swap's `ON CONFLICT` fails like this if the key has no unique index.
    if is(&SqlState::INVALID_COLUMN_REFERENCE) {
        return Error::unavailable(format!("{name}: {NO_PRIMARY_KEY}"));
    }
    // The swap divides by zero on purpose, to undo itself after its deadline.
    if is(&SqlState::DIVISION_BY_ZERO) {
        return Error::new(
            ErrorKind::Conflict,
            format!("{name}: a write has missed its deadline"),
        );
    }
    if CONFLICTS.iter().any(is) {
        return Error::new(ErrorKind::Conflict, format!("{name}: {said}"));
    }

    let kind = if is(&SqlState::DISK_FULL) {
        ErrorKind::Full
    } else {
        ErrorKind::Unavailable
    };
    let advice = advice(error, &said);
    // The driver has no type for a missing password, and PgBouncer refuses only in words.
    let is_refused_login = error.code() == Some(&SqlState::INVALID_PASSWORD)
        || said.contains("password missing")
        || said.contains("authentication failed");
    Error {
        is_refused_login,
        ..Error::new(kind, format!("{name}: {said}{advice}"))
    }
}

const HOW_TO_SIGN: &str = "with your files and the server's name, or with IP:ADDRESS in place of DNS:NAME: \
    echo subjectAltName=DNS:NAME | openssl x509 -req -in server.csr -CA root.crt -CAkey root.key \
    -CAcreateserial -days 365 -extfile /dev/stdin -out server.crt";

/// What follows the message of an error with a known cause. It is empty for any other.
///
/// The driver has no type for a server without TLS, so only what it has `said` tells that.
fn advice(error: &tokio_postgres::Error, said: &str) -> String {
    let state = error.code();
    let fault = TlsFault::from_error(error);

    if state == Some(&SqlState::READ_ONLY_SQL_TRANSACTION) {
        ": give the address of the primary".to_owned()
    } else if fault == Some(TlsFault::UnsupportedVersion) {
        format!(
            ": a certificate of X.509 version 1 can't be checked against its authority. Sign its request again, {HOW_TO_SIGN}"
        )
    } else if fault == Some(TlsFault::CaAsServer) {
        format!(
            ": the server's certificate is that of an authority. If it is self-signed, name that very file with \
             sslrootcert=FILE in the URL's query. Otherwise sign its request again, {HOW_TO_SIGN}"
        )
    } else if fault == Some(TlsFault::Untrusted) {
        ": name the file of its authority with sslrootcert=FILE in the URL's query".to_owned()
    } else if said.contains("does not support TLS") {
        ": switch it on there, or set sslmode=disable in the URL's query if the network is safe"
            .to_owned()
    } else if fault == Some(TlsFault::WrongName) {
        ": use a name of the certificate as the host. sslmode=verify-ca accepts any name only with sslrootcert=FILE"
            .to_owned()
    } else {
        idempotency_transport::tls::advice(fault.as_slice())
    }
}

//! One connection to one server: a single Redis, a Sentinel or a node of a cluster.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::{FutureExt as _, select_ok};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use redis::ConnectionAddr::{TcpTls, Unix};
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::{
    Arg, AsyncConnectionConfig, Cmd, ConnectionInfo, ErrorKind, Pipeline, RedisFuture, RedisResult,
    Value,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use crate::context::Context;
use crate::lookup::Addresses;
use crate::tls_error::HandshakeError;
use crate::tls_socket::TlsSocket;
use crate::warnings::Topic;
use crate::{CONNECT_TIMEOUT, NONCE_WORD, RETRY_INTERVAL};

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// The connection closes when the last clone is dropped.
#[derive(Clone)]
pub struct Node {
    connection: MultiplexedConnection,
    driver: Arc<Driver>,
}

/// The task that owns the socket.
struct Driver {
    task: AbortHandle,
    is_closed: watch::Sender<bool>,
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Node {
    /// Connects. The caller sets the timeouts, also those of the commands.
    pub async fn open(context: &Arc<Context>, info: &ConnectionInfo) -> RedisResult<Self> {
        let config = AsyncConnectionConfig::new().set_response_timeout(None);
        Self::open_with(context, info, &config).await
    }

    /// Like [`Self::open`], with a single attempt.
    pub async fn open_once(context: &Arc<Context>, info: &ConnectionInfo) -> RedisResult<Self> {
        let config = AsyncConnectionConfig::new().set_response_timeout(None);
        let addresses = context.resolver.resolve(info).await?;
        Self::attempt(context, info, &addresses, &config).await
    }

    /// Connects for the cluster client. Adds a timeout, which that client doesn't set, and delays
    /// an error.
    pub async fn open_in_cluster(
        context: &Arc<Context>,
        info: &ConnectionInfo,
        config: &AsyncConnectionConfig,
    ) -> RedisResult<Self> {
        let opened = timeout(CONNECT_TIMEOUT / 2, Self::open_with(context, info, config)).await;
        fail_slowly(opened.unwrap_or_else(|elapsed| Err(io::Error::from(elapsed).into()))).await
    }

    /// Connects, with another parallel attempt every `RETRY_INTERVAL`, and returns the result of
    /// the first that ends.
    ///
    /// TCP resends a lost handshake only after a second or more, and cancelling an attempt early
    /// would never let a slow one succeed.
    async fn open_with(
        context: &Arc<Context>,
        info: &ConnectionInfo,
        config: &AsyncConnectionConfig,
    ) -> RedisResult<Self> {
        let addresses = context.resolver.resolve(info).await?;

        let mut attempts = FuturesUnordered::new();
        loop {
            attempts.push(Self::attempt(context, info, &addresses, config));
            if let Ok(Some(result)) = timeout(RETRY_INTERVAL, attempts.next()).await {
                return result;
            }
        }
    }

    /// Makes one attempt to connect: opens a socket to whichever address accepts first, logs in,
    /// and spawns the task that drives the connection.
    async fn attempt(
        context: &Arc<Context>,
        info: &ConnectionInfo,
        addresses: &Addresses,
        config: &AsyncConnectionConfig,
    ) -> RedisResult<Self> {
        let socket: Box<dyn Socket> = if let Unix(path) = info.addr() {
            Box::new(UnixStream::connect(path).await?)
        } else if addresses.is_empty() {
            return Err(io::Error::other("the host has no address").into());
        } else {
            let attempts = addresses
                .iter()
                .map(|address| open_socket(context, info, *address).boxed());
            let (socket, _) = select_ok(attempts).await?;
            socket
        };

        let settings = info.redis_settings().clone();
        let settings = match context.current_password() {
            Some(password) => settings.set_password(password),
            None => settings,
        };

        let opened =
            MultiplexedConnection::new_with_config(&settings, socket, config.clone()).await;
        let (connection, driver) = opened.inspect_err(|error| {
            if error.kind() == ErrorKind::AuthenticationFailed {
                let server = info.addr();
                let advice = context.login_advice(info);
                context.warnings.warn(
                    Topic::Authentication,
                    format_args!("no connection to {server}: authentication failed: {advice}"),
                );
            }
        })?;

        let is_closed = watch::Sender::new(false);
        let closing = is_closed.clone();
        let task = tokio::spawn(driver.map(move |()| closing.send_replace(true))).abort_handle();
        Ok(Self {
            connection,
            driver: Arc::new(Driver { task, is_closed }),
        })
    }

    /// Returns the connection without the check for stray replies. Only for commands that have no
    /// nonce.
    pub const fn raw_connection(&mut self) -> &mut MultiplexedConnection {
        &mut self.connection
    }

    pub fn is_closed(&self) -> bool {
        *self.driver.is_closed.borrow()
    }

    /// Waits until either side has closed the connection.
    pub async fn closed(&self) {
        let _ = self
            .driver
            .is_closed
            .subscribe()
            .wait_for(|is_closed| *is_closed)
            .await;
    }

    /// Sends a command, and closes the connection if the reply belongs to another one. Replies are
    /// matched to commands by their order, so after a stray reply all later ones are wrong too.
    async fn request(&mut self, command: &Cmd) -> RedisResult<Value> {
        let reply = self.connection.req_packed_command(command).await?;
        if is_stray(command, &reply) {
            self.driver.task.abort();
            self.driver.is_closed.send_replace(true);
        }
        Ok(reply)
    }
}

/// Opens a TCP connection, with TLS if `info` asks for it. Each name that the certificate may have
/// is tried on a new connection.
async fn open_socket(
    context: &Arc<Context>,
    info: &ConnectionInfo,
    address: SocketAddr,
) -> io::Result<Box<dyn Socket>> {
    let server @ TcpTls { host, .. } = info.addr() else {
        return Ok(Box::new(open_tcp(address).await?));
    };

    let mut errors = Vec::new();
    for name in context.tls.accepted_names(host) {
        let socket = open_tcp(address).await?;
        match context.tls.handshake(socket, name, &context.warnings).await {
            Ok(stream) => {
                return Ok(Box::new(TlsSocket {
                    stream,
                    server: server.to_string(),
                    context: Arc::clone(context),
                }));
            }
            Err(error) => errors.push(error),
        }
    }

    let error = HandshakeError::new(&errors);
    context.warnings.warn(
        Topic::Tls,
        format_args!("no connection to {server}: {error}"),
    );
    Err(io::Error::other(error))
}

async fn open_tcp(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = TcpStream::connect(address).await?;
    // With Nagle's algorithm, a command would wait for the reply to the one before it.
    socket.set_nodelay(true)?;
    // Otherwise the kernel would keep sending the commands of a closed connection, and delay those
    // of the next one.
    socket.set_zero_linger()?;
    Ok(socket)
}

pub fn word_of(command: &Cmd, index: usize) -> Option<&[u8]> {
    let Arg::Simple(word) = command.args_iter().nth(index)? else {
        return None;
    };
    Some(word)
}

/// Returns the nonce of a command that calls a script as the filter does, and `None` for any other.
pub fn nonce_of(command: &Cmd) -> Option<u64> {
    if !word_of(command, 0)?.starts_with(b"EVAL") {
        return None;
    }

    let nonce = word_of(command, NONCE_WORD)?;
    str::from_utf8(nonce).ok()?.parse().ok()
}

/// Whether the command has a nonce, and the reply is neither an error nor an array that begins with
/// that nonce.
fn is_stray(command: &Cmd, reply: &Value) -> bool {
    let Some(nonce) = nonce_of(command) else {
        return false;
    };
    if matches!(reply, Value::ServerError(_)) {
        return false;
    }

    let first = reply.as_sequence().and_then(<[Value]>::first);
    let echoed: Option<u64> = first.and_then(|first| redis::from_redis_value_ref(first).ok());
    echoed != Some(nonce)
}

/// Turns a reply to `CLUSTER SLOTS` without any slots into an error.
fn require_slots(reply: RedisResult<Value>) -> RedisResult<Value> {
    let ranges = reply?.extract_error()?;
    if ranges == Value::Array(Vec::new()) {
        return Err(io::Error::other("the cluster has no slots").into());
    }
    Ok(ranges)
}

/// Delays an error, because the cluster client retries without a pause. The delay is short, because
/// that client sends no commands during it.
async fn fail_slowly<T>(result: RedisResult<T>) -> RedisResult<T> {
    if result.is_err() {
        sleep(RETRY_INTERVAL / 5).await;
    }
    result
}

impl ConnectionLike for Node {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        let reply = self.request(command);
        // The client itself asks for the slots, and a reply without any is a failure too.
        if !matches!(command.args_iter().next(), Some(Arg::Simple(b"CLUSTER"))) {
            return Box::pin(reply);
        }
        Box::pin(reply.map(require_slots).then(fail_slowly))
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        commands: &'a Pipeline,
        skip: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        self.connection.req_packed_commands(commands, skip, count)
    }

    fn get_db(&self) -> i64 {
        0
    }
}

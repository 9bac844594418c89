//! A real Redis server with blocking and async interfaces.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use idempotency::config::RecordFormat;
use redis::{
    Client, Cmd, ConnectionLike as _, IntoConnectionInfo as _, RedisConnectionInfo, RedisResult,
    Value,
};
use tempfile::TempDir;

use crate::port::Port;
use crate::process::{Process, blocking};
use crate::wait::eventually;

/// How long a reply may take.
const PATIENCE: Duration = Duration::from_secs(20);

/// The arguments for a Redis that keeps no append-only file.
const WITHOUT_AOF: [&str; 2] = ["--appendonly", "no"];

/// A `redis-server` with a blocking interface, killed on drop. By default, it has an append-only
/// file that it flushes at each write, because `run` and `protect` refuse any other Redis.
pub struct RedisServer {
    /// The format of the records that the methods in [`crate::record`] create.
    pub format: RecordFormat,
    process: Process,
    port: Port,
    arguments: Vec<String>,
    directory: TempDir,
}

impl RedisServer {
    pub fn start() -> RedisServer {
        RedisServer::start_with(&[])
    }

    /// For measurements that the disk must not affect.
    pub fn without_aof() -> RedisServer {
        RedisServer::start_with(&WITHOUT_AOF)
    }

    /// Appends `arguments` to the default `redis-server` arguments.
    pub fn start_with(arguments: &[&str]) -> RedisServer {
        RedisServer::start_owned(
            arguments
                .iter()
                .map(|argument| (*argument).to_owned())
                .collect(),
        )
    }

    fn start_owned(arguments: Vec<String>) -> RedisServer {
        let (port, directory) = (Port::new(), folder_for_data());
        let process = serve(directory.path().to_owned(), port.addr(), &arguments);
        RedisServer {
            format: RecordFormat::Hash,
            process,
            port,
            arguments,
            directory,
        }
    }

    pub fn addr(&self) -> SocketAddr {
        self.port.addr()
    }

    pub fn url(&self) -> String {
        format!("redis://{}", self.addr())
    }

    /// Sends commands and returns the replies.
    pub fn call(&self, commands: &[u8]) -> Vec<u8> {
        // Redis answers the QUIT last, and closes.
        let mut replies = exchange(
            self.addr(),
            &[commands, b"*1\r\n$4\r\nQUIT\r\n"].concat(),
            PATIENCE,
        )
        .expect("replies of Redis");
        assert!(replies.ends_with(b"+OK\r\n"), "{}", replies.escape_ascii());
        replies.truncate(replies.len() - 5);
        replies
    }

    /// Runs a command and returns the reply, one array item per line. Panics on an error reply.
    pub fn command(&self, argv: &[&str]) -> String {
        command(self.addr(), argv)
    }

    /// Returns a field of this section of `INFO`.
    pub fn info_field(&self, section: &str, name: &str) -> Option<String> {
        self.command(&["INFO", section])
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
            .map(|value| value.trim().to_owned())
    }

    /// Runs a command and returns the reply with its bytes unchanged.
    pub(crate) fn value<T: redis::FromRedisValue>(&self, argv: &[&str]) -> RedisResult<T> {
        Ok(redis::from_redis_value(
            query(self.addr(), argv, PATIENCE)?.extract_error()?,
        )?)
    }

    /// Sends SIGKILL.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Sends SIGSTOP. Connections succeed but get no replies.
    pub fn pause(&self) {
        self.process.pause();
    }
}

/// A `redis-server` for async tests.
pub struct Redis(RedisServer);

impl Redis {
    pub async fn start() -> Redis {
        Redis::start_with(&[]).await
    }

    pub async fn without_aof() -> Redis {
        Redis::start_with(&WITHOUT_AOF).await
    }

    /// Appends `arguments` to the default `redis-server` arguments.
    pub async fn start_with(arguments: &[&str]) -> Redis {
        let arguments = arguments
            .iter()
            .map(|argument| (*argument).to_owned())
            .collect();
        Redis(blocking(move || RedisServer::start_owned(arguments)).await)
    }

    pub fn addr(&self) -> SocketAddr {
        self.0.addr()
    }

    /// The same server with its blocking interface.
    pub fn blocking(&self) -> &RedisServer {
        &self.0
    }

    /// Runs an inline command and returns the raw reply.
    pub async fn command(&self, line: &str) -> String {
        let (addr, body) = (self.addr(), format!("{line}\r\nQUIT\r\n"));
        let reply = blocking(move || exchange(addr, body.as_bytes(), PATIENCE)).await;
        String::from_utf8_lossy(&reply.expect("a reply of Redis")).into_owned()
    }

    /// Waits until the reply to an inline command contains this text.
    pub async fn wait_reply(&self, line: &str, text: &str) {
        eventually(&format!("{text} in {line}"), async || {
            self.command(line).await.contains(text)
        })
        .await;
    }

    /// Starts a replica of `primary` and waits until it is in sync.
    pub async fn replica_of(primary: SocketAddr) -> Redis {
        let replica =
            Redis::start_with(&["--replicaof", "127.0.0.1", &primary.port().to_string()]).await;
        replica
            .wait_reply("INFO replication", "master_link_status:up")
            .await;
        replica
    }

    /// Swaps roles with its replica by `FAILOVER`, which loses no write and closes no connection.
    pub async fn fail_over_to(&self, replica: &Redis) {
        self.wait_reply("INFO replication", "state=online").await;
        self.ask(&["FAILOVER"]).await;
        replica.wait_reply("INFO replication", "role:master").await;
        self.wait_reply("INFO replication", "no-failover").await;
    }

    /// Runs a command and returns the reply, one array item per line. Panics on an error reply.
    pub async fn ask(&self, argv: &[&str]) -> String {
        let (addr, argv) = (
            self.addr(),
            argv.iter()
                .map(|word| (*word).to_owned())
                .collect::<Vec<_>>(),
        );
        blocking(move || command(addr, &argv)).await
    }

    /// Whether it runs and is not paused.
    pub async fn answers(&self) -> bool {
        let addr = self.addr();
        blocking(move || query(addr, &["PING"], Duration::from_millis(500)))
            .await
            .is_ok()
    }

    /// Sends SIGKILL.
    pub fn kill(&mut self) {
        self.0.kill();
    }

    /// Restarts on the same port. Data is lost unless the test has passed `--appendonly` itself.
    pub async fn restart(&mut self) {
        self.kill();
        let RedisServer {
            directory,
            port,
            arguments,
            ..
        } = &self.0;
        let (directory, addr, arguments) =
            (directory.path().to_owned(), port.addr(), arguments.clone());
        if !arguments.iter().any(|argument| argument == "--appendonly") {
            // Redis 7 has a folder, and earlier versions a file.
            let _ = std::fs::remove_dir_all(directory.join("appendonlydir"));
            let _ = std::fs::remove_file(directory.join("appendonly.aof"));
        }
        self.0.process = blocking(move || serve(directory, addr, &arguments)).await;
    }

    /// Sends SIGSTOP. Connections stay open.
    pub fn pause(&self) {
        self.0.pause();
    }

    /// Sends SIGCONT.
    pub fn resume(&self) {
        self.0.process.resume();
    }
}

/// What a [`Sentinel`] calls its primary.
pub const PRIMARY: &str = "idem";

/// A Sentinel with a quorum of one that reacts within a second.
pub struct Sentinel {
    port: Port,
    process: Process,
    _directory: TempDir,
}

impl Sentinel {
    /// Watches this primary and its replicas.
    pub async fn watching(primary: &Redis) -> Sentinel {
        let (port, directory) = (
            Port::new(),
            tempfile::tempdir().expect("a temporary directory"),
        );
        let settings = format!(
            "port {}\nbind 127.0.0.1\nsentinel monitor {PRIMARY} 127.0.0.1 {} 1\n\
             sentinel down-after-milliseconds {PRIMARY} 500\nsentinel failover-timeout {PRIMARY} 4000\n\
             sentinel parallel-syncs {PRIMARY} 2\n",
            port.number(),
            primary.addr().port()
        );
        std::fs::write(directory.path().join("sentinel.conf"), settings)
            .expect("a writable folder");
        let mut command = Command::new("redis-server");
        command
            .args(["sentinel.conf", "--sentinel"])
            .current_dir(directory.path());
        let process = Process::serving(command, directory.path().join("log"), port.addr()).await;
        let process = process.unwrap_or_else(|why| panic!("{why}"));
        Sentinel {
            port,
            process,
            _directory: directory,
        }
    }

    pub fn addr(&self) -> SocketAddr {
        self.port.addr()
    }

    /// Sends SIGSTOP. Connections stay open.
    pub fn pause(&self) {
        self.process.pause();
    }

    /// Sends SIGCONT.
    pub fn resume(&self) {
        self.process.resume();
    }

    /// Runs a command and returns the raw reply.
    pub async fn command(&self, argv: &'static [&str]) -> String {
        let addr = self.addr();
        let mut body = Cmd::new().arg(argv).get_packed_command();
        // A Sentinel may not know QUIT; every server closes after a broken command.
        body.extend(b"*x\r\n");
        let reply = blocking(move || exchange(addr, &body, PATIENCE)).await;
        String::from_utf8_lossy(&reply.expect("a reply of the Sentinel")).into_owned()
    }
}

/// A flush costs nothing in memory, and can stall on a busy disk. A container's /dev/shm is too small.
fn folder_for_data() -> TempDir {
    const MEMORY: &std::ffi::CStr = c"/dev/shm";

    // SAFETY: the structure is plain data, and both pointers are valid.
    let has_room = unsafe {
        let mut volume: libc::statvfs = std::mem::zeroed();
        libc::statvfs(MEMORY.as_ptr(), &mut volume) == 0
            && volume.f_bavail * volume.f_frsize > 2 << 30
    };
    let in_memory = has_room.then(|| tempfile::tempdir_in(MEMORY.to_str().unwrap()).ok());

    in_memory
        .flatten()
        .unwrap_or_else(|| tempfile::tempdir().expect("a temporary directory"))
}

/// Starts Redis and waits until it has loaded its data.
fn serve(directory: PathBuf, addr: SocketAddr, arguments: &[String]) -> Process {
    let mut command = Command::new("redis-server");
    command
        .args([
            "--port",
            &addr.port().to_string(),
            "--bind",
            "127.0.0.1",
            "--save",
            "",
            "--appendonly",
            "yes",
            "--appendfsync",
            "always",
        ])
        .args(["--databases", "4", "--loglevel", "warning"])
        .args(arguments)
        .current_dir(&directory);
    let mut process = Process::start(command, directory.join("redis.log"));
    // A refusal, such as NOAUTH, also shows that it serves.
    let is_ready = || match query(addr, &["PING"], PATIENCE) {
        Ok(Value::ServerError(error)) => error.code() != "LOADING",
        reply => reply.is_ok(),
    };
    process
        .wait_ready(is_ready)
        .unwrap_or_else(|why| panic!("{why}"));
    process
}

/// Runs a command on a connection of its own. An error reply is a [`Value::ServerError`].
fn query(addr: SocketAddr, argv: &[impl AsRef<str>], limit: Duration) -> RedisResult<Value> {
    // Tests count the commands that a server has seen.
    let settings = RedisConnectionInfo::default().set_skip_set_lib_name();
    let server = (addr.ip().to_string(), addr.port())
        .into_connection_info()?
        .set_redis_settings(settings);
    let mut connection = Client::open(server)?.get_connection_with_timeout(limit)?;
    connection.set_read_timeout(Some(limit))?;
    connection.req_command(Cmd::new().arg(argv.iter().map(AsRef::as_ref).collect::<Vec<&str>>()))
}

fn command(addr: SocketAddr, argv: &[impl AsRef<str>]) -> String {
    text(query(addr, argv, PATIENCE).expect("a reply of Redis"))
}

fn text(value: Value) -> String {
    match value {
        Value::Nil => String::new(),
        Value::BulkString(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Value::Array(values) => values.into_iter().map(text).collect::<Vec<_>>().join("\n"),
        Value::ServerError(error) => panic!("{error}"),
        scalar => redis::from_redis_value(scalar).expect("a status or a number"),
    }
}

/// Sends bytes and reads until the server closes, for tests of what is on the wire.
pub(crate) fn exchange(addr: SocketAddr, body: &[u8], limit: Duration) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&addr, limit)?;
    stream.set_read_timeout(Some(limit))?;
    stream.write_all(body)?;
    let mut reply = Vec::new();
    stream.read_to_end(&mut reply)?;
    Ok(reply)
}

//! The Envoy process, which never outlives the command, and the lines that it prints.

use std::io::{BufRead as _, BufReader, Read};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver, SyncSender};

use idempotency_records::session::{PASSWORD, URL};
use idempotency_settle::SECRET;
use idempotency_sql_store as sql;

use crate::child::Child;
use crate::envoy_files::{ADMIN_ADDRESS, BOOTSTRAP, EnvoyFiles};
use crate::error::Error;

/// How many lines may wait to be printed.
const BACKLOG: usize = 4096;

pub enum Line {
    /// An entry of the access log.
    Access(String),
    /// A warning or an error of Envoy or the filter.
    Log(String),
}

/// Starts the Envoy of these files, and returns it with its lines. Their channel is disconnected
/// once Envoy has ended. Call it on the main thread.
pub fn start(
    binary: &Path,
    files: &EnvoyFiles,
    redis_password: Option<&str>,
) -> Result<(Child, Receiver<Line>), Error> {
    let mut command = Command::new(binary);
    add_arguments(&mut command, files);

    remove_secrets(&mut command);
    if let Some(password) = redis_password {
        command.env(PASSWORD, password);
    }

    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());

    let mut child = spawn(&mut command)?;

    let (sender, lines) = mpsc::sync_channel(BACKLOG);
    if let Some(stdout) = child.process.stdout.take()
        && let Some(stderr) = child.process.stderr.take()
    {
        spawn_line_reader(stdout, Line::Access, sender.clone());
        spawn_line_reader(stderr, Line::Log, sender);
    }
    Ok((child, lines))
}

/// Starts an Envoy. Call it on the main thread.
pub fn spawn(command: &mut Command) -> Result<Child, Error> {
    // SIGUSR1 would end an Envoy that has not installed its handler yet.
    // SAFETY: the closure only makes a system call.
    unsafe {
        command.pre_exec(|| {
            libc::signal(libc::SIGUSR1, libc::SIG_IGN);
            Ok(())
        });
    }

    Child::spawn(command).map_err(|error| {
        Error::usage(format!(
            "can't start {} ({error}): set ENVOY_PATH to an Envoy 1.36 or newer",
            command.get_program().display()
        ))
    })
}

/// Keeps the variables with secrets from Envoy, which needs none of them.
pub fn remove_secrets(command: &mut Command) {
    command
        .env_remove(URL)
        .env_remove(sql::URL)
        .env_remove(sql::PASSWORD)
        .env_remove(SECRET);
}

/// Adds Envoy's options: its files, its number of workers, and how it drains and logs.
fn add_arguments(command: &mut Command, files: &EnvoyFiles) {
    // Unlike Envoy's own count, this one respects the limits of a container.
    let workers = std::thread::available_parallelism().map_or(1, usize::from);

    command.arg("--config-path").arg(files.path(BOOTSTRAP));
    command
        .arg("--admin-address-path")
        .arg(files.path(ADMIN_ADDRESS));
    command.args([
        "--concurrency",
        &workers.to_string(),
        "--disable-hot-restart",
    ]);
    command.args([
        "--drain-strategy",
        "immediate",
        "--file-flush-interval-msec",
        "50",
    ]);
    command.args([
        "--log-level",
        "error",
        "--component-log-level",
        "wasm:warn,config:warn",
        "--log-format",
        "%v",
    ]);
}

/// Starts a thread that sends each line of `output` to `sender`, wrapped by `kind`.
fn spawn_line_reader(
    output: impl Read + Send + 'static,
    kind: fn(String) -> Line,
    sender: SyncSender<Line>,
) {
    std::thread::spawn(move || {
        for bytes in BufReader::new(output).split(b'\n').map_while(Result::ok) {
            let line = kind(String::from_utf8_lossy(&bytes).into_owned());
            if sender.send(line).is_err() {
                break;
            }
        }
    });
}

//! The Envoy process, which never outlives the command, and the lines that it prints.

use std::io::{self, BufRead as _, BufReader, Read};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::Duration;

use idempotency_records::session::{PASSWORD, URL};
use idempotency_settle::SECRET;
use idempotency_sql_store as sql;
use rustix::process::{Pid, Signal};

use crate::activity::Activity;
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

/// The Envoy process. It is killed on drop.
pub struct Envoy {
    child: Child,
    lines: Receiver<Line>,
}

impl Envoy {
    /// Starts Envoy. Call it on the main thread: the kernel kills Envoy when the calling thread
    /// ends.
    pub fn start(
        binary: &Path,
        files: &EnvoyFiles,
        redis_password: Option<&str>,
    ) -> Result<Self, Error> {
        let mut command = Command::new(binary);
        add_arguments(&mut command, files);

        command
            .env_remove(URL)
            .env_remove(sql::URL)
            .env_remove(sql::PASSWORD)
            .env_remove(SECRET);
        if let Some(password) = redis_password {
            command.env(PASSWORD, password);
        }

        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());

        // The terminal sends Ctrl-C to a whole group, and Envoy would drop its requests at once.
        command.process_group(0);
        end_with_parent(&mut command);

        let mut child = command.spawn().map_err(|error| {
            Error::usage(format!(
                "can't start {} ({error}): set ENVOY_PATH to an Envoy 1.36 or newer",
                binary.display()
            ))
        })?;

        let (sender, lines) = mpsc::sync_channel(BACKLOG);
        if let Some(stdout) = child.stdout.take()
            && let Some(stderr) = child.stderr.take()
        {
            spawn_line_reader(stdout, Line::Access, sender.clone());
            spawn_line_reader(stderr, Line::Log, sender);
        }
        Ok(Self { child, lines })
    }

    /// Waits for the next line. `Disconnected` means that Envoy has closed its output, because it
    /// has ended.
    pub fn next_line(&self, timeout: Duration) -> Result<Line, RecvTimeoutError> {
        self.lines.recv_timeout(timeout)
    }

    pub fn activity(&self) -> Activity {
        Activity::for_process_family(self.child.id())
    }

    /// Asks Envoy to write out its access log and end. It doesn't wait for requests.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Ends Envoy, unless it has ended, and returns how it ended.
    pub fn kill(&mut self) -> io::Result<ExitStatus> {
        // The id of a process that was waited for may already be that of another.
        if self.child.try_wait()?.is_none() {
            self.signal(Signal::KILL);
        }
        self.child.wait()
    }

    /// Signals the group, in case the program is a script that starts Envoy.
    fn signal(&self, signal: Signal) {
        let _ = rustix::process::kill_process_group(Pid::from_child(&self.child), signal);
    }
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

impl Drop for Envoy {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}

/// Has the kernel kill the child when this process ends, even by SIGKILL. That misses Envoy if
/// `ENVOY_PATH` is a script without `exec`.
#[cfg(target_os = "linux")]
fn end_with_parent(command: &mut Command) {
    let parent = rustix::process::getpid();
    let arm = move || {
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
        // The parent may have ended before that call.
        if rustix::process::getppid() == Some(parent) {
            Ok(())
        } else {
            Err(io::ErrorKind::Interrupted.into())
        }
    };
    // SAFETY: `arm` only makes two system calls, and neither allocates nor takes a lock.
    unsafe { command.pre_exec(arm) };
}

/// Only Linux has a signal for the death of the parent.
#[cfg(not(target_os = "linux"))]
fn end_with_parent(_: &mut Command) {}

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

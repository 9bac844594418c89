//! Runs the `idempotency` command: [`Cli`] until it exits or prompts, and [`Running`] as a proxy.
//! The submodules build its inputs and parse its output.

mod config;
pub mod config_cases;
pub mod console;
#[cfg(feature = "sql")]
pub mod database;
#[cfg(feature = "sql")]
pub mod disk;
pub mod exit;
pub mod findings;
pub mod manifests;
pub mod on_call;
pub mod operator;
mod running;
pub mod scratch;
pub mod seal;
#[cfg(feature = "sql")]
pub mod settle;
pub mod verify;

use std::env;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::{FromRawFd as _, OwnedFd};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;

use serde_json::Value;
use tempfile::TempDir;

pub use self::config::Config;
pub use self::running::{Running, after_script, has_ended, send_raw, url};
use crate::process::give_private_state;

/// One call of the command.
#[must_use]
pub struct Cli {
    command: Command,
    input: Vec<u8>,
    state: TempDir,
}

impl Cli {
    /// The binary. Cargo builds it only for the tests of `crates/cli`.
    pub fn path() -> &'static str {
        static PATH: LazyLock<String> = LazyLock::new(|| {
            env::var("CARGO_BIN_EXE_idempotency").expect("Cargo names the binary")
        });
        &PATH
    }

    pub fn new(arguments: &[&str]) -> Self {
        let mut command = command(arguments);
        let state = give_private_state(&mut command);
        Self {
            command,
            input: Vec::new(),
            state,
        }
    }

    /// Pipes `input` to it.
    pub fn input(mut self, input: &[u8]) -> Self {
        self.input = input.to_vec();
        self
    }

    pub fn current_dir(mut self, folder: impl AsRef<Path>) -> Self {
        self.command.current_dir(folder);
        self
    }

    pub fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.command.env(name, value);
        self
    }

    pub fn envs(
        mut self,
        pairs: impl IntoIterator<Item = (impl AsRef<OsStr>, impl AsRef<OsStr>)>,
    ) -> Self {
        self.command.envs(pairs);
        self
    }

    pub fn env_remove(mut self, name: &str) -> Self {
        self.command.env_remove(name);
        self
    }

    pub fn with(mut self, change: impl FnOnce(&mut Command)) -> Self {
        change(&mut self.command);
        self
    }

    pub fn run(mut self) -> Ended {
        let mut child = self
            .command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // The command may exit without reading.
        let _ = child.stdin.take().unwrap().write_all(&self.input);
        end(child, String::new())
    }

    /// Runs it with a terminal for its standard error.
    pub fn run_watched(mut self) -> Ended {
        let (mut terminal, told) = terminal();
        let child = self
            .command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(told)
            .spawn()
            .unwrap();
        // `command` holds the child's end of the terminal open.
        drop(self.command);
        let watching = std::thread::spawn(move || {
            let mut told = Vec::new();
            // Reading fails once the other end is closed.
            let _ = terminal.read_to_end(&mut told);
            String::from_utf8_lossy(&told).into_owned()
        });
        let ended = end(child, String::new());
        Ended {
            err: watching.join().unwrap(),
            ..ended
        }
    }

    /// Runs it on a terminal, up to its prompt.
    pub fn ask(mut self) -> Asking {
        let (terminal, input) = terminal();
        let mut child = self
            .command
            .stdin(input)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut told = Vec::new();
        let stderr = child.stderr.as_mut().unwrap();
        while !told.ends_with(b"Type yes: ") {
            let mut byte = [0];
            if stderr.read(&mut byte).unwrap() == 0 {
                panic!("it did not ask: {}", String::from_utf8_lossy(&told));
            }
            told.push(byte[0]);
        }
        Asking {
            child,
            terminal,
            told: String::from_utf8(told).unwrap(),
            _state: self.state,
        }
    }
}

pub fn run(arguments: &[&str]) -> Ended {
    Cli::new(arguments).run()
}

pub fn run_in(folder: &Path, arguments: &[&str]) -> Ended {
    Cli::new(arguments).current_dir(folder).run()
}

/// The subcommands that the output of `-h` or `--help` lists, without `help`. They are between the
/// usage and the options: in groups, or in old releases under "Commands:".
pub fn listed_subcommands(help: &str) -> Vec<&str> {
    let (_, from_usage) = help.split_once("Usage: ").unwrap();
    let (list, _) = from_usage.split_once("\nOptions:").unwrap();

    // A title is not indented. A line that is indented further continues a description.
    list.lines()
        .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
        .filter(|name| !["", "help"].contains(name))
        .collect()
}

/// The command, without the user's variables that would change what it does.
pub fn command(arguments: &[&str]) -> Command {
    let mut command = Command::new(Cli::path());
    command.args(arguments);
    for name in [
        "IDEMPOTENCY_STORE_URL",
        "IDEMPOTENCY_REDIS_URL",
        "IDEMPOTENCY_STORE_TOKEN",
        "REDIS_PASSWORD",
        "PGPASSWORD",
        "NO_COLOR",
        "USER",
    ] {
        command.env_remove(name);
    }
    command
}

/// The command's exit code and output.
#[derive(Debug)]
pub struct Ended {
    pub code: i32,
    pub out: String,
    pub err: String,
}

impl Ended {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Parses the output as JSON Lines.
    pub fn lines(&self) -> Vec<Value> {
        self.out
            .lines()
            .map(|line| {
                serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"))
            })
            .collect()
    }

    #[track_caller]
    pub fn expect(self, code: i32, says: &str) -> Self {
        let all = format!("{}{}", self.out, self.err);
        assert!(
            self.code == code && all.contains(says),
            "expected {code} and {says:?}: {self:#?}"
        );
        self
    }
}

fn end(child: Child, told: String) -> Ended {
    let output = child.wait_with_output().unwrap();
    Ended {
        code: output.status.code().expect("no signal"),
        out: String::from_utf8(output.stdout).unwrap(),
        err: told + &String::from_utf8(output.stderr).unwrap(),
    }
}

/// A command waiting at its prompt. It has read the record but not yet written.
pub struct Asking {
    child: Child,
    terminal: File,
    told: String,
    _state: TempDir,
}

/// Opens a pseudo-terminal and returns both ends.
fn terminal() -> (File, OwnedFd) {
    let (mut master, mut slave) = (0, 0);
    let null = std::ptr::null_mut();
    // SAFETY: both output pointers are valid, and the others may be null.
    assert_eq!(
        unsafe { libc::openpty(&mut master, &mut slave, null, null.cast(), null.cast()) },
        0
    );
    // SAFETY: both descriptors are open and have no other owner.
    unsafe { (File::from_raw_fd(master), OwnedFd::from_raw_fd(slave)) }
}

impl Asking {
    pub fn answer(mut self, answer: &str) -> Ended {
        self.terminal
            .write_all(format!("{answer}\n").as_bytes())
            .unwrap();
        end(self.child, self.told)
    }
}

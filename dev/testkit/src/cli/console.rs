//! Runs `idempotency console`, and reads what it prints.

use std::net::SocketAddr;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use crate::process::Process;
use crate::wait::{PATIENCE, wait_until};

/// A console that serves. It is killed when dropped.
pub struct Console {
    pub process: Process,
    url: String,
    _dir: TempDir,
}

impl Console {
    /// Starts a whole command with `--json` added, and blocks until it has printed its address.
    pub fn start(mut command: Command) -> Console {
        command.arg("--json");
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut process = Process::start(command, dir.path().join("log"));
        let url = wait_until(PATIENCE, "the console listens", || {
            assert!(process.exited().is_none(), "{}", process.output());
            Some(
                process.events("console").first()?["url"]
                    .as_str()?
                    .to_owned(),
            )
        });
        Console {
            process,
            url,
            _dir: dir,
        }
    }

    /// The printed address, which has the token unless that comes from a file.
    pub fn url(&self) -> &str {
        &self.url
    }

    pub fn addr(&self) -> SocketAddr {
        self.url
            .split('/')
            .nth(2)
            .and_then(|authority| authority.parse().ok())
            .expect("http://IP:PORT/")
    }

    /// The audit lines so far.
    pub fn audit_lines(&self) -> Vec<Value> {
        self.process.events("audit")
    }

    /// Standard output and standard error so far.
    pub fn output(&self) -> String {
        self.process.output()
    }
}

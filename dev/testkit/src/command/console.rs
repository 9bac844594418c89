//! Runs `idempotency console`, and reads what it prints.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use crate::process::Process;

const LOG: &str = "log";

/// A console that serves. It is killed when dropped.
pub struct Console {
    pub process: Process,
    url: String,
    dir: TempDir,
}

impl Console {
    /// Starts a whole command with `--json` added, and blocks until it has printed its address.
    pub fn start(mut command: Command) -> Console {
        command.arg("--json");
        let dir = tempfile::tempdir().expect("a temporary directory");
        let log = dir.path().join(LOG);
        let printed = || Some(events(&log, "console").first()?["url"].as_str()?.to_owned());
        let mut process = Process::start(command, &log);
        process
            .wait_ready(|| printed().is_some())
            .unwrap_or_else(|log| panic!("{log}"));
        let url = printed().expect("an address");
        Console { process, url, dir }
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
        events(&self.dir.path().join(LOG), "audit")
    }

    /// Standard output and standard error so far.
    pub fn output(&self) -> String {
        std::fs::read_to_string(self.dir.path().join(LOG)).expect("the log")
    }
}

fn events(log: &Path, name: &str) -> Vec<Value> {
    let text = std::fs::read(log).expect("the log");
    let lines = text
        .split(|byte| *byte == b'\n')
        .filter_map(|line| serde_json::from_slice(line).ok());
    lines.filter(|line: &Value| line["event"] == name).collect()
}

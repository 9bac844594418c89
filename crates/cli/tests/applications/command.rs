//! Runs the command, and reads the files of deploy/run/.

use std::path::{Path, PathBuf};
use std::process::Command;

use testkit::envoy::binary;
use testkit::{PATIENCE, Process, poll_until};

pub const BINARY: &str = env!("CARGO_BIN_EXE_idempotency");

/// The command in `folder`, with nothing of the user's environment.
pub fn command(folder: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(BINARY);
    command
        .args(arguments)
        .current_dir(folder)
        .env_clear()
        .env("ENVOY_PATH", binary())
        .env("TMPDIR", folder);
    command
}

pub fn shipped(name: &str) -> String {
    std::fs::read_to_string(format!(
        "{}/../../deploy/run/{name}",
        env!("CARGO_MANIFEST_DIR")
    ))
    .unwrap()
}

/// Panics if `text` lacks one of the parts to replace.
pub fn replaced(text: &str, changes: &[(&str, &str)]) -> String {
    changes.iter().fold(text.to_owned(), |text, (from, to)| {
        assert!(text.contains(from), "no {from} in {text}");
        text.replace(from, to)
    })
}

/// An `idempotency run` that listens.
pub struct Run {
    process: Process,
    log: PathBuf,
}

impl Run {
    pub async fn start(command: Command, folder: &Path) -> Self {
        let log = folder.join("run.log");
        let mut run = Self {
            process: Process::start(command, &log),
            log,
        };
        run.line_with("listening on").await;
        run
    }

    /// Sends SIGTERM to `run` alone, and returns the most seconds that it says it will wait for a running request.
    pub async fn begin_stop(&mut self) -> u64 {
        self.process.terminate();
        let line = self.line_with(" s at most").await;
        line.split_whitespace()
            .rev()
            .nth(3)
            .unwrap()
            .parse()
            .unwrap_or_else(|_| panic!("{line}"))
    }

    pub async fn exit_code(&mut self) -> Option<i32> {
        poll_until(PATIENCE, "run ends", async || self.process.exited())
            .await
            .code()
    }

    async fn line_with(&mut self, text: &str) -> String {
        poll_until(PATIENCE, text, async || {
            let output = std::fs::read_to_string(&self.log).unwrap();
            assert!(self.process.exited().is_none(), "{output}");
            output
                .split_inclusive('\n')
                .find(|line| line.contains(text) && line.ends_with('\n'))
                .map(str::to_owned)
        })
        .await
    }
}

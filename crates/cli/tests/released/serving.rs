//! Starts a subcommand that serves, of a release or of today, and follows what it prints.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde_json::Value;
use testkit::files::read;
use testkit::{PATIENCE, Process, envoy, poll_until, unique_key};

use crate::build::Build;
use crate::fixture::{Facts, describe, prepared};

const SETTLE_SECRET: &str = "whsec_c2VjcmV0LW9mLXRoZS10ZXN0cy13aXRoLTMyLWJ5dGU=";

/// A subcommand that serves, and prints one object per line.
pub struct Serving {
    pub process: Process,
    log: PathBuf,
}

impl Serving {
    pub fn start(build: Build, folder: &Path, line: &str) -> Self {
        let (mut command, log) = (
            prepared(build, folder, &format!("--json {line}")),
            folder.join(unique_key()),
        );
        command.envs(
            line.starts_with("run ")
                .then(|| ("ENVOY_PATH", envoy::binary())),
        );
        // A command that is killed leaves its temporary files behind.
        command
            .env("TMPDIR", folder)
            .env("IDEMPOTENCY_SETTLE_SECRET", SETTLE_SECRET);
        Self {
            process: Process::start(command, &log),
            log,
        }
    }

    fn objects(&self) -> Vec<Value> {
        read(&self.log)
            .lines()
            .filter_map(|line| serde_json::from_str(line).ok())
            .collect()
    }

    pub async fn wait(&self, what: &str, is_it: impl Fn(&Value) -> bool) -> Value {
        poll_until(PATIENCE, what, async || {
            self.objects().into_iter().find(&is_it)
        })
        .await
    }

    pub async fn event(&self, name: &str) -> Value {
        self.wait(name, |object| object["event"] == name).await
    }

    /// The address at which `run` takes requests, once it does.
    pub async fn address(&self) -> SocketAddr {
        let listening = self.event("listening").await;
        let url = listening["url"].as_str().unwrap();
        url.trim_start_matches("http://").parse().unwrap()
    }

    /// Stops it, and adds its exit code and the members of what it has printed.
    pub async fn describe(mut self, case: &str, facts: &mut Facts) {
        self.process.terminate();
        let status = poll_until(PATIENCE, "the command ends", async || self.process.exited()).await;
        facts.insert(format!("{case}: exit code {}", status.code().unwrap()));
        for object in self.objects() {
            describe(
                &format!("{case}: {}", object["event"].as_str().unwrap_or_default()),
                &object,
                &[],
                facts,
            );
        }
    }
}

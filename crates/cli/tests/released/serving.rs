//! Starts a subcommand that serves, of a release or of today, and describes what it prints.

use std::path::Path;
use std::process::Command;

use testkit::cli::Running;
use testkit::{Process, envoy, unique_key};

use crate::build::{Build, prepared};
use crate::fixture::{Facts, describe};

const SETTLE_SECRET: &str = "whsec_c2VjcmV0LW9mLXRoZS10ZXN0cy13aXRoLTMyLWJ5dGU=";

/// Starts the subcommand `line` with `--json`. Its output goes to a new file in `folder`.
pub fn start(build: Build, folder: &Path, line: &str) -> Process {
    Process::start(with_json(build, folder, line), folder.join(unique_key()))
}

/// Starts `run` with `--json`, and waits until it listens.
pub async fn start_run(build: Build, folder: &Path, line: &str) -> Running {
    Running::spawn(with_json(build, folder, line)).await
}

/// Stops it, and adds its exit code and the members of what it has printed.
pub async fn stop(process: &mut Process, case: &str, facts: &mut Facts) {
    process.terminate();
    let code = process.exit_code().await.unwrap();
    facts.insert(format!("{case}: exit code {code}"));

    for object in process.objects() {
        let event = object["event"].as_str().unwrap_or_default();
        describe(&format!("{case}: {event}"), &object, &[], facts);
    }
}

/// The command for the subcommand `line` with `--json`, for a test that changes its environment.
pub fn with_json(build: Build, folder: &Path, line: &str) -> Command {
    let mut command = prepared(build, folder, &format!("--json {line}"));
    if line.starts_with("run ") {
        command.env("ENVOY_PATH", envoy::binary());
    }
    // A command that is killed leaves its temporary files behind.
    command
        .env("TMPDIR", folder)
        .env("IDEMPOTENCY_SETTLE_SECRET", SETTLE_SECRET);
    command
}

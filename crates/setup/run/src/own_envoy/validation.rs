//! Lets Envoy check an output. In this mode it binds no socket, and writes none of the files that
//! its arguments name, so it can run beside the Envoy that serves.

use std::ffi::OsString;
use std::io::Read as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use super::arguments;
use crate::{envoy, envoy_binary};

/// Envoy compiles the filter, which takes long on a busy machine.
const PATIENCE: Duration = Duration::from_mins(3);
const FAILURE: &str = "error initializing configuration '";
const BROKEN_CONSTRAINT: &str = "Proto constraint validation failed";
const MAX_REASON_CHARS: usize = 1000;

/// Checks `file` with the Envoy that `run` would start in `folder`. The error is Envoy's reason.
pub fn validate_output(
    file: &Path,
    folder: &Path,
    envoy_arguments: &[OsString],
    environment: &[(String, String)],
) -> Result<(), String> {
    let binary = envoy_binary::find_installed_first(&|_| {}).map_err(|error| error.message)?;
    let arguments = arguments::for_envoy(file, envoy_arguments).map_err(|error| error.message)?;

    let mut command = Command::new(binary);
    command
        .args(["--mode", "validate"])
        .args(arguments)
        .envs(environment.iter().cloned())
        .current_dir(folder)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    envoy::remove_secrets(&mut command);
    let mut envoy = envoy::spawn(&mut command).map_err(|error| error.message)?;

    let (sender, receiver) = mpsc::channel();
    if let Some(mut stderr) = envoy.process.stderr.take() {
        std::thread::spawn(move || {
            let mut log = Vec::new();
            let _ = stderr.read_to_end(&mut log);
            sender.send(log)
        });
    }
    let log = receiver.recv_timeout(PATIENCE).map_err(|_| {
        format!(
            "`envoy --mode validate` has not ended within {} s",
            PATIENCE.as_secs()
        )
    })?;

    let status = envoy.process.wait().map_err(|error| error.to_string())?;
    if status.success() {
        return Ok(());
    }
    Err(reason(&String::from_utf8_lossy(&log))
        .unwrap_or_else(|| format!("`envoy --mode validate` has failed ({status})")))
}

/// Finds Envoy's reason in its log. It leaves out the copy of the configuration that some errors
/// have, because that may hold secrets.
fn reason(log: &str) -> Option<String> {
    let (_, failure) = log.split_once(FAILURE)?;
    let (_, mut message) = failure.split_once("': ")?;

    if let Some(start) = message.find(BROKEN_CONSTRAINT) {
        message = message.get(start..)?;
    }
    let line = message.lines().next()?.split(": {").next()?;
    Some(line.chars().take(MAX_REASON_CHARS).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_has_no_copy_of_the_configuration() {
        for (message, expected) in [
            ("route: unknown cluster 'a'\n", "route: unknown cluster 'a'"),
            (
                "header {\n  value: \"secret\"\n}\n: Proto constraint validation failed (A: B)\n",
                "Proto constraint validation failed (A: B)",
            ),
            (
                "Unable to parse JSON as proto (A): {\"value\":\"secret\"}\n",
                "Unable to parse JSON as proto (A)",
            ),
        ] {
            let log = format!("[info] loading\n[critical] {FAILURE}a.yaml': {message}");
            assert_eq!(reason(&log).as_deref(), Some(expected));
        }
        assert_eq!(reason("[info] loading\n"), None);
    }
}

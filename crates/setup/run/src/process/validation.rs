//! Lets Envoy check an output. In this mode it binds no socket, and writes none of the files that
//! its arguments name, so it can run beside the Envoy that serves.

use std::io::Read as _;
use std::path::Path;
use std::process::Stdio;
use std::sync::mpsc;
use std::time::Duration;

use envoy_yaml::File;

use super::envoy::{self, Envoy};
use crate::Error;
use crate::private_folder::PrivateFolder;

/// Envoy compiles the filter, which takes long on a busy machine.
const PATIENCE: Duration = Duration::from_mins(3);
const FAILURE: &str = "error initializing configuration '";
const BROKEN_CONSTRAINT: &str = "Proto constraint validation failed";
const MAX_REASON_CHARS: usize = 1000;

/// Why an output has not passed.
#[derive(Debug, thiserror::Error)]
pub enum Unvalidated {
    /// With Envoy's reason.
    #[error("Envoy rejects it: {0}")]
    Rejected(String),
    #[error("Envoy can't check it: {0}")]
    Unchecked(#[from] Error),
}

impl Envoy {
    /// Checks a temporary copy of `output`.
    pub fn validate(&self, output: &File) -> Result<(), Unvalidated> {
        // Envoy chooses its parser by the extension.
        let extension = Path::new(&output.name).extension().unwrap_or_default();
        let name = format!("candidate.{}", extension.display());
        let folder = PrivateFolder::create()?;
        folder.write(&name, &output.bytes)?;

        let mut command = self.command_in_mode(&["--mode", "validate"], &folder.path(&name))?;
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        let mut envoy = envoy::spawn(&mut command)?;

        let (sender, receiver) = mpsc::channel();
        if let Some(mut stderr) = envoy.process.stderr.take() {
            std::thread::spawn(move || {
                let mut log = Vec::new();
                let _ = stderr.read_to_end(&mut log);
                sender.send(log)
            });
        }
        let failed = |how| Unvalidated::Rejected(format!("`envoy --mode validate` has {how}"));
        let log = receiver.recv_timeout(PATIENCE);
        let log = log.map_err(|_| failed(format!("not ended within {} s", PATIENCE.as_secs())))?;

        match envoy.process.wait() {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(reason(&String::from_utf8_lossy(&log)).map_or_else(
                || failed(format!("failed ({status})")),
                Unvalidated::Rejected,
            )),
            Err(error) => Err(failed(format!("failed ({error})"))),
        }
    }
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

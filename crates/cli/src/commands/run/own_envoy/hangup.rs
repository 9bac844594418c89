//! Decides which output `SIGHUP` may apply.
//!
//! The file may be an older one that Git has put back, or come from `protect --offline`. Nobody has
//! then compared it with what Envoy runs, and nobody is there to accept a risk.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use envoy_yaml::File;
use idempotency_check::{Finding, compare_with_dump};
use idempotency_run::OnHangup;

use super::remake::{self, Remade};
use crate::config_file::is_not_regular;
use crate::last_output::{LastOutput, systemd};
use crate::output::Output;

/// The handler first makes the output again if its inputs have changed, as a start does.
pub fn handler(
    settings: &File,
    last: &LastOutput,
    envoy_arguments: &[OsString],
    output: &Output,
) -> OnHangup {
    let settings = PathBuf::from(&settings.name);
    let path = last.path.clone();
    let envoy_arguments = envoy_arguments.to_vec();
    let output = output.clone();

    Arc::new(move |running| {
        if systemd::credential(&path).is_none() {
            apply_edits(&settings, &envoy_arguments, &output);
        }

        read_if_safe(&path, running).map_err(|why| {
            format!(
                "SIGHUP changes nothing, because {why}\n  -> to apply your settings, run `idempotency protect`"
            )
        })
    })
}

/// If the settings or their output can't be read, the output is left to [`read_if_safe`].
fn apply_edits(settings: &Path, envoy_arguments: &[OsString], output: &Output) -> Option<Remade> {
    // Standard input and a pipe can be read only once.
    if is_not_regular(settings) {
        return None;
    }
    let settings = File::read(settings).ok()?;
    let last = LastOutput::read_for(&settings).ok()??;

    // After an upgrade, this process is the older version, and must not put its module back.
    if remake::has_other_module(&settings) {
        output.warn(
            "the module in the folder is not that of this process, so SIGHUP applies no edit\n  -> restart this command",
        );
        return None;
    }
    remake::apply_edits(&settings, &last, envoy_arguments, output)
}

/// Returns the content of `output`, unless it treats a retry worse than the `running` one does.
fn read_if_safe(output: &Path, running: &[u8]) -> Result<Vec<u8>, String> {
    let name = output.display();
    if systemd::credential(output).is_some() {
        return Err(format!(
            "this command sees only the copy of {name} that systemd has made at the start"
        ));
    }

    let new = File::read(output).map_err(|error| error.0)?;
    let bytes = new.bytes.clone();
    if bytes == running {
        return Ok(bytes);
    }

    let running = File {
        name: "the running configuration".to_owned(),
        bytes: running.to_vec(),
    };
    let comparison = compare_with_dump(new, running, &[]).map_err(|error| error.0)?;
    let findings: Vec<String> = comparison.findings.iter().map(Finding::describe).collect();
    if findings.is_empty() {
        return Ok(bytes);
    }

    Err(format!(
        "{name} may be unsafe for retries of earlier requests: {}",
        findings.join("\n")
    ))
}

//! Decides which output `SIGHUP` may apply.
//!
//! The file may be an older one that Git has put back, or come from `protect --offline`. Nobody has
//! then compared it with what Envoy runs, and nobody is there to accept a risk.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use idempotency_lint::{Finding, compare_with_dump};
use idempotency_manifest::File;
use idempotency_runner::OnHangup;

use crate::last_output::systemd;

/// `output` is the path of the file that `protect` writes.
pub fn handler(output: PathBuf) -> OnHangup {
    Arc::new(move |running| {
        read_if_safe(&output, running).map_err(|why| {
            format!(
                "SIGHUP changes nothing, because {why}\n  -> to apply your settings, run `idempotency protect`"
            )
        })
    })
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

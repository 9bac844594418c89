//! Decides whether an earlier output may start in the place of one that doesn't.

use std::path::Path;

use envoy_yaml::{File, Loaded};
use idempotency_check::{Code, Finding, Severity, compare_with_dump};
use idempotency_run::Note;
use idempotency_settings::StoreArgs;

use crate::commands::run::own_note;
use crate::exit::Failure;
use crate::last_output::LastOutput;

/// Fails if retries could run again with the `earlier` output. If the `failed` one `was_live`, a
/// part of it may have taken payments.
pub fn check(
    flags: &StoreArgs,
    settings: &File,
    earlier: &LastOutput,
    failed: &LastOutput,
    was_live: bool,
) -> Result<(), Failure> {
    let file = |output: &LastOutput| File {
        name: output.file.file.name.clone(),
        bytes: output.file.file.bytes.clone(),
    };
    let mut findings = compare_with_dump(file(earlier), file(failed), &[])?.findings;
    // The records may have been moved to the new store.
    findings.retain(|finding| {
        finding.code == Code::ChangedStore || (was_live && finding.severity == Severity::Error)
    });

    // Another host may have served with later settings.
    let filter = Loaded::deployed(&earlier.file.file, &earlier.file.plugin)?;
    if let Ok(Some(store)) = own_note::store(flags, earlier)
        && let Ok(note) = Note::read(&store, &filter.config)
    {
        findings.extend(note.findings(Path::new(&settings.name), &filter.json, None));
    }

    match findings.first().map(Finding::describe) {
        Some(finding) => Err(Failure::findings(finding)),
        None => Ok(()),
    }
}

//! An output that `run` may write by itself. Nobody reads its warnings, so the conditions are
//! stricter than those of `protect --offline`.

use std::io;
use std::path::Path;

use idempotency_check::{Code, Finding, Severity};
use idempotency_settings::ConfigFile;

use super::Inputs;
use super::comparison::{check_unnamed_store, compare};
use super::files::Files;
use crate::exit::Failure;

pub struct Regenerated {
    pub text: String,
    /// Why only `protect` may write it. Empty if it is safe.
    pub objections: Vec<String>,
    files: Files,
}

impl Regenerated {
    pub const fn has_earlier_output(&self) -> bool {
        self.files.last.is_some()
    }

    pub const fn is_module_new(&self) -> bool {
        self.files.is_module_new
    }

    /// Writes the module and the output.
    pub fn write(&self) -> Result<(), Failure> {
        self.files.write(&self.text)
    }

    /// Puts the earlier module and output back.
    pub fn undo(&self) -> io::Result<()> {
        self.files.restore()
    }
}

/// Makes the output of the settings at `path`, and compares it with the last one.
pub fn regenerate(path: &Path) -> Result<Regenerated, Failure> {
    let settings = ConfigFile::read(path, None)?;
    let inputs = Inputs::read(path, &settings, &[])?;
    let (inserted, text) = inputs.generate(inputs.known.of_store.clone())?;

    let mut comparison = compare(&inputs.files, &text, None, &[])?;
    if let Some(last) = inputs.files.last.as_ref().filter(|last| last.hides_store()) {
        check_unnamed_store(&mut comparison, &last.file.name, None, &[]);
    }
    inputs.demand_acceptance(&mut comparison, &inserted, Vec::new());

    let is_objection = |finding: &&Finding| {
        finding.severity == Severity::Error || finding.code.name().starts_with("changed-")
    };
    let findings = comparison.findings().iter().filter(is_objection);
    // One edit often gives the same finding for each rule. `protect` lists them all.
    let mut findings = Vec::from_iter(findings);
    findings.sort_by_key(|finding| finding.code.name());
    findings.dedup_by_key(|finding| finding.code);
    let mut objections = Vec::from_iter(findings.into_iter().map(Finding::describe));

    let unread_value = format!("[{}]", Code::UnreadValue.name());
    let warnings = inserted.warnings.iter().map(ToString::to_string);
    objections.extend(warnings.filter(|warning| warning.contains(&unread_value)));

    Ok(Regenerated {
        text,
        objections,
        files: inputs.files,
    })
}

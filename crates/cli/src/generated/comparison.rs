//! Compares a generated file with the one that it replaces, and with those of `--against`.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::path::{Path, PathBuf};

use envoy_yaml::{File, InputError, Span, is_same_place};
use idempotency_check::repeats::group_findings;
use idempotency_check::{ChangeComments, Code, Finding, Severity, compare_file, is_allowed};
use serde_json::{Map, Value, json};

use super::text::has_content;
use crate::acceptance::{self, Acceptance};
use crate::exit::{Exit, Failure};
use crate::output::{Output, error_line};
use crate::run_file::RunLoader;

pub const NOT_WRITTEN: &str = "nothing was written. First make the change safely, as each error advises. Then run \
    this command again with --allow CODE, where CODE is the code in square brackets";

/// What a generated file is compared with.
#[derive(Clone, Copy)]
pub struct Baseline<'a> {
    /// `None` for standard output.
    pub replaced: Option<&'a Path>,
    pub against: &'a [PathBuf],
    pub allow: &'a [String],
    pub comments: ChangeComments,
}

#[derive(Default)]
pub struct Comparison {
    /// The name of the generated file.
    name: String,
    /// The most harmful one last.
    findings: Vec<Finding>,
    notes: Vec<String>,
    /// What is wrong with the arguments of `--allow`.
    allow_errors: Vec<String>,
    /// What takes the place of [`NOT_WRITTEN`] if the user must accept a finding.
    how_to_accept: Option<String>,
}

/// The file that the result replaces. It is "named" if `--against` names it too.
#[derive(Clone, Copy)]
enum OldFile<'a> {
    /// Nothing is replaced, or a file without content that is not named.
    Absent,
    /// It is missing or empty, as at a script's first run.
    NamedButEmpty(&'a Path),
    Named,
    /// Nobody asked for the comparison, so its failure is only a warning.
    Unnamed(&'a Path),
}

impl Comparison {
    /// There are errors only with `--against`: a script without it relies on the exit code and on
    /// the new file. `old_file_finding` is the caller's own finding about the replaced file.
    pub fn new(
        baseline: Baseline<'_>,
        text: &str,
        old_file_finding: Option<Finding>,
    ) -> Result<Self, Failure> {
        let Baseline {
            replaced, allow, ..
        } = baseline;
        let name = replaced.unwrap_or("-".as_ref()).display().to_string();
        let new = || File {
            name: name.clone(),
            bytes: text.as_bytes().to_vec(),
        };
        let mut comparison = Self {
            name: name.clone(),
            ..Self::default()
        };
        let old_file = OldFile::new(replaced, baseline.against);

        let mut against = baseline.against.to_vec();
        if let OldFile::NamedButEmpty(old) = old_file {
            against.retain(|path| !is_same_place(path, old));
            let note = format!("{name} is missing or empty, so nothing is compared with it");
            comparison.notes.push(note);
        }
        comparison.add(compare(new(), &against, baseline)?);

        if let OldFile::Unnamed(old) = old_file {
            match compare(new(), &[old.to_owned()], baseline) {
                Ok(found) => comparison.add(found),
                Err(error) => comparison.add_unless_allowed(not_compared(&error), allow),
            }
        }

        if let Some(finding) = old_file_finding {
            comparison.add_unless_allowed(finding, allow);
        }

        if baseline.against.is_empty() {
            for finding in &mut comparison.findings {
                finding.severity = Severity::Warning;
            }
        }
        comparison.findings.sort_by_key(|finding| finding.severity);
        comparison.findings.reverse();
        Ok(comparison)
    }

    pub fn treat_as_error(&mut self, code: Code) {
        for finding in &mut self.findings {
            if finding.code == code {
                finding.severity = Severity::Error;
            }
        }

        self.findings
            .sort_by_key(|finding| Reverse(finding.severity));
    }

    /// Makes errors of the `further` findings, and of its own that still need the user's acceptance.
    /// The comments that accept them belong into the file `settings`.
    pub fn demand_acceptance(
        &mut self,
        further: Vec<Finding>,
        acceptance: &Acceptance,
        settings: &str,
    ) {
        self.findings.extend(further);
        self.findings
            .retain(|finding| !(finding.needs_acceptance && acceptance.covers(finding)));

        for finding in &mut self.findings {
            if finding.needs_acceptance {
                finding.severity = Severity::Error;
            }
        }
        self.findings
            .sort_by_key(|finding| Reverse(finding.severity));

        let step = format!("add its comment to {settings}, on a line of its own");
        self.how_to_accept = Some(acceptance::not_written(&self.error_codes(), &step));
    }

    pub fn findings(&self) -> &[Finding] {
        &self.findings
    }

    /// Each code once.
    pub fn error_codes(&self) -> Vec<Code> {
        let is_error = |finding: &&Finding| finding.severity == Severity::Error;
        acceptance::codes(self.findings.iter().filter(is_error))
    }

    /// Says how to get past the errors.
    pub fn not_written(&self) -> &str {
        self.how_to_accept.as_deref().unwrap_or(NOT_WRITTEN)
    }

    pub fn note(&mut self, note: String) {
        self.notes.push(note);
    }

    pub fn has_error(&self) -> bool {
        self.findings
            .iter()
            .any(|finding| finding.severity == Severity::Error)
    }

    /// Prints the findings, which come after all other messages, and returns the exit code.
    pub fn conclude(&self, output: &Output) -> Exit {
        self.print(output);
        if !self.has_error() {
            return Exit::Ok;
        }

        if !output.json {
            output.print_error(&error_line(self.not_written()));
        }
        Exit::Findings
    }

    /// Prints the notes, and without `--json` the findings.
    fn print(&self, output: &Output) {
        for note in self.notes.iter().chain(&self.allow_errors) {
            output.print_error(&format!("note: {note}"));
        }
        if output.json {
            return;
        }

        // Each listener has its own finding about a rule, with the same text.
        for group in group_findings(&self.findings) {
            let text = group.describe();
            if group.first.severity == Severity::Error {
                output.print_error(&error_line(text));
            } else {
                output.warn(&text);
            }
        }
    }

    /// Adds the findings to the output of `--json`, also to its `warnings` if it has those.
    pub fn add_to(&self, report: &mut Map<String, Value>) {
        if let Some(warnings) = report.get_mut("warnings").and_then(Value::as_array_mut) {
            for finding in &self.findings {
                warnings.push(json!({ "line": null, "message": finding.describe() }));
            }
        }

        report.insert("findings".to_owned(), json!(self.findings));
    }

    pub fn add_unless_allowed(&mut self, finding: Finding, allow: &[String]) {
        if !is_allowed(&finding, &self.name, allow) {
            self.findings.push(finding);
        }
    }

    /// Adds the comparison with one more baseline. `explain` changes the findings that only this
    /// one has.
    pub fn add_further(
        &mut self,
        found: idempotency_check::Comparison,
        explain: impl Fn(&mut Finding),
    ) {
        // An `--allow` that matches a finding in either comparison is no mistake.
        self.allow_errors
            .retain(|error| found.allow_errors.contains(error));
        self.add_findings(found.findings, explain);
    }

    fn add(&mut self, found: idempotency_check::Comparison) {
        self.add_findings(found.findings, |_| {});

        for error in found.allow_errors {
            if !self.allow_errors.contains(&error) {
                self.allow_errors.push(error);
            }
        }
    }

    fn add_findings(&mut self, findings: Vec<Finding>, explain: impl Fn(&mut Finding)) {
        let mut known: HashSet<_> = self.findings.iter().map(Finding::identity).collect();

        for mut finding in findings {
            if known.contains(&finding.identity()) {
                continue;
            }

            explain(&mut finding);
            known.insert(finding.identity());
            self.findings.push(finding);
        }
    }
}

impl<'a> OldFile<'a> {
    fn new(replaced: Option<&'a Path>, against: &[PathBuf]) -> Self {
        let Some(old) = replaced else {
            return Self::Absent;
        };
        let is_named = against.iter().any(|path| is_same_place(path, old));

        match (is_named, has_content(old)) {
            (true, true) => Self::Named,
            (true, false) => Self::NamedButEmpty(old),
            (false, true) => Self::Unnamed(old),
            (false, false) => Self::Absent,
        }
    }
}

fn compare(
    new: File,
    old: &[PathBuf],
    baseline: Baseline<'_>,
) -> Result<idempotency_check::Comparison, InputError> {
    let mut loader = RunLoader::default();

    compare_file(
        new,
        old,
        baseline.allow,
        baseline.comments,
        &mut |file, plugin| loader.complete(file, plugin),
    )
}

fn not_compared(error: &InputError) -> Finding {
    Finding::new(
        Severity::Warning,
        Code::NotCompared,
        ("", Span::NONE),
        format!(
            "the new file is not compared with the old one, so retries of earlier requests may run again: {error}"
        ),
        "pass the configuration that is running now to --against".to_owned(),
    )
}

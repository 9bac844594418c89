//! Compares the result of `envoy-snippet` with the files of `--against`, and with the one that it
//! replaces.

use std::path::{Path, PathBuf};

use idempotency_lint::{Code, Finding, Severity, compare_file, is_allowed};
use idempotency_manifest::{File, FileKind, InputError, Span};
use serde_json::{Map, Value, json};

use super::args::Args;
use super::heading;
use crate::exit::Failure;
use crate::output::{Output, error_line};
use crate::run_file::RunLoader;

#[derive(Default)]
pub struct Comparison {
    /// The most harmful one last.
    findings: Vec<Finding>,
    notes: Vec<String>,
}

/// The file that the result replaces. It is "named" if `--against` names it too.
#[derive(Clone, Copy)]
enum OldFile<'a> {
    /// Nothing is replaced, or a file without content that is not named.
    Absent,
    /// It is missing or empty, as at a script's first run.
    NamedButEmpty(&'a Path),
    Named(&'a Path),
    /// Nobody asked for the comparison, so its failure is only a warning.
    Unnamed(&'a Path),
}

impl Comparison {
    /// There are errors only with `--against`: a script without it relies on the exit code and on
    /// the new file.
    pub fn new(args: &Args, replaced: Option<&Path>, text: &str) -> Result<Self, Failure> {
        let name = replaced.unwrap_or("-".as_ref()).display().to_string();
        let new = || File {
            name: name.clone(),
            bytes: text.as_bytes().to_vec(),
        };
        let mut comparison = Self::default();
        let old_file = OldFile::of(replaced, &args.against);

        let mut against = args.against.clone();
        if let OldFile::NamedButEmpty(old) = old_file {
            against.retain(|path| !is_same_file(path, old));
            let note = format!("{name} is missing or empty, so nothing is compared with it");
            comparison.notes.push(note);
        }
        comparison.add(compare(new(), &against, args)?);

        if let OldFile::Unnamed(old) = old_file {
            match compare(new(), &[old.to_owned()], args) {
                Ok(found) => comparison.add(found),
                Err(error) => comparison.add_unless_allowed(not_compared(&error), &name, args),
            }
        }

        if let OldFile::Named(old) | OldFile::Unnamed(old) = old_file
            && let Some(finding) = lost_listeners(args, old)
        {
            comparison.add_unless_allowed(finding, &name, args);
        }

        if args.against.is_empty() {
            for finding in &mut comparison.findings {
                finding.severity = Severity::Warning;
            }
        }
        comparison.findings.sort_by_key(|finding| finding.severity);
        comparison.findings.reverse();
        Ok(comparison)
    }

    pub fn has_error(&self) -> bool {
        self.findings
            .iter()
            .any(|finding| finding.severity == Severity::Error)
    }

    /// Prints the notes, and without `--json` the findings.
    pub fn print(&self, output: &Output) {
        for note in &self.notes {
            output.print_error(&format!("note: {note}"));
        }
        if output.json {
            return;
        }

        for finding in &self.findings {
            if finding.severity == Severity::Error {
                output.print_error(&error_line(describe(finding)));
            } else {
                output.warn(&describe(finding));
            }
        }
    }

    /// Adds the findings to the output of `--json`, also to its `warnings` if it has those.
    pub fn add_to(&self, report: &mut Map<String, Value>) {
        if let Some(warnings) = report.get_mut("warnings").and_then(Value::as_array_mut) {
            for finding in &self.findings {
                warnings.push(json!({ "line": null, "message": describe(finding) }));
            }
        }

        report.insert("findings".to_owned(), json!(self.findings));
    }

    fn add_unless_allowed(&mut self, finding: Finding, file: &str, args: &Args) {
        if !is_allowed(&finding, file, &args.allow) {
            self.findings.push(finding);
        }
    }

    fn add(&mut self, found: idempotency_lint::Comparison) {
        for finding in found.findings {
            let is_same = |known: &Finding| known.identity() == finding.identity();
            if !self.findings.iter().any(is_same) {
                self.findings.push(finding);
            }
        }

        for error in found.allow_errors {
            if !self.notes.contains(&error) {
                self.notes.push(error);
            }
        }
    }
}

impl<'a> OldFile<'a> {
    fn of(replaced: Option<&'a Path>, against: &[PathBuf]) -> Self {
        let Some(old) = replaced else {
            return Self::Absent;
        };
        let is_named = against.iter().any(|path| is_same_file(path, old));

        match (is_named, has_content(old)) {
            (true, true) => Self::Named(old),
            (true, false) => Self::NamedButEmpty(old),
            (false, true) => Self::Unnamed(old),
            (false, false) => Self::Absent,
        }
    }
}

fn compare(
    new: File,
    old: &[PathBuf],
    args: &Args,
) -> Result<idempotency_lint::Comparison, InputError> {
    let mut loader = RunLoader::default();

    compare_file(new, old, &args.allow, &mut |file, plugin| {
        loader.complete(file, plugin)
    })
}

fn not_compared(error: &InputError) -> Finding {
    Finding::new(
        Severity::Warning,
        Code::NotCompared,
        ("", Span::NONE),
        format!(
            "the old file is not compared, so retries of earlier requests may run again: {error}"
        ),
        "give --against the configuration that is running".to_owned(),
    )
}

/// The finding for a bootstrap that gives way to another form, as when `--into` is forgotten.
fn lost_listeners(args: &Args, replaced: &Path) -> Option<Finding> {
    if args.into.is_some() {
        return None;
    }

    let old = File::read(replaced).ok()?;
    let is_bootstrap = matches!(old.manifest().ok()?.kind, FileKind::Bootstrap);
    if !is_bootstrap || (args.whole && !heading::names_into(&old.bytes)) {
        return None;
    }

    Some(Finding::new(
        Severity::Error,
        Code::ChangedRoute,
        ("", Span::NONE),
        "the new file lacks the listeners and routes of the old one, so its requests and their retries fail".to_owned(),
        "give --into or --whole as before".to_owned(),
    ))
}

fn describe(finding: &Finding) -> String {
    format!(
        "{} [{}]\n  -> {}",
        finding.message, finding.code, finding.advice
    )
}

fn has_content(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|metadata| metadata.is_file() && metadata.len() > 0)
}

/// Whether both paths lead to one file, which need not exist.
fn is_same_file(left: &Path, right: &Path) -> bool {
    let resolve = |path: &Path| path.canonicalize().or_else(|_| std::path::absolute(path));

    matches!((resolve(left), resolve(right)), (Ok(left), Ok(right)) if left == right)
}

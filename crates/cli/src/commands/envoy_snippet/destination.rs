//! Where `envoy-snippet` puts its result: standard output, or the file of `--output`.

use std::fs::Metadata;
use std::path::Path;

use envoy_yaml::{File, FileKind, Span};
use idempotency_check::{Code, Finding, Severity};
use idempotency_protect::Verdict;
use idempotency_protect::commands::snippet::{Baseline, compare};
use idempotency_protect::folder::replace_file::{self, Staged};
use idempotency_protect::folder::{Lock, is_not_regular};
use idempotency_protect::text::{self, has_content, is_one_file};
use serde_json::{Map, Value};

use super::args::Args;
use super::heading;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::verdict::VerdictReport;

/// A result on its way to the user.
pub struct Delivery<'a> {
    /// `None` for standard output.
    file: Option<&'a Path>,
    text: String,
    /// The files whose content, and so whose secrets, the text has.
    sources: Vec<Metadata>,
    verdict: Verdict,
    notes: Vec<String>,
}

/// Fails if the result would replace a file that Envoy or the next run needs as it is.
pub fn check(args: &Args) -> Result<(), Failure> {
    let reads_stdin = |path: &Path| path == "-";
    if args.against.iter().any(|path| reads_stdin(path))
        && named_files(args).into_iter().any(reads_stdin)
    {
        return Err(Failure::usage(
            "standard input can be an input file or that of --against, not both",
        ));
    }

    named_files(args)
        .into_iter()
        .try_for_each(|input| check_is_not_output(args, input))
}

/// Keeps other commands from replacing the output between the reading of the inputs and its writing.
pub fn lock(args: &Args) -> Result<Option<Lock>, Failure> {
    let file = output_file(args).filter(|file| !is_not_regular(file));
    Ok(file.map(Lock::wait).transpose()?)
}

pub fn check_is_not_output(args: &Args, input: &Path) -> Result<(), Failure> {
    let destination = output_file(args).unwrap_or("/dev/stdout".as_ref());

    if is_one_file(input_path(input), destination) {
        return Err(Failure::usage(format!(
            "{} is also the output: it is still needed, so write to another file",
            input.display()
        )));
    }
    Ok(())
}

impl<'a> Delivery<'a> {
    /// Gives the generated text its final form, and compares that with what it replaces.
    pub fn new(args: &'a Args, generated: &str) -> Result<Self, Failure> {
        let file = output_file(args);
        let text = text::finish(generated, file, &heading::lines(args))?;

        let baseline = Baseline {
            replaced: file,
            against: &args.against,
            allow: &args.allow,
        };
        let lost_listeners = file.and_then(|replaced| lost_listeners(args, replaced));
        let (verdict, notes) = compare(baseline, &text, Vec::from_iter(lost_listeners))?;

        let inputs = std::iter::once(&args.file).chain(&args.into);
        Ok(Self {
            file,
            text,
            sources: text::sources(inputs.map(|input| input_path(input))),
            verdict,
            notes,
        })
    }

    /// Writes or prints the text, unless the comparison forbids it. With `--json`, standard output
    /// gets `report` in either case, with the text and the findings.
    pub fn send(&self, mut report: Map<String, Value>, output: &Output) -> Result<(), Failure> {
        let is_refused = self.verdict.is_refused();

        if let Some(path) = self.file.filter(|_| !is_refused) {
            replace_file::stage(path, self.text.as_bytes(), &self.sources)
                .and_then(Staged::commit)
                .map_err(|error| Failure::usage(format!("--output {}: {error}", path.display())))?;
        }

        if output.json {
            if is_refused {
                report.insert("error".to_owned(), self.report().not_written().into());
            } else {
                report.insert("yaml".to_owned(), self.text.as_str().into());
            }
            self.report().add_to(&mut report);
            output.print_json(&Value::Object(report));
        } else if self.file.is_none() && !is_refused {
            output.print(&self.text);
        }
        Ok(())
    }

    /// Prints the findings of the comparison, which come after all other messages.
    pub fn finish(self, output: &Output) -> Exit {
        self.report().conclude(output)
    }

    fn report(&self) -> VerdictReport<'_> {
        VerdictReport {
            verdict: &self.verdict,
            notes: &self.notes,
            settings: None,
        }
    }
}

/// The finding for a bootstrap that gives way to another form, as when `--into` is forgotten.
fn lost_listeners(args: &Args, replaced: &Path) -> Option<Finding> {
    if args.into.is_some() || !has_content(replaced) {
        return None;
    }

    let old = File::read(replaced).ok()?;
    let is_bootstrap = matches!(old.manifest().ok()?.kind, FileKind::Bootstrap);
    if !is_bootstrap || (args.whole && !heading::is_of_users_file(&old.bytes)) {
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

/// The files that the arguments name, but for the output.
fn named_files(args: &Args) -> Vec<&Path> {
    let mut files = vec![args.file.as_path()];
    files.extend(args.into.as_deref());

    let for_envoy = [&args.module, &args.password_file, &args.ca];
    files.extend(for_envoy.into_iter().flatten().map(Path::new));
    files
}

/// The path of an input, of which `-` is standard input.
fn input_path(input: &Path) -> &Path {
    if input == "-" {
        "/dev/stdin".as_ref()
    } else {
        input
    }
}

fn output_file(args: &Args) -> Option<&Path> {
    args.output.as_deref().filter(|path| *path != "-")
}

//! Where `envoy-snippet` puts its result: standard output, or the file of `--output`.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use idempotency_manifest::edit::Document;
use idempotency_manifest::is_json;
use serde_json::{Map, Value};

use super::args::Args;
use super::comparison::Comparison;
use super::heading;
use crate::exit::{Exit, Failure};
use crate::output::{Output, error_line};
use crate::replace_file::replace;

const NOT_WRITTEN: &str =
    "nothing is written. Once you have taken the safe way, pass the code in brackets to --allow";

/// A result on its way to the user.
pub struct Delivery<'a> {
    /// `None` for standard output.
    file: Option<&'a Path>,
    text: String,
    /// The files whose content, and so whose secrets, the text has.
    sources: Vec<Metadata>,
    comparison: Comparison,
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

    let Some(destination) = file_id(output_file(args).unwrap_or("/dev/stdout".as_ref())) else {
        return Ok(());
    };

    for input in named_files(args) {
        if file_id(input_path(input)) == Some(destination) {
            return Err(Failure::usage(format!(
                "{} is also the output: it is still needed, so write to another file",
                input.display()
            )));
        }
    }

    Ok(())
}

impl<'a> Delivery<'a> {
    /// Gives the generated text its final form, and compares that with what it replaces.
    pub fn new(args: &'a Args, generated: &str) -> Result<Self, Failure> {
        let file = output_file(args);

        // Envoy reads a file by its extension, and JSON has no comments.
        let wants_json = file
            .and_then(Path::extension)
            .is_some_and(|end| end == "json");
        let text = if is_json(generated) {
            generated.to_owned()
        } else if wants_json {
            let document =
                Document::parse(generated).map_err(|error| Failure::usage(error.to_string()))?;
            document.to_json()
        } else {
            heading::prepend(args, generated)
        };

        let comparison = Comparison::new(args, file, &text)?;
        Ok(Self {
            file,
            text,
            sources: sources(args),
            comparison,
        })
    }

    /// Writes or prints the text, unless the comparison forbids it. With `--json`, standard output
    /// gets `report` in either case, with the text and the findings.
    pub fn send(&self, mut report: Map<String, Value>, output: &Output) -> Result<(), Failure> {
        let is_refused = self.comparison.has_error();

        if let Some(path) = self.file.filter(|_| !is_refused) {
            replace(path, self.text.as_bytes(), &self.sources)
                .map_err(|error| Failure::usage(format!("--output {}: {error}", path.display())))?;
        }

        if output.json {
            if is_refused {
                report.insert("error".to_owned(), NOT_WRITTEN.into());
            } else {
                report.insert("yaml".to_owned(), self.text.as_str().into());
            }
            self.comparison.add_to(&mut report);
            output.print_json(&Value::Object(report));
        } else if self.file.is_none() && !is_refused {
            output.print(&self.text);
        }
        Ok(())
    }

    /// Prints the findings of the comparison, which come after all other messages.
    pub fn finish(self, output: &Output) -> Exit {
        self.comparison.print(output);
        if !self.comparison.has_error() {
            return Exit::Ok;
        }

        if !output.json {
            output.print_error(&error_line(NOT_WRITTEN));
        }
        Exit::Findings
    }
}

/// The files that the arguments name, but for the output.
fn named_files(args: &Args) -> Vec<&Path> {
    let mut files = vec![args.file.as_path()];
    files.extend(args.into.as_deref());

    let for_envoy = [&args.module, &args.password_file, &args.ca];
    files.extend(for_envoy.into_iter().flatten().map(Path::new));
    files
}

/// The metadata of the rules and of the file of `--into`. The mode of a pipe says nothing.
fn sources(args: &Args) -> Vec<Metadata> {
    let inputs = std::iter::once(&args.file).chain(&args.into);
    inputs
        .filter_map(|input| input_path(input).metadata().ok())
        .filter(Metadata::is_file)
        .collect()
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

/// The device and inode of a regular file.
fn file_id(path: &Path) -> Option<(u64, u64)> {
    let metadata = path.metadata().ok()?;
    metadata.is_file().then(|| (metadata.dev(), metadata.ino()))
}

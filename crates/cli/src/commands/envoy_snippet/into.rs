//! `envoy-snippet --into`: prints a user's bootstrap with the filter, and says what else is
//! different in it.

use std::path::Path;

use idempotency_insert::{Diagnostic, Error, Inserted, Insertion, insert};
use idempotency_manifest::File;
use serde_json::{Map, json};

use super::args::Args;
use super::destination::Delivery;
use crate::exit::{Exit, Failure};
use crate::output::Output;

/// Prints the bootstrap at `path` with the filter inserted. Without `--json`, the changes and
/// warnings go to standard error.
pub fn print(
    args: &Args,
    path: &Path,
    insertion: &Insertion<'_>,
    output: &Output,
) -> Result<Exit, Failure> {
    let file = File::read(path)?;
    let name = &file.name;

    let in_file = |diagnostic: &Diagnostic| format!("{name}: {diagnostic}");
    let Inserted {
        text,
        changes,
        warnings,
    } = insert(&file, insertion).map_err(|error| match error {
        Error::Input(error) => error.into(),
        Error::Choice(message) => Failure::usage(format!("{name}: {message}")),
        Error::Refused(diagnostics) => {
            let lines: Vec<_> = diagnostics.iter().map(in_file).collect();
            Failure::refused(lines.join("\n"))
        }
    })?;

    let delivery = Delivery::new(args, &text)?;
    let mut report = Map::new();
    report.insert("changes".to_owned(), json!(changes));
    report.insert("warnings".to_owned(), json!(warnings));
    delivery.send(report, output)?;

    if !output.json {
        for change in &changes {
            output.print_error(&describe_change(change, name));
        }
        for warning in &warnings {
            if warning.line.is_some() {
                output.warn(&in_file(warning));
            } else {
                output.warn(&warning.to_string());
            }
        }
    }
    Ok(delivery.finish(output))
}

/// Says how the result differs. The line is one of the user's file, which stays as it is.
fn describe_change(change: &Diagnostic, file: &str) -> String {
    let message = &change.message;

    match change.line {
        Some(line) => format!("in the result: {message} (compare line {line} of {file})"),
        None => format!("in the result: {message}"),
    }
}

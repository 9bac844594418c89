//! Adds the filter to a user's bootstrap, and says what else is different in the result.

use idempotency_insert::{Diagnostic, Error, Inserted, Insertion};
use idempotency_manifest::File;

use crate::exit::Failure;
use crate::output::Output;

pub fn insert(file: &File, insertion: &Insertion<'_>) -> Result<Inserted, Failure> {
    idempotency_insert::insert(file, insertion).map_err(|error| failure(error, &file.name))
}

/// Words an error about the user's bootstrap of this name.
pub fn failure(error: Error, name: &str) -> Failure {
    match error {
        Error::Input(error) => error.into(),
        Error::Choice(message) => Failure::usage(format!("{name}: {message}")),
        Error::Refused(diagnostics) => {
            let lines: Vec<_> = diagnostics
                .iter()
                .map(|diagnostic| format!("{name}: {diagnostic}"))
                .collect();
            Failure::refused(lines.join("\n"))
        }
    }
}

/// Says how the result differs. The line is one of the user's `file`, which stays as it is.
pub fn print_change(change: &Diagnostic, file: &str, output: &Output) {
    let message = &change.message;

    output.print_error(&match change.line {
        Some(line) => format!("in the result: {message} (compare line {line} of {file})"),
        None => format!("in the result: {message}"),
    });
}

pub fn print_warnings(warnings: &[Diagnostic], file: &str, output: &Output) {
    for warning in warnings {
        if warning.line.is_some() {
            output.warn(&format!("{file}: {warning}"));
        } else {
            output.warn(&warning.to_string());
        }
    }
}

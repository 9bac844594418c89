//! Adds the filter to a user's bootstrap, and says what else is different in the result.

use envoy_yaml::File;
use idempotency_add_filter::{Diagnostic, Error, Inserted, Insertion};
use idempotency_check::repeats;

use crate::exit::Failure;
use crate::output::Output;

pub fn insert(file: &File, insertion: &Insertion<'_>) -> Result<Inserted, Failure> {
    idempotency_add_filter::insert(file, insertion).map_err(|error| failure(error, &file.name))
}

/// Words an error about the user's bootstrap of this name.
pub fn failure(error: Error, name: &str) -> Failure {
    match error {
        Error::Input(error) => error.into(),
        Error::Choice(message) => Failure::usage(format!("{name}: {message}")),
        Error::Refused(diagnostics) => {
            let groups = repeats::group(&Vec::from_iter(&diagnostics), |refusal| &refusal.message);
            let lines: Vec<_> = groups
                .iter()
                .map(|group| format!("{name}: {}{}", group.first, group.describe_others(place)))
                .collect();
            Failure::refused(lines.join("\n"))
        }
    }
}

/// Says how the result differs. Each line is one of the user's `file`, which stays as it is.
pub fn print_changes(changes: &[&Diagnostic], file: &str, output: &Output) {
    for group in repeats::group(changes, |change| split_name(change).1) {
        let message = &group.first.message;
        let comparison = match group.first.line {
            Some(line) => format!(" (compare line {line} of {file})"),
            None => String::new(),
        };
        let others = group.describe_others(place);

        output.print_error(&format!("in the result: {message}{comparison}{others}"));
    }
}

/// Splits a message such as `shop gets a circuit breaker` into the name and what happens to it.
fn split_name(change: &Diagnostic) -> (Option<&str>, &str) {
    match change.message.split_once(' ') {
        Some((name, rest)) if rest.starts_with("gets ") => (Some(name), rest),
        Some(_) | None => (None, &change.message),
    }
}

fn place(change: &Diagnostic) -> Option<String> {
    let name = split_name(change).0.map(str::to_owned);
    name.or_else(|| change.line.map(|line| format!("line {line}")))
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

//! Prints how a user's bootstrap has changed with the filter, and the warnings about it.

use idempotency_add_filter::Diagnostic;
use idempotency_check::repeats;
use idempotency_protect::own::place;

use crate::output::Output;

/// Says how the result differs. Each line is one of the user's `file`, which stays as it is.
pub fn print_changes(changes: &[&Diagnostic], file: &str, output: &Output) {
    for group in repeats::group(changes, |change| change.group()) {
        let message = &group.first.message;
        let comparison = match group.first.line {
            Some(line) => format!(" (compare line {line} of {file})"),
            None => String::new(),
        };
        let others = group.describe_others(place);

        output.print_error(&format!("in the result: {message}{comparison}{others}"));
    }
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

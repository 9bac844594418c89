//! Validates the result, and words the findings for the user's own file.

use idempotency::config::buffer_warning;
use idempotency_lint::{Code, Finding, Severity, findings};
use idempotency_manifest::File;
use idempotency_manifest::edit::Printed;

use crate::diagnostic::{self, Diagnostic, Error};
use crate::listeners::is_own;

/// `validate` only warns of these, where it can't be sure or the user may have a reason. Each can run a request twice.
const UNSAFE: [Code; 4] = [
    Code::Hedging,
    Code::Mirroring,
    Code::RouteRetries,
    Code::UpgradeFilters,
];

/// Returns the warnings.
pub fn judge(name: &str, printed: &Printed) -> Result<Vec<Diagnostic>, Error> {
    let mut found = findings(File {
        name: name.to_owned(),
        bytes: printed.text.clone().into_bytes(),
    })?;
    // That buffer has been raised.
    found.retain(|it| it.severity != Severity::Note && it.message != buffer_warning("").message);
    let (faults, warnings): (Vec<_>, Vec<_>) = found
        .iter()
        .partition(|it| it.severity == Severity::Error || UNSAFE.contains(&it.code));
    let diagnostics = |findings: Vec<&Finding>| {
        findings
            .into_iter()
            .map(|it| diagnostic(it, printed))
            .collect::<Vec<_>>()
    };
    if faults.is_empty() {
        return Ok(diagnostics(warnings));
    }
    let mut faults = diagnostics(faults);
    diagnostic::tidy(&mut faults);
    Err(Error::Refused(faults))
}

fn diagnostic(
    Finding {
        code,
        path,
        span,
        message,
        advice,
        ..
    }: &Finding,
    printed: &Printed,
) -> Diagnostic {
    let (place, line) = match path.split_once(": ") {
        Some((file, _)) if !is_own(path) => (format!("{file}, line {}: ", span.line), None),
        Some((_, setting)) => (format!("{setting}: "), None),
        None => (String::new(), printed.source_lines.get(&span.line).copied()),
    };
    let advice = if advice.is_empty() {
        String::new()
    } else {
        format!("\n  -> {advice}")
    };
    // The copies of a route may or may not share a line.
    let message = message.split(" (and ").next().unwrap_or(message);
    Diagnostic {
        line,
        message: format!("{place}{message} [{code}]{advice}"),
    }
}

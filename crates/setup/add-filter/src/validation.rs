//! Validates the result, and words the findings for the user's own file.

use envoy_yaml::edit::Printed;
use envoy_yaml::{File, Lookup, Node, Set, Span};
use idempotency_check::{Code, Finding, Severity, findings_in, is_allowed};

use crate::diagnostic::{self, Diagnostic, Error};
use crate::listeners::is_in_bootstrap;

/// `validate` only warns of these, where it can't be sure or the user may have a reason. Each can
/// run a request twice.
const UNSAFE_CODES: [Code; 4] = [
    Code::Hedging,
    Code::Mirroring,
    Code::RouteRetries,
    Code::UpgradeFilters,
];

/// What the checks have found in a result that they accept.
pub struct Checked {
    pub warnings: Vec<(Finding, Diagnostic)>,
    pub admin_address: Option<Node>,
}

/// Runs the checks of `validate` on the printed result. Refuses the result if it has an error, or a
/// warning in `UNSAFE_CODES`, also an `allowed` one.
pub fn check(
    name: &str,
    printed: &Printed,
    lookup: Lookup,
    allowed: &[String],
) -> Result<Checked, Error> {
    let file = File {
        name: name.to_owned(),
        bytes: printed.text.clone().into_bytes(),
    };
    let set = Set::from_file(file, lookup)?;
    let mut errors = Vec::new();
    let mut warnings = Vec::new();

    for finding in findings_in(&set) {
        // The loader's warning about Envoy's buffer is moot: `limits::raise` has made it large
        // enough.
        if finding.severity == Severity::Note || finding.is_about_envoy_buffer {
            continue;
        }

        if finding.severity == Severity::Error || UNSAFE_CODES.contains(&finding.code) {
            errors.push(to_diagnostic(&finding, printed));
        } else if !is_allowed(&finding, name, allowed) {
            let warning = to_diagnostic(&finding, printed);
            warnings.push((finding, warning));
        }
    }

    if !errors.is_empty() {
        diagnostic::sort_and_dedup(&mut errors);
        return Err(Error::Refused(errors));
    }

    let admin_address = set
        .groups
        .into_iter()
        .find_map(|group| group.manifest.admin_address);
    Ok(Checked {
        warnings,
        admin_address,
    })
}

/// The finding at the line of the user's file that its `warning` has.
pub fn in_users_file(finding: &Finding, name: &str, warning: &Diagnostic) -> Finding {
    let mut finding = finding.clone();
    finding.span = Span::NONE;

    if let Some(line) = warning.line {
        finding.move_to(name, line);
    }
    finding
}

/// Words a finding about the printed result for the user's file.
fn to_diagnostic(finding: &Finding, printed: &Printed) -> Diagnostic {
    let Finding {
        code,
        path,
        span,
        advice,
        ..
    } = finding;

    // A path with `: ` is `FILE: PATH` in a file that the bootstrap refers to, or `FILTER: SETTING`
    // in a plugin configuration. Neither has a line in the user's file.
    let (place, line) = match path.split_once(": ") {
        Some((file, _)) if !is_in_bootstrap(path) => {
            (format!("{file}, line {}: ", span.line), None)
        }
        Some((_, setting)) => (format!("{setting}: "), None),
        None => (String::new(), printed.source_lines.get(&span.line).copied()),
    };
    let advice = if advice.is_empty() {
        String::new()
    } else {
        format!("\n  -> {advice}")
    };

    // The number of merged findings depends on how copies of a route are printed.
    let message = finding.single_message();

    Diagnostic {
        line,
        message: format!("{place}{message} [{code}]{advice}"),
        code: Some(*code),
        topic: format!("{code} {}", finding.advice),
        cluster: finding.cluster.clone(),
    }
}

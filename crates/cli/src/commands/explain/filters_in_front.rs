//! Warns where Envoy's other filters make the idempotency filter see another request than the given
//! one.

use envoy_yaml::Set;
use idempotency_check::repeats::group_findings;
use idempotency_check::{Code, Finding, findings_in};

use crate::output::Output;

pub fn warn(set: &Set, output: &Output) {
    let mut findings = findings_in(set);
    findings.retain(|finding| [Code::RequestChanged, Code::GrpcTranscoder].contains(&finding.code));

    for group in group_findings(&findings) {
        output.warn(&format!(
            "line {}: {}{}\n  -> `explain` runs no other filter: give it the request as it reaches the idempotency filter",
            group.first.span.line,
            group.first.message,
            group.describe_others(Finding::line_name)
        ));
    }
}

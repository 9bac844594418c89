//! What `verify` prints for people.

use idempotency_verify::{
    Checked, PlannedCheck, PlannedRequest, Preview, Verdict, VerificationReport,
};

use crate::output::{DIM, ERROR, GOOD, STRONG, WARNING};

/// Formats the warning about the real requests, which the user is asked to confirm.
pub fn statement(preview: &Preview) -> String {
    let Preview {
        request,
        most_executions,
        notes,
        ..
    } = preview;
    format!(
        "{WARNING}This sends real requests:{WARNING:#} {request}\n\
         They cause {STRONG}at most {most_executions} executions{STRONG:#}, and more only if a proxy repeats requests by itself. \
         It stops at the first double execution.\n{}",
        notes.join("\n")
    )
}

/// Formats the requests that each check would send.
pub fn dry_run(preview: &Preview) -> String {
    let mut lines = Vec::new();
    for PlannedCheck {
        check,
        skipped,
        requests,
    } in &preview.checks
    {
        let reason = skipped
            .as_ref()
            .map(|reason| format!(": nothing; {reason}"))
            .unwrap_or_default();
        lines.push(format!("{STRONG}{}{STRONG:#}{reason}", check.name()));

        for PlannedRequest {
            label,
            times,
            request,
        } in requests
        {
            let times = if *times > 1 {
                format!(", up to {times} times")
            } else {
                String::new()
            };
            lines.push(format!("  {label}{times}"));
            lines.extend(request.lines().iter().map(|line| format!("    {line}")));
        }
    }
    format!(
        "{}\n\nA retry that is refused as in flight is repeated. Nothing was sent.\n",
        lines.join("\n")
    )
}

/// Formats the verdict of each check, and the totals.
pub fn report(report: &VerificationReport) -> String {
    let mut lines = Vec::new();
    for Checked { check, outcome, .. } in &report.findings.checks {
        let style = match outcome.verdict {
            Verdict::Pass => GOOD,
            Verdict::Fail => ERROR,
            Verdict::NotTestable => WARNING,
            Verdict::Skipped => DIM,
        };
        lines.push(format!(
            "{style}{:<12}{style:#}  {:<13}  {}",
            outcome.verdict.in_words(),
            check.name(),
            outcome.detail
        ));
        lines.extend(
            report
                .explanation(outcome)
                .iter()
                .map(|line| format!("    {line}")),
        );
    }

    lines.push(String::new());
    lines.extend(report.findings.notes.iter().cloned());

    let (style, result) = if report.is_ok() {
        (GOOD, "ok")
    } else if report.findings.count(Verdict::Fail) == 0 {
        (ERROR, "not shown")
    } else {
        (ERROR, "failed")
    };
    let numbers = Verdict::ALL
        .map(|verdict| format!("{} {}", report.findings.count(verdict), verdict.in_words()));
    lines.push(format!(
        "{style}{result}:{style:#} {}; requests sent: {}\n",
        numbers.join(", "),
        report.findings.requests_sent
    ));
    lines.join("\n")
}

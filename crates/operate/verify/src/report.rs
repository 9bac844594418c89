//! The findings as they may be shown, and as JSON.

use serde_json::{Map, Value, json};

use crate::outcome::{Checked, Findings, Outcome, Verdict};
use crate::redact::{Redactor, ShownExchange};

pub struct VerificationReport {
    pub findings: Findings,
    pub(crate) redactor: Redactor,
    /// The method and the URL.
    pub request: String,
    pub most_executions: usize,
    pub is_strict: bool,
}

impl VerificationReport {
    pub fn is_ok(&self) -> bool {
        self.findings.is_ok(self.is_strict)
    }

    /// The lines that explain an outcome: its redacted exchanges, its likely cause and its note.
    pub fn explanation(&self, outcome: &Outcome) -> Vec<String> {
        let mut lines = Vec::new();
        for exchange in &outcome.exchanges {
            let shown = self.redactor.exchange(exchange);
            lines.push(format!("The {}:", shown.label));
            lines.extend(
                exchange_lines(&shown)
                    .iter()
                    .map(|line| format!("  {line}")),
            );
        }

        lines.extend(outcome.cause.map(|cause| format!("Likely cause: {cause}.")));
        lines.extend(outcome.note.clone());
        lines
    }

    pub fn to_json(&self) -> Value {
        let summary = Verdict::ALL.map(|verdict| {
            (
                verdict.name().to_owned(),
                json!(self.findings.count(verdict)),
            )
        });

        json!({
            "ok": self.is_ok(),
            "request": self.request,
            "evidence": self.findings.evidence,
            "most_executions": self.most_executions,
            "requests_sent": self.findings.requests_sent,
            "summary": Map::from_iter(summary),
            "notes": self.findings.notes,
            "checks": self.findings.checks.iter().map(|checked| self.check_to_json(checked)).collect::<Vec<_>>(),
        })
    }

    fn check_to_json(&self, checked: &Checked) -> Value {
        let Checked {
            check,
            outcome,
            took,
        } = checked;

        json!({
            "name": check.name(),
            "verdict": outcome.verdict.name(),
            "detail": outcome.detail,
            "cause": outcome.cause,
            "note": outcome.note,
            "double_execution": outcome.is_double_execution,
            "seconds": took.as_secs_f64(),
            "exchanges": outcome.exchanges.iter().map(|exchange| self.redactor.exchange(exchange)).collect::<Vec<_>>(),
        })
    }
}

fn exchange_lines(exchange: &ShownExchange) -> Vec<String> {
    let mut lines = exchange.request.lines();

    if let Some(response) = &exchange.response {
        lines.push(format!("< {} {}", response.version, response.status));
        for (name, value) in &response.headers {
            lines.push(format!("< {name}: {value}"));
        }
        lines.push(format!("< ({})", response.body));
        if let Some(distinct) = &response.distinct {
            lines.push(format!("< ({distinct})"));
        }
    }
    if let Some(error) = &exchange.error {
        lines.push(format!("! {error}"));
    }

    lines
}

//! The findings as text, JSON and JUnit XML.

use serde_json::{Map, Value, json};

use super::outcome::{Checked, Findings, Outcome, Verdict};
use super::redact::{Redactor, ShownRequest};
use crate::output::{DIM, ERROR, GOOD, WARNING};

pub struct Report {
    pub findings: Findings,
    pub redactor: Redactor,
    /// The method and the URL.
    pub request: String,
    pub most_executions: usize,
    pub is_strict: bool,
}

pub fn request_lines(request: &ShownRequest) -> Vec<String> {
    let mut lines = vec![format!("> {} {}", request.method, request.url)];
    lines.extend(request.headers.iter().map(|(name, value)| format!("> {name}: {value}")));
    lines.push(format!("> ({})", request.body));
    lines
}

impl Report {
    pub fn is_ok(&self) -> bool {
        self.findings.is_ok(self.is_strict)
    }

    /// The exchanges, the cause and the note.
    fn explanation(&self, outcome: &Outcome) -> Vec<String> {
        let mut lines = Vec::new();
        for exchange in outcome.exchanges.iter().map(|exchange| self.redactor.exchange(exchange)) {
            let mut shown = request_lines(&exchange.request);
            if let Some(response) = exchange.response {
                shown.push(format!("< {} {}", response.version, response.status));
                shown.extend(response.headers.iter().map(|(name, value)| format!("< {name}: {value}")));
                shown.extend(
                    [response.body].into_iter().chain(response.distinct).map(|part| format!("< ({part})")),
                );
            }
            shown.extend(exchange.error.map(|error| format!("! {error}")));
            lines.push(format!("The {}:", exchange.label));
            lines.extend(shown.iter().map(|line| format!("  {line}")));
        }
        lines.extend(outcome.cause.map(|cause| format!("Likely cause: {cause}.")));
        lines.extend(outcome.note.clone());
        lines
    }

    pub fn to_text(&self) -> String {
        let mut lines = Vec::new();
        for Checked { check, outcome, .. } in &self.findings.checks {
            let style = match outcome.verdict {
                Verdict::Pass => GOOD,
                Verdict::Fail => ERROR,
                Verdict::NotTestable => WARNING,
                Verdict::Skipped => DIM,
            };
            lines.push(format!(
                "{style}{:<12}{style:#}  {:<13}  {}",
                in_words(outcome.verdict),
                check.name(),
                outcome.detail
            ));
            lines.extend(self.explanation(outcome).iter().map(|line| format!("    {line}")));
        }
        lines.push(String::new());
        lines.extend(self.findings.notes.iter().cloned());
        let (style, result) = match (self.is_ok(), self.findings.number_of(Verdict::Fail)) {
            (true, _) => (GOOD, "ok"),
            (false, 0) => (ERROR, "not shown"),
            (false, _) => (ERROR, "failed"),
        };
        let numbers =
            Verdict::ALL.map(|verdict| format!("{} {}", self.findings.number_of(verdict), in_words(verdict)));
        lines.push(format!(
            "{style}{result}:{style:#} {}; requests sent: {}\n",
            numbers.join(", "),
            self.findings.requests_sent
        ));
        lines.join("\n")
    }

    pub fn to_json(&self) -> Value {
        let check = |Checked { check, outcome, took }: &Checked| {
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
        };
        let summary =
            Verdict::ALL.map(|verdict| (verdict.name().to_owned(), json!(self.findings.number_of(verdict))));
        json!({
            "ok": self.is_ok(),
            "request": self.request,
            "evidence": self.findings.evidence,
            "most_executions": self.most_executions,
            "requests_sent": self.findings.requests_sent,
            "summary": Map::from_iter(summary),
            "notes": self.findings.notes,
            "checks": self.findings.checks.iter().map(check).collect::<Vec<_>>(),
        })
    }

    /// A check that decides the exit code without failing is an `error`.
    pub fn to_junit(&self) -> String {
        let element = |checked: &Checked| match (
            checked.outcome.verdict,
            Findings::counts_against(checked, self.is_strict),
        ) {
            (Verdict::Pass, false) => None,
            (Verdict::Fail, _) => Some("failure"),
            (Verdict::Pass | Verdict::NotTestable | Verdict::Skipped, true) => Some("error"),
            (Verdict::NotTestable | Verdict::Skipped, false) => Some("skipped"),
        };
        let checks = &self.findings.checks;
        let [failures, errors, skipped] = ["failure", "error", "skipped"]
            .map(|name| checks.iter().filter(|checked| element(checked) == Some(name)).count());
        let mut xml = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n  <testsuite name=\"{}\" tests=\"{}\" \
             failures=\"{failures}\" errors=\"{errors}\" skipped=\"{skipped}\">\n",
            escape(&self.request),
            checks.len()
        );
        for checked in checks {
            let Checked { check, outcome, took } = checked;
            let (detail, text) = (escape(&outcome.detail), escape(&self.explanation(outcome).join("\n")));
            let inner = match element(checked) {
                Some(name) => {
                    format!("<{name} message=\"{}: {detail}\">{text}</{name}>", in_words(outcome.verdict))
                }
                None => format!("<system-out>{detail}\n{text}</system-out>"),
            };
            let (name, seconds) = (check.name(), took.as_secs_f64());
            xml += &format!(
                "    <testcase classname=\"idempotency.verify\" name=\"{name}\" time=\"{seconds:.3}\">{inner}</testcase>\n"
            );
        }
        let notes = escape(&self.findings.notes.join("\n"));
        format!("{xml}    <system-out>{notes}</system-out>\n  </testsuite>\n</testsuites>\n")
    }
}

fn in_words(verdict: Verdict) -> String {
    verdict.name().replace('-', " ")
}

fn escape(text: &str) -> String {
    let text = text.replace(['\u{fffe}', '\u{ffff}'], " ");
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

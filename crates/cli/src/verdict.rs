//! Prints what `decide` has found about a generated file.

use idempotency_check::Severity;
use idempotency_check::repeats::group_findings;
use idempotency_protect::{Verdict, accepted};
use serde_json::{Map, Value, json};

use crate::exit::Exit;
use crate::output::{Output, error_line};

const NOT_WRITTEN: &str = "nothing was written. First make the change safely, as each error advises. Then run \
    this command again with --allow CODE, where CODE is the code in square brackets";

#[derive(Clone, Copy)]
pub struct VerdictReport<'a> {
    pub verdict: &'a Verdict,
    /// What could not be compared.
    pub notes: &'a [String],
    /// The file in which a comment accepts a risk for good, if there is one.
    pub settings: Option<&'a str>,
}

impl VerdictReport<'_> {
    /// Says how to get past the refusals.
    pub fn not_written(self) -> String {
        let refusals = self.verdict.refusals();

        match self.settings {
            Some(settings) if refusals.iter().all(|refusal| refusal.needs_acceptance) => {
                let step = format!("add its comment to {settings}, on a line of its own");
                accepted::not_written(&accepted::codes(refusals), &step)
            }
            Some(_) | None => NOT_WRITTEN.to_owned(),
        }
    }

    /// Prints the notes, and without `--json` the findings, which come after all other messages.
    pub fn conclude(self, output: &Output) -> Exit {
        for note in self.notes.iter().chain(&self.verdict.allow_errors) {
            output.print_error(&format!("note: {note}"));
        }
        if !output.json {
            self.print_findings(output);
        }

        if self.verdict.is_refused() {
            Exit::Findings
        } else {
            Exit::Ok
        }
    }

    /// Adds the findings to the output of `--json`, also to its `warnings` if it has those.
    pub fn add_to(self, report: &mut Map<String, Value>) {
        let findings = self.verdict.findings();

        if let Some(warnings) = report.get_mut("warnings").and_then(Value::as_array_mut) {
            for finding in &findings {
                warnings.push(json!({ "line": null, "message": finding.describe() }));
            }
        }
        report.insert("findings".to_owned(), json!(findings));
    }

    fn print_findings(self, output: &Output) {
        // Each listener has its own finding about a rule, with the same text.
        for group in group_findings(&self.verdict.findings()) {
            let text = group.describe();
            if group.first.severity == Severity::Error {
                output.print_error(&error_line(text));
            } else {
                output.warn(&text);
            }
        }

        if self.verdict.is_refused() {
            output.print_error(&error_line(self.not_written()));
        }
    }
}

//! The findings as JUnit XML.

use std::io;

use quick_junit::{NonSuccessKind, TestCase, TestCaseStatus, TestSuite};

use crate::outcome::{Checked, Findings, Verdict};
use crate::report::VerificationReport;

impl VerificationReport {
    pub fn to_junit(&self) -> io::Result<String> {
        let mut suite = TestSuite::new(xml_text(&self.request));
        suite.add_test_cases(
            self.findings
                .checks
                .iter()
                .map(|checked| self.test_case(checked)),
        );
        suite.set_system_out(xml_text(&self.findings.notes.join("\n")));

        let mut report = quick_junit::Report::unnamed();
        report
            .add_test_suite(suite)
            .to_string()
            .map_err(io::Error::other)
    }

    /// Converts a check into a test case. One that makes the run unsuccessful without failing is an
    /// `error`.
    fn test_case(&self, checked: &Checked) -> TestCase {
        let Checked {
            check,
            outcome,
            took,
        } = checked;

        let counts_against = Findings::counts_against(checked, self.is_strict);
        let mut status = match outcome.verdict {
            Verdict::Fail => TestCaseStatus::non_success(NonSuccessKind::Failure),
            _ if counts_against => TestCaseStatus::non_success(NonSuccessKind::Error),
            Verdict::Pass => TestCaseStatus::success(),
            Verdict::NotTestable | Verdict::Skipped => TestCaseStatus::skipped(),
        };

        let detail = xml_text(&outcome.detail);
        let text = xml_text(&self.explanation(outcome).join("\n"));

        // These setters do nothing on a success, whose text goes to `system-out` below.
        status
            .set_message(format!("{}: {detail}", outcome.verdict.in_words()))
            .set_description(&text);

        let mut case = TestCase::new(check.name(), status);
        case.set_classname("idempotency.verify").set_time(*took);
        if matches!(case.status, TestCaseStatus::Success { .. }) {
            case.set_system_out(format!("{detail}\n{text}"));
        }

        case
    }
}

/// Replaces U+FFFE and U+FFFF, which XML forbids and `quick_junit` leaves in.
fn xml_text(text: &str) -> String {
    text.replace(['\u{fffe}', '\u{ffff}'], " ")
}

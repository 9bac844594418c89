//! The warnings that stop a set-up until the user accepts them, and how their message says so.
//!
//! Each can run a request twice or give one caller another's response, and only the user can tell
//! whether it does.

use envoy_yaml::Span;

use super::allow::COMMENT;
use super::{Finding, Severity};
use crate::codes::Code;

impl Finding {
    /// A risk that the linter doesn't find, such as a running store that can lose records.
    pub fn needing_acceptance(code: Code, problem: String, remedy: String) -> Self {
        let mut finding = Self::new(Severity::Warning, code, ("", Span::NONE), problem, remedy);
        finding.needs_acceptance = true;
        finding
    }

    /// Gives a warning of a possible change the code for what the files can't prove, so that the
    /// user can accept it without accepting a certain change.
    pub(crate) fn mark_as_uncertain(&mut self) {
        self.suspected_code = Some(self.code);
        self.code = Code::UncertainChange;
        self.needs_acceptance = true;
    }

    /// The problem, its code and the safe remedy.
    pub fn describe(&self) -> String {
        let Self { message, code, .. } = self;
        match self.advice.as_str() {
            "" => format!("{message} [{code}]"),
            advice => format!("{message} [{code}]\n  -> {advice}"),
        }
    }
}

/// The comment that accepts the findings with this code.
pub fn accepting_comment(code: &str) -> String {
    format!("{COMMENT}{code}")
}

/// Says which line to add to `file`, to accept the findings with this code for good.
pub fn how_to_accept(code: Code, file: &str) -> String {
    let comment = accepting_comment(code.name());

    format!("to accept this for good, add `{comment}` to {file}, on a line of its own")
}

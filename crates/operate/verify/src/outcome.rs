//! What the checks find.

use std::time::Duration;

use crate::check::Check;
use crate::exchange::Exchange;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Pass,
    Fail,
    NotTestable,
    Skipped,
}

impl Verdict {
    pub const ALL: [Self; 4] = [Self::Pass, Self::Fail, Self::NotTestable, Self::Skipped];

    pub fn name(self) -> &'static str {
        match self {
            Self::Pass => "pass",
            Self::Fail => "fail",
            Self::NotTestable => "not-testable",
            Self::Skipped => "skipped",
        }
    }

    pub fn in_words(self) -> String {
        self.name().replace('-', " ")
    }
}

#[derive(Clone)]
pub struct Outcome {
    pub verdict: Verdict,
    pub detail: String,
    pub cause: Option<&'static str>,
    pub note: Option<String>,
    pub is_double_execution: bool,
    /// A pass that is safe, but not all that the check asks for.
    pub is_weak: bool,
    pub(crate) exchanges: Vec<Exchange>,
}

impl Outcome {
    fn new(verdict: Verdict, detail: impl Into<String>) -> Self {
        Self {
            verdict,
            detail: detail.into(),
            cause: None,
            note: None,
            is_double_execution: false,
            is_weak: false,
            exchanges: Vec::new(),
        }
    }

    pub fn pass(detail: impl Into<String>) -> Self {
        Self::new(Verdict::Pass, detail)
    }

    pub fn weak_pass(detail: impl Into<String>) -> Self {
        Self {
            is_weak: true,
            ..Self::pass(detail)
        }
    }

    pub fn fail(detail: impl Into<String>, cause: &'static str, proof: &[&Exchange]) -> Self {
        Self {
            cause: Some(cause),
            ..Self::new(Verdict::Fail, detail)
        }
        .showing(proof)
    }

    /// A failure by a double execution, after which nothing more is sent.
    pub fn double_execution(
        detail: impl Into<String>,
        cause: &'static str,
        proof: &[&Exchange],
    ) -> Self {
        Self {
            is_double_execution: true,
            ..Self::fail(detail, cause, proof)
        }
    }

    pub fn not_testable(detail: impl Into<String>) -> Self {
        Self::new(Verdict::NotTestable, detail)
    }

    /// For a response that says nothing about keys, such as a 401 or a 503.
    pub fn inconclusive(exchange: &Exchange) -> Self {
        Self::not_testable(format!(
            "the {} got {}",
            exchange.step.label,
            exchange.answer_in_words()
        ))
        .showing(&[exchange])
    }

    /// For a result that may be a replay or an execution.
    pub fn without_evidence(exchange: &Exchange) -> Self {
        let label = exchange.step.label;
        Self::not_testable(format!(
            "nothing shows whether the {label} ran: give --distinct, --count or --replay-header"
        ))
    }

    pub fn skipped(detail: impl Into<String>) -> Self {
        Self::new(Verdict::Skipped, detail)
    }

    /// Sets the exchanges that the report shows as proof.
    pub fn showing(self, exchanges: &[&Exchange]) -> Self {
        Self {
            exchanges: exchanges.iter().copied().cloned().collect(),
            ..self
        }
    }

    pub fn noting(self, note: impl Into<String>) -> Self {
        Self {
            note: Some(note.into()),
            ..self
        }
    }
}

/// A check that has ended.
pub struct Checked {
    pub check: Check,
    pub outcome: Outcome,
    pub took: Duration,
}

/// What a whole run found.
pub struct Findings {
    pub checks: Vec<Checked>,
    pub evidence: Vec<&'static str>,
    pub notes: Vec<String>,
    pub requests_sent: usize,
    /// The first request got no response.
    pub is_unreachable: bool,
}

impl Findings {
    pub fn count(&self, verdict: Verdict) -> usize {
        self.checks
            .iter()
            .filter(|checked| checked.outcome.verdict == verdict)
            .count()
    }

    /// Whether this check makes the run unsuccessful. An untestable `retry` always does, since the
    /// run then proves nothing.
    pub fn counts_against(checked: &Checked, is_strict: bool) -> bool {
        match checked.outcome.verdict {
            Verdict::Fail => true,
            Verdict::NotTestable => is_strict || checked.check == Check::Retry,
            Verdict::Pass => is_strict && checked.outcome.is_weak,
            Verdict::Skipped => false,
        }
    }

    pub fn is_ok(&self, is_strict: bool) -> bool {
        !self
            .checks
            .iter()
            .any(|checked| Self::counts_against(checked, is_strict))
    }
}

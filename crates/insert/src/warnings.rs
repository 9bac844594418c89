//! Orders the warnings by their harm, so that the worst is the last that a terminal shows.

use std::collections::BTreeSet;

use idempotency_lint::Code;

use crate::diagnostic::Diagnostic;

/// What happens if a warning is ignored. The variants rise in harm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Harm {
    /// No request is known to suffer.
    Minor,
    /// Some requests or retries fail.
    Failures,
    /// A risk that comes with the store or a rule that the user has chosen.
    ChosenRisk,
    /// A rule asks for detached execution, and doesn't get it.
    RunsInline,
    /// Retries may pass unprotected, although the rules seem to cover them.
    Unprotected,
}

impl Harm {
    /// The harm of a warning of `validate`.
    pub fn of(code: Code) -> Self {
        const MINOR: [Code; 3] = [
            Code::HiddenMetrics,
            Code::PathNormalization,
            Code::RuleUnchecked,
        ];
        const UNPROTECTED: [Code; 10] = [
            Code::Bypassed,
            Code::GrpcTranscoder,
            Code::MatcherSkips,
            Code::RequestChanged,
            Code::RouteStale,
            Code::RuleMethod,
            Code::RulePath,
            Code::RuleUnreachable,
            Code::RuleUnrouted,
            Code::UnreadValue,
        ];

        if MINOR.contains(&code) {
            Self::Minor
        } else if UNPROTECTED.contains(&code) {
            Self::Unprotected
        } else if [Code::Config, Code::ScopeForgeable].contains(&code) {
            Self::ChosenRisk
        } else {
            Self::Failures
        }
    }
}

/// Warnings by their harm and then by their line, without the repeats that aliases and copies
/// cause.
#[derive(Default)]
pub struct Warnings(BTreeSet<(Harm, Diagnostic)>);

impl Warnings {
    pub fn add(&mut self, harm: Harm, warnings: impl IntoIterator<Item = Diagnostic>) {
        self.0
            .extend(warnings.into_iter().map(|warning| (harm, warning)));
    }

    pub fn into_sorted(self) -> Vec<Diagnostic> {
        self.0.into_iter().map(|(_, warning)| warning).collect()
    }
}

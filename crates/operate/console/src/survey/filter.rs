//! Narrows a list by state, reason and rule.

use idempotency::record::Reason;
use idempotency_records::record::State;

/// The state of [`Filter`] that stands for both failed and abandoned.
pub const UNKNOWN: &str = "unknown";
/// The states, with those first that need an operator.
pub const STATES: [&str; 6] = [
    "failed",
    "abandoned",
    "in_flight",
    "completed",
    "unreadable",
    "shadow",
];

/// An empty field admits all records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filter {
    pub state: &'static str,
    pub reason: &'static str,
    pub rule: String,
}

impl Filter {
    /// Parses the fields of the filter's form. An error is advice for the operator.
    pub fn parse(state: &str, reason: &str, rule: &str) -> Result<Self, &'static str> {
        let state = ["", UNKNOWN]
            .into_iter()
            .chain(STATES)
            .find(|known| *known == state);
        let reason = Reason::ALL
            .map(Reason::as_str)
            .into_iter()
            .chain([""])
            .find(|known| *known == reason);
        let (Some(state), Some(reason)) = (state, reason) else {
            return Err("Choose a state and a reason from the lists.");
        };

        Ok(Self {
            state,
            reason,
            rule: rule.trim().to_owned(),
        })
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn admits(&self, state: &State, rule: &str) -> bool {
        let is_unknown = matches!(state, State::Failed { .. } | State::Abandoned { .. });
        let has_reason =
            matches!(state, State::Failed { reason } if reason.as_str() == self.reason);

        let admits_state = self.state.is_empty()
            || self.state == state.word()
            || (self.state == UNKNOWN && is_unknown);
        let admits_reason = self.reason.is_empty() || has_reason;
        let admits_rule = self.rule.is_empty() || self.rule == rule;
        admits_state && admits_reason && admits_rule
    }

    /// Whether only open records can pass: those in flight, failed or abandoned. Only a failed
    /// record has a reason.
    pub fn admits_only_open(&self) -> bool {
        let names_open_state = !self.state.is_empty() && !self.admits_no_open();
        !self.reason.is_empty() || names_open_state
    }

    /// Whether the chosen state excludes every record that is in flight, failed or abandoned.
    pub fn admits_no_open(&self) -> bool {
        matches!(self.state, "completed" | "unreadable" | "shadow")
    }
}

//! The names of the checks.

use clap::ValueEnum;

/// The checks in their order. The race is late, because it can cause the most executions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Check {
    Retry,
    NewKey,
    OtherBody,
    OtherQuery,
    MissingKey,
    MalformedKey,
    OtherCaller,
    SecondProxy,
    HangUp,
    Race,
    ServerError,
}

impl Check {
    pub fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

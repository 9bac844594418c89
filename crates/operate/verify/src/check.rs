//! The names of the checks.

/// The checks in their order. The race is late, because it can cause the most executions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
    pub const ALL: [Self; 11] = [
        Self::Retry,
        Self::NewKey,
        Self::OtherBody,
        Self::OtherQuery,
        Self::MissingKey,
        Self::MalformedKey,
        Self::OtherCaller,
        Self::SecondProxy,
        Self::HangUp,
        Self::Race,
        Self::ServerError,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Retry => "retry",
            Self::NewKey => "new-key",
            Self::OtherBody => "other-body",
            Self::OtherQuery => "other-query",
            Self::MissingKey => "missing-key",
            Self::MalformedKey => "malformed-key",
            Self::OtherCaller => "other-caller",
            Self::SecondProxy => "second-proxy",
            Self::HangUp => "hang-up",
            Self::Race => "race",
            Self::ServerError => "server-error",
        }
    }
}

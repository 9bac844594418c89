//! The kinds of changes to the filter's settings that harm retries.

use crate::codes::Code;

/// What has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeKind {
    Store,
    /// New records are in a format that needs more permissions in Redis.
    Format,
    Scope,
    Namespace,
    Key,
    Fingerprint,
    HashKey,
    SealKey,
    /// Requests are no longer enforced.
    Coverage,
    /// Requests that were accepted may be refused.
    Limit,
    /// A record no longer prevents a second execution in every case.
    Policy,
    Route,
    /// The comparison gave up.
    Unknown,
}

impl ChangeKind {
    /// The code under which a change of this kind is reported.
    pub const fn code(self) -> Code {
        match self {
            Self::Store => Code::ChangedStore,
            Self::Format => Code::ChangedFormat,
            Self::Scope => Code::ChangedScope,
            Self::Namespace => Code::ChangedNamespace,
            Self::Key => Code::ChangedKey,
            Self::Fingerprint => Code::ChangedFingerprint,
            Self::HashKey | Self::SealKey => Code::ChangedProtect,
            Self::Coverage => Code::ChangedCoverage,
            Self::Limit => Code::ChangedLimit,
            Self::Policy => Code::ChangedPolicy,
            Self::Route => Code::ChangedRoute,
            Self::Unknown => Code::NotCompared,
        }
    }
}

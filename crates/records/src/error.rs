//! Why a record was not read or changed.

/// A message for the operator, and its kind.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub kind: ErrorKind,
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The operator has given something wrong.
    Invalid,
    /// The store can't be reached, or has failed.
    Store,
    /// The store has turned a command down, so it won't execute it later.
    Denied,
    /// The change would be unsafe.
    Refused,
    /// The record has changed since it was shown.
    Changed,
}

impl Error {
    pub fn invalid(message: impl Into<String>) -> Self {
        Self { kind: ErrorKind::Invalid, message: message.into() }
    }

    pub fn store(message: impl Into<String>) -> Self {
        Self { kind: ErrorKind::Store, message: message.into() }
    }

    pub fn refused(message: impl Into<String>) -> Self {
        Self { kind: ErrorKind::Refused, message: message.into() }
    }

    pub fn changed(message: impl Into<String>) -> Self {
        Self { kind: ErrorKind::Changed, message: message.into() }
    }
}

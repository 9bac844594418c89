//! Why a record was not read or changed.

/// A message for the operator, and its kind.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}{}", if *is_unconfirmed { UNCONFIRMED } else { "" })]
pub struct Error {
    pub kind: ErrorKind,
    pub message: String,
    /// Whether the change that has failed may have been made. The error then says so behind its
    /// message.
    pub is_unconfirmed: bool,
    /// Whether a server has refused the user or the password.
    pub is_refused_login: bool,
}

const UNCONFIRMED: &str = "; the change may have been made: inspect the record again";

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
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            is_unconfirmed: false,
            is_refused_login: false,
        }
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Invalid, message)
    }

    pub fn store(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Store, message)
    }

    pub fn refused(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Refused, message)
    }

    pub fn changed(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Changed, message)
    }
}

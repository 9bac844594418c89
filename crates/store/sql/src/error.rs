//! Why a database did not do what it was asked.

/// A failure, whose message is for the operator, and has nothing of a record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub kind: ErrorKind,
    pub message: String,
    /// Whether the server has refused the user or the password.
    pub is_refused_login: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The operator has named something that is no store of this version, or that is in use.
    Invalid,
    /// The database can't be reached, or has failed. A write may have been made.
    Unavailable,
    /// Nothing was written, and another attempt may succeed at once.
    Conflict,
    /// Nothing was written, because there is no room.
    Full,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            is_refused_login: false,
        }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Invalid, message)
    }

    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unavailable, message)
    }
}

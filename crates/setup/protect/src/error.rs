//! Why a set-up has failed, or `run` can't start, can't apply a change, or didn't stop in order.

use envoy_yaml::InputError;
use idempotency_sql_store as sql;

/// Its message is for the user, and says what to do.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub kind: ErrorKind,
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// An option, a file or the machine is not as needed.
    Usage,
    /// The store can't be reached or used.
    Store,
    /// A change of the configuration would be unsafe.
    Refused,
    /// The user must mend or accept a finding.
    Findings,
    /// Envoy has ended before its work was done.
    Interrupted,
}

impl Error {
    fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
        }
    }

    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Usage, message)
    }

    pub fn store(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Store, message)
    }

    pub fn refused(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Refused, message)
    }

    pub fn findings(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Findings, message)
    }

    pub fn interrupted(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Interrupted, message)
    }
}

impl From<InputError> for Error {
    fn from(error: InputError) -> Self {
        Self::usage(error.0)
    }
}

impl From<idempotency_records::Error> for Error {
    fn from(error: idempotency_records::Error) -> Self {
        use idempotency_records::ErrorKind::{Changed, Denied, Invalid, Refused, Store};
        match error.kind {
            Invalid => Self::usage(error.message),
            Store | Denied => Self::store(error.message),
            Refused | Changed => Self::refused(error.message),
        }
    }
}

impl From<sql::Error> for Error {
    fn from(error: sql::Error) -> Self {
        if error.kind == sql::ErrorKind::Invalid {
            Self::usage(error.message)
        } else {
            Self::store(error.message)
        }
    }
}

//! Exit codes, one for each result that a script may need to distinguish.

use std::fmt;
use std::process::ExitCode;

use envoy_yaml::InputError;
use idempotency_records::ErrorKind;

/// The exit code section of `--help`, also in docs/reference/cli.md.
pub const HELP: &str = "Exit codes:\n  \
    0  success, possibly with warnings\n  \
    1  the command found a wrong configuration, a refused request, a failed check or a missing record\n  \
    2  wrong usage, such as an unknown argument or an unreadable file\n  \
    3  the store or the server can't be reached or didn't respond\n  \
    4  the command refused an unsafe change, and didn't change the records that it refused\n  \
    5  you didn't confirm, so nothing was changed\n  \
    6  the record has changed since it was shown, so the command changed nothing";

/// An exit code listed in [`HELP`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    Ok = 0,
    Findings = 1,
    Usage = 2,
    StoreUnreachable = 3,
    Refused = 4,
    Unconfirmed = 5,
    Changed = 6,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// An error of a subcommand, with its exit code.
#[derive(Debug)]
pub struct Failure {
    pub exit: Exit,
    pub message: String,
}

impl Failure {
    fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self {
            exit,
            message: message.into(),
        }
    }

    pub fn findings(message: String) -> Self {
        Self::new(Exit::Findings, message)
    }

    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }

    pub fn store(message: impl Into<String>) -> Self {
        Self::new(Exit::StoreUnreachable, message)
    }

    pub fn refused(message: impl Into<String>) -> Self {
        Self::new(Exit::Refused, message)
    }

    pub fn unconfirmed(message: impl Into<String>) -> Self {
        Self::new(Exit::Unconfirmed, message)
    }

    pub fn changed(message: impl Into<String>) -> Self {
        Self::new(Exit::Changed, message)
    }
}

impl From<InputError> for Failure {
    fn from(error: InputError) -> Self {
        Self::usage(error.0)
    }
}

impl From<idempotency_settle::StartError> for Failure {
    fn from(error: idempotency_settle::StartError) -> Self {
        Self::usage(error.to_string())
    }
}

impl From<idempotency_protect::Error> for Failure {
    fn from(error: idempotency_protect::Error) -> Self {
        let exit = match error.kind {
            idempotency_protect::ErrorKind::Usage => Exit::Usage,
            idempotency_protect::ErrorKind::Store => Exit::StoreUnreachable,
            idempotency_protect::ErrorKind::Refused => Exit::Refused,
            idempotency_protect::ErrorKind::Findings
            | idempotency_protect::ErrorKind::Interrupted => Exit::Findings,
        };
        Self::new(exit, error.message)
    }
}

impl From<envoy_admin::Error> for Failure {
    fn from(error: envoy_admin::Error) -> Self {
        let exit = match error.kind {
            envoy_admin::ErrorKind::Usage => Exit::Usage,
            envoy_admin::ErrorKind::Unreachable => Exit::StoreUnreachable,
            envoy_admin::ErrorKind::Refused => Exit::Refused,
            envoy_admin::ErrorKind::Unfinished => Exit::Findings,
        };
        Self::new(exit, error.message)
    }
}

impl From<idempotency_records::Error> for Failure {
    fn from(error: idempotency_records::Error) -> Self {
        let exit = match error.kind {
            ErrorKind::Invalid => Exit::Usage,
            ErrorKind::Store | ErrorKind::Denied => Exit::StoreUnreachable,
            ErrorKind::Refused => Exit::Refused,
            ErrorKind::Changed => Exit::Changed,
        };
        Self::new(exit, error.to_string())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

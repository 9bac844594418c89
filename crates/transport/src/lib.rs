//! What the clients of Redis, PostgreSQL and HTTP share: passwords in files, TLS, and the cause of
//! an error.

#![forbid(unsafe_code)]

pub mod file;
mod password;
pub mod tls;

use std::error::Error;

pub use self::password::read_password;

/// The last error in the chain of causes. The outer ones only say which layer has failed.
pub fn innermost_cause(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |cause| (*cause).source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}

/// The [`innermost_cause`] of an error of a connection, followed by its [`tls::advice`].
pub fn cause_with_advice(error: &(dyn Error + 'static)) -> String {
    let cause = innermost_cause(error);
    format!("{cause}{}", tls::advice(&cause))
}

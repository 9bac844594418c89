//! What the clients of Redis, PostgreSQL and HTTP share: passwords in files, TLS, and the cause of
//! an error.

#![forbid(unsafe_code)]

pub mod file;
mod password;
pub mod text;
pub mod tls;

use std::error::Error;
use std::io;

pub use self::password::{password_flaw, read_password};

/// Why a connection has failed, by the type of the error. Its text can quote any name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The server's certificate was refused.
    Certificate,
    /// The server has closed or reset the connection.
    Closed,
    /// Anything else, such as an error that the server has sent.
    Other,
}

impl Cause {
    /// Reads the first I/O error in the chain of causes.
    pub fn from_error(error: &(dyn Error + 'static)) -> Self {
        let mut causes = std::iter::successors(Some(error), |cause| (*cause).source());
        let Some(io_error) = causes.find_map(|cause| cause.downcast_ref::<io::Error>()) else {
            return Self::Other;
        };

        // `source` skips the error that an `io::Error` wraps.
        let of_tls = io_error
            .get_ref()
            .and_then(|inner| inner.downcast_ref::<rustls::Error>());
        if let Some(rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented) =
            of_tls
        {
            return Self::Certificate;
        }

        let closings = [io::ErrorKind::UnexpectedEof, io::ErrorKind::ConnectionReset];
        if closings.contains(&io_error.kind()) {
            Self::Closed
        } else {
            Self::Other
        }
    }
}

/// The last error in the chain of causes. The outer ones only say which layer has failed.
pub fn innermost_cause(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |cause| (*cause).source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}

/// The [`innermost_cause`] of an error of a connection, followed by its [`tls::advice`].
pub fn cause_with_advice(error: &(dyn Error + 'static)) -> String {
    let cause = innermost_cause(error);
    let fault = tls::TlsFault::from_error(error);
    format!("{cause}{}", tls::advice(fault.as_slice()))
}

//! The HTTP client for Envoy's admin interface and for its download.

use std::error::Error;

use reqwest::blocking::{Client, ClientBuilder};

/// A client that trusts no certificate authority yet.
pub fn client() -> ClientBuilder {
    // An error means that it is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    Client::builder().tls_certs_only([]).user_agent(concat!("idempotency/", env!("CARGO_PKG_VERSION")))
}

/// The innermost cause, without the URL, which may hold a token.
pub fn describe(error: reqwest::Error) -> String {
    match error.status() {
        Some(status) => format!("http status: {}", status.as_u16()),
        None => innermost_cause(&error.without_url()),
    }
}

pub fn innermost_cause(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |cause| (*cause).source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}

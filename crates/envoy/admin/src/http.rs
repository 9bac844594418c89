//! The HTTP client for Envoy's admin interface and for its download.

use idempotency_transport::{innermost_cause, tls};
use reqwest::blocking::{Client, ClientBuilder};

/// A client that trusts no certificate authority yet.
pub fn client() -> ClientBuilder {
    tls::install_provider();
    Client::builder()
        .tls_certs_only([])
        .user_agent(concat!("idempotency/", env!("CARGO_PKG_VERSION")))
}

/// The innermost cause, without the URL, which may hold a token.
pub fn describe(error: reqwest::Error) -> String {
    match error.status() {
        Some(status) => format!("http status: {}", status.as_u16()),
        None => innermost_cause(&error.without_url()),
    }
}

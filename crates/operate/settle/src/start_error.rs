//! Why settling can't begin.

use std::io;

use idempotency_transport::tls::SettingsError;

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The secret is missing or malformed.
    #[error("{0}")]
    Secret(String),
    #[error("{endpoint}: {cause}")]
    Client { endpoint: String, cause: String },
    #[error("{0}")]
    Tls(SettingsError),
    /// The filter's configuration is invalid, or its records are out of reach.
    #[error("{0}")]
    Config(String),
    #[error("can't start: {0}")]
    Thread(io::Error),
}

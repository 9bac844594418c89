//! Why the Redis thread doesn't start.

use std::io;

use crate::url::UrlError;

/// Its text is a message for the operator.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("store.redis.password_env: Envoy's environment has no password in {variable}")]
    NoPassword { variable: String },
    #[error("store.redis.url: {0}")]
    Url(UrlError),
    #[error("store.redis.url: the password belongs in the variable that password_env names")]
    PasswordInUrl,
    #[error("Redis has no address")]
    NoAddress,
    #[error("no thread for Redis: {0}")]
    Thread(io::Error),
}

//! Why a worker can't start.

/// Its text is a message for the operator.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// The host can't open the embedded store.
    #[error("{0}")]
    Table(String),
    /// A key of `protect` is missing.
    #[error("{0}")]
    Encryption(String),
    #[error(
        "store.redis.url: only the native module has a Redis client; the Wasm module reaches Redis through Envoy, by \
    store.redis.cluster"
    )]
    NeedsCluster,
    #[error(
        "store.redis.cluster: the native module has a Redis client of its own; give store.redis.url"
    )]
    NeedsUrl,
    #[error(
        "store.redis.{section}.token_env: the VM has no token in its environment variable {token_env}. \
             Set {token_env} to the token, without spaces or line breaks, in the environment in which Envoy starts. The Wasm \
             module gets only the variables that vm_config.environment_variables.host_env_keys lists"
    )]
    NoToken {
        section: &'static str,
        token_env: String,
    },
}

impl From<SetupError> for String {
    fn from(error: SetupError) -> Self {
        error.to_string()
    }
}

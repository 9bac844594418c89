//! Reads the token for a gateway or the store service from the VM's environment.

use crate::worker::error::SetupError;

/// Builds the `authorization` value. `section` is the setting that has `token_env`. The token is
/// never logged.
pub(super) fn bearer(section: &'static str, token_env: &str) -> Result<String, SetupError> {
    let token = std::env::var(token_env).unwrap_or_default();
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(SetupError::NoToken {
            section,
            token_env: token_env.to_owned(),
        });
    }

    Ok(["Bearer ", &token].concat())
}

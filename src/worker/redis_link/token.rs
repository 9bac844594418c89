//! Reads the token for a gateway or the store service from the VM's environment.

/// Builds the `authorization` value. `section` is the setting that has `token_env`. The token is never logged.
pub(super) fn bearer(section: &str, token_env: &str) -> Result<String, String> {
    let token = std::env::var(token_env).unwrap_or_default();
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(format!(
            "store.redis.{section}.token_env: the VM has no token in its environment variable {token_env}: \
             add it to vm_config.environment_variables (host_env_keys takes it from Envoy's own)"
        ));
    }

    Ok(["Bearer ", &token].concat())
}

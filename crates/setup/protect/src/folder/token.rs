//! The token with which the Envoy of an output calls its store service.

use std::path::Path;

use idempotency_settings::SERVICE_TOKEN;
use idempotency_store_service::Token;
use idempotency_transport::read_password;

use super::{LastOutput, systemd};
use crate::error::Error;

impl LastOutput {
    /// Reads `store_token_file`. `None` without that setting, or if the variable takes its place.
    pub fn token_from_file(&self) -> Result<Option<String>, Error> {
        let Some(written) = self.store().and_then(|store| store.token_file.as_ref()) else {
            return Ok(None);
        };
        if std::env::var_os(SERVICE_TOKEN).is_some_and(|token| !token.is_empty()) {
            return Ok(None);
        }

        let path = self.folder.join(written);
        let token = read_token(&systemd::credential(&path).unwrap_or(path.clone()));
        token.map(Some).map_err(|why| {
            Error::usage(format!(
                "envoy.store_token_file: {why}\n  -> if the file is missing, create it with `{}`. Envoy and its store \
                 service need the same token",
                command_to_create(&path)
            ))
        })
    }
}

/// The shell command that writes a new token into a private file.
pub fn command_to_create(file: &Path) -> String {
    let file = file.to_string_lossy();
    let file = shlex::try_quote(&file).unwrap_or_default();

    format!("(umask 077; openssl rand -hex 32 > {file})")
}

fn read_token(file: &Path) -> Result<String, String> {
    let token = read_password(file)?;
    if Token::parse(token.as_bytes()).is_none() {
        return Err(format!(
            "{}: expected one word of visible ASCII characters",
            file.display()
        ));
    }
    Ok(token)
}

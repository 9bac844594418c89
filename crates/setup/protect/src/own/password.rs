//! Checks the file with the store's password, which Envoy reads differently than the command.

use envoy_yaml::Set;
use idempotency_check::{Severity, credential_findings};
use idempotency_settings::EnvoySection;

use crate::error::Error;
use crate::own::link;

/// Fails for a password file that the command could log in with, but Envoy could not. Returns a
/// warning about a lesser flaw.
pub fn check_password_file(section: &EnvoySection) -> Result<Option<String>, Error> {
    let store = &section.store;
    let Some(written) = store
        .password_file
        .as_ref()
        .filter(|_| store.is_reached_directly())
    else {
        return Ok(None);
    };
    let file = section.path(written);
    if !file.is_file() {
        return Ok(None);
    }

    match link::describe_line_break(&file) {
        Some(why) => Err(Error::usage(format!("envoy.store_password_file: {why}"))),
        None => Ok(link::describe_password_flaw(&file)),
    }
}

/// Fails if Redis would refuse a credential that the generated `output` names.
pub fn check_credentials(output: &Set) -> Result<(), Error> {
    let findings = credential_findings(output);
    let Some(error) = findings
        .iter()
        .find(|finding| finding.severity == Severity::Error)
    else {
        return Ok(());
    };

    Err(Error::refused(format!(
        "{}: {} [{}]\n  -> {}",
        output.file_name(0),
        error.message,
        error.code,
        error.advice
    )))
}

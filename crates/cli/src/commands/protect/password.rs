//! Checks the file with the store's password, which Envoy reads differently than the command.

use idempotency_options::EnvoySection;

use crate::exit::Failure;
use crate::generated::link;
use crate::output::Output;

/// Fails for a password file that the command could log in with, but Envoy could not.
pub fn check_password_file(section: &EnvoySection, output: &Output) -> Result<(), Failure> {
    let store = &section.store;
    let Some(written) = store
        .password_file
        .as_ref()
        .filter(|_| store.is_reached_directly())
    else {
        return Ok(());
    };
    let file = section.path(written);
    if !file.is_file() {
        return Ok(());
    }

    output.warn_of(link::describe_password_flaw(&file));
    match link::describe_line_break(&file) {
        Some(why) => Err(Failure::usage(format!("envoy.store_password_file: {why}"))),
        None => Ok(()),
    }
}

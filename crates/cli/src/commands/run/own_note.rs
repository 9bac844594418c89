//! Decides in which store `run` notes the settings of the user's own Envoy, and tries the password.

use std::path::Path;
use std::time::Duration;

use envoy_yaml::{File, Loaded};
use idempotency::config::Config;
use idempotency_records::store::Store;
use idempotency_run::{Note, OwnConfiguration, describe_note_failure};
use idempotency_settings::{Client, StoreArgs};

use crate::exit::Failure;
use crate::last_output::LastOutput;
use crate::output::Output;

/// Returns `None` if the output names no store, or with a warning if this machine lacks its login.
pub fn for_output(
    flags: &StoreArgs,
    settings: &File,
    last: &LastOutput,
    max_request_time: Duration,
    output: &Output,
) -> Option<OwnConfiguration> {
    let filter = Loaded::deployed(&last.file.file, &last.file.plugin).ok()?;
    let store = store(flags, last)
        .inspect_err(|why| output.warn(&describe_note_failure(why)))
        .ok()??;

    let settings = Path::new(&settings.name);
    Some(OwnConfiguration::new(
        store,
        settings,
        &filter,
        max_request_time,
    ))
}

/// Returns the store with the login that payments depend on. `None` if no rule needs the store, or
/// if only a store service on another machine logs in.
pub fn login(
    flags: &StoreArgs,
    last: &LastOutput,
    config: &Config,
    starts_store_service: bool,
) -> Option<Store> {
    let is_direct = last.store()?.is_reached_directly();
    if !(is_direct || starts_store_service) || config.active_rules().next().is_none() {
        return None;
    }

    // `for_output` warns of an error.
    let mut store = store(flags, last).ok()??;
    if is_direct && let Store::Redis(redis) = &mut store {
        // Envoy keeps the password with which it starts.
        redis.access.password_file = None;
    }
    Some(store)
}

/// The flags and the variables may give a login, but only the output says where the records are.
pub fn store(flags: &StoreArgs, last: &LastOutput) -> Result<Option<Store>, Failure> {
    let Some(settings) = last.store() else {
        return Ok(None);
    };
    let applied = settings.store(&last.folder)?;

    let store = match settings.choose(&last.folder, flags, Client::Service) {
        Ok((with_login, _)) if with_login.has_address_of(&applied) => with_login,
        Ok(_) | Err(_) => applied,
    };
    Ok(store.records(Note::TIMEOUT)?)
}

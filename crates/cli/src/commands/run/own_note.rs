//! Decides in which store `run` notes the settings of the user's own Envoy.

use std::path::Path;
use std::time::Duration;

use idempotency_manifest::{File, Loaded};
use idempotency_options::{Client, StoreArgs};
use idempotency_records::store::Store;
use idempotency_runner::{Note, OwnConfiguration, describe_note_failure};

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
    let filter = Loaded::new(&last.file.file, &last.file.plugin).ok()?;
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

/// The flags and the variables may give a login, but only the output says where the records are.
fn store(flags: &StoreArgs, last: &LastOutput) -> Result<Option<Store>, Failure> {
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

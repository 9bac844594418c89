//! The SQLite file in which `run` keeps the records if nothing names a store.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;

use envoy_templates::address::Address;
use idempotency_settings::{ConfigFile, Given, RunSection, Settings, Store};
use serde_json::Value;

use crate::Error;
use crate::state::state_folder;

pub(super) const NAME_PREFIX: &str = "records_";
/// The other spellings of 127.0.0.1. `localhost` may mean either address, so both share its file.
const THIS_MACHINE: [&str; 3] = ["localhost", "localhost.", "::1"];
pub(super) const REMEDY: &str = "pass --store with a file in a folder that outlasts a restart. For a trial, `--store embedded` keeps \
                      the records in memory, so a retry runs again after a restart";

/// Adds the file of the upstream to `given`, unless a flag, a variable or `file` names a store. Returns
/// whether it has.
pub fn add(given: &mut Given, file: &ConfigFile) -> Result<bool, Error> {
    // Any other option of a store is for one that the user means to name.
    let options = given.store.options.given();
    if options.iter().any(|name| *name != "store_limit") || names_store(file) {
        return Ok(false);
    }
    // The check of the options reports an upstream that is missing or wrong.
    let upstream = Settings::without_store(given, file.run.as_ref())
        .options
        .upstream;
    let Some(upstream) = upstream.and_then(|url| Address::parse_upstream(&url).ok()) else {
        return Ok(false);
    };

    let folder = state_folder().ok_or_else(|| {
        Error::usage(format!(
            "this user has no home folder in which to keep the records\n  -> {REMEDY}"
        ))
    })?;
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&folder)
        .map_err(|error| {
            Error::usage(format!(
                "can't create {} for the records: {error}\n  -> {REMEDY}",
                folder.display()
            ))
        })?;

    let path = folder.join(file_name(&upstream));
    given.store.options.store = Some(path.to_string_lossy().into_owned());
    Ok(true)
}

/// Each upstream has its own file, or one service's client could get the response of another.
pub fn file_name(upstream: &Address) -> String {
    let host = upstream.host.to_lowercase();
    let is_local = THIS_MACHINE.contains(&host.trim_matches(['[', ']']));
    let host = if is_local { "127.0.0.1" } else { &host };

    format!("{NAME_PREFIX}{host}_{}.db", upstream.port)
}

fn names_store(file: &ConfigFile) -> bool {
    let has_no_store = |run: &RunSection| matches!(run.store(), Ok(Store::Unnamed));
    let is_under_run = !file.run.as_ref().is_none_or(has_no_store);
    let written = envoy_yaml::plain_json(&file.plugin);
    let settings: Value = serde_json::from_slice(&written).unwrap_or_default();

    is_under_run || settings.get("store").is_some()
}

//! The SQLite file in which `run` keeps the records if nothing names a store.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;

use envoy_templates::address::Address;
use idempotency_settings::{ConfigFile, Given, RunSection, Settings, Store};
use serde_json::Value;

use crate::default_file;
use crate::exit::Failure;

const REMEDY: &str = "pass --store with a file in a folder that outlasts a restart. For a trial, `--store embedded` keeps \
                      the records in memory, so a retry runs again after a restart";

/// Adds the file of the upstream to `given`, unless a flag, a variable or `file` names a store.
pub fn add(given: &mut Given, file: &ConfigFile) -> Result<(), Failure> {
    // Any other option of a store is for one that the user means to name.
    let options = given.store.options.given();
    if options.iter().any(|name| *name != "store_limit") || names_store(file) {
        return Ok(());
    }
    // The check of the options reports an upstream that is missing or wrong.
    let upstream = Settings::without_store(given, file.run.as_ref())
        .options
        .upstream;
    let Some(upstream) = upstream.and_then(|url| Address::parse_upstream(&url).ok()) else {
        return Ok(());
    };

    let folder = idempotency_run::state_folder().ok_or_else(|| {
        Failure::usage(format!(
            "this user has no home folder in which to keep the records\n  -> {REMEDY}"
        ))
    })?;
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&folder)
        .map_err(|error| {
            Failure::usage(format!(
                "can't create {} for the records: {error}\n  -> {REMEDY}",
                folder.display()
            ))
        })?;

    let path = folder.join(default_file::name(&upstream));
    given.store.options.store = Some(path.to_string_lossy().into_owned());
    Ok(())
}

fn names_store(file: &ConfigFile) -> bool {
    let has_no_store = |run: &RunSection| matches!(run.store(), Ok(Store::Unnamed));
    let is_under_run = !file.run.as_ref().is_none_or(has_no_store);
    let written = envoy_yaml::plain_json(&file.plugin);
    let settings: Value = serde_json::from_slice(&written).unwrap_or_default();

    is_under_run || settings.get("store").is_some()
}

//! Compares the stores that two files name under `run` or `envoy`, for `validate --against`.

use envoy_yaml::{Plugin, Set};
use idempotency_check::{RunStoreChange, RunStores};
use idempotency_settings::{EnvoySection, RunSection, Store};

/// Settings that name a store. Their paths are relative to the file of this name.
#[derive(Clone, Copy)]
struct RunFile<'a> {
    name: &'a str,
    plugin: &'a Plugin,
}

/// Compares each old file with each new one, since the checks decide later which belong together.
pub fn compare_all(old: &Set, new: &Set) -> RunStores {
    let mut stores = RunStores::new();
    let new = run_files(new);

    for old in run_files(old) {
        for new in &new {
            let names = (old.name.to_owned(), new.name.to_owned());
            stores.extend(compare(old, *new).map(|change| (names, change)));
        }
    }
    stores
}

fn run_files(set: &Set) -> Vec<RunFile<'_>> {
    let files = set.filters().map(|found| RunFile {
        name: found.file,
        plugin: &found.filter.plugin,
    });

    files
        .filter(|file| file.plugin.run().or(file.plugin.envoy()).is_some())
        .collect()
}

/// Says whether the store has moved between two versions of a file. Returns `None`
/// unless both files name a valid store.
fn compare(old: RunFile<'_>, new: RunFile<'_>) -> Option<RunStoreChange> {
    let after = named_store(new.plugin, new.name)?;
    if address_for_envoy(old) != address_for_envoy(new) {
        let setting = "envoy.seen_by_envoy.address";
        return Some(RunStoreChange::Moved { setting });
    }

    if named_store(old.plugin, old.name).is_some_and(|before| before.has_address_of(&after)) {
        return Some(RunStoreChange::Same);
    }

    // The old file is often a copy in another folder, so its paths may also be meant for the folder
    // of the new one.
    let before = named_store(old.plugin, new.name)?;
    if before.has_address_of(&after) {
        return Some(RunStoreChange::Same);
    }

    let setting = after.named_by()?;
    Some(RunStoreChange::Moved { setting })
}

fn address_for_envoy(file: RunFile<'_>) -> Option<String> {
    let section = EnvoySection::read(file.plugin, file.name).ok()??;
    section.seen_by_envoy.address
}

/// The store under `run` or `envoy`, with paths that are relative to the file of this name.
fn named_store(plugin: &Plugin, file_name: &str) -> Option<Store> {
    if let Some(section) = EnvoySection::read(plugin, file_name).ok()? {
        return section
            .store
            .store(&section.folder)
            .ok()
            .filter(Store::is_named);
    }

    let run = RunSection::read(plugin, file_name).ok()??;
    run.store().ok().filter(Store::is_named)
}

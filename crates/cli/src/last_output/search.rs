//! Finds the outputs of a file of settings that doesn't name them: after `envoy.output` has
//! changed, or while the file can't be read.

use std::fs;
use std::path::{Path, PathBuf};

use idempotency_manifest::File;
use idempotency_manifest::PROTECT_NOTES;
use idempotency_options::EnvoySection;

use super::notes::Notes;

/// The files that `protect` has written from `settings`, beside that file or beside `others`.
pub fn outputs_of_protect(settings: &Path, others: &[&Path]) -> Vec<PathBuf> {
    find(settings, others, |file| has_notes_of(file, settings))
}

/// The same, and the files that `envoy-snippet --into` has written from it.
pub fn all_outputs(settings: &Path, others: &[&Path]) -> Vec<PathBuf> {
    let source = settings.file_name().unwrap_or_default().display();
    let heading = format!("# Generated from {source} and ");

    find(settings, others, |file| {
        file.bytes.starts_with(heading.as_bytes()) || has_notes_of(file, settings)
    })
}

fn find(settings: &Path, others: &[&Path], is_output: impl Fn(&File) -> bool) -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> = std::iter::once(&settings)
        .chain(others)
        .flat_map(|path| files_for_envoy(path.parent().unwrap_or("".as_ref())))
        .collect();
    found.sort();
    found.dedup();

    found.retain(|path| File::read(path).is_ok_and(|file| is_output(&file)));
    found
}

/// The YAML and JSON files in a folder.
pub(super) fn files_for_envoy(folder: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(Path::new(".").join(folder)) else {
        return Vec::new();
    };

    entries
        .flatten()
        .map(|entry| folder.join(entry.file_name()))
        .filter(|path| path.is_file() && EnvoySection::may_be_output(path))
        .collect()
}

fn has_notes_of(file: &File, settings: &Path) -> bool {
    // Most files need not be parsed.
    if !String::from_utf8_lossy(&file.bytes).contains(PROTECT_NOTES) {
        return false;
    }

    let notes = || Notes::read(file, &file.manifest().ok()?).ok()?;
    notes().is_some_and(|notes| notes.may_come_from(settings, file.name.as_ref()))
}

//! Finds the outputs of a file of settings that doesn't name them: after `envoy.output` has changed,
//! or while the file can't be read.

use std::fs;
use std::path::{Path, PathBuf};

use idempotency_manifest::File;
use idempotency_model::envoy::PROTECT_NOTES;
use idempotency_options::EnvoySection;

use super::notes::Notes;
use crate::generated::text::is_one_file;

/// The files that `protect` has written from `settings`, beside that file or beside `others`.
pub fn outputs_of_protect(settings: &Path, others: &[&Path]) -> Vec<PathBuf> {
    find(settings, others, has_notes_of)
}

/// The same, and the files that `envoy-snippet --into` has written from it.
pub fn all_outputs(settings: &Path, others: &[&Path]) -> Vec<PathBuf> {
    find(settings, others, |file, source| {
        let heading = format!("# Generated from {source} and ");
        file.bytes.starts_with(heading.as_bytes()) || has_notes_of(file, source)
    })
}

fn find(
    settings: &Path,
    others: &[&Path],
    is_output: impl Fn(&File, &str) -> bool,
) -> Vec<PathBuf> {
    let source = settings.file_name().unwrap_or_default().to_string_lossy();

    let mut found: Vec<PathBuf> = std::iter::once(&settings)
        .chain(others)
        .flat_map(|path| files_for_envoy(path.parent().unwrap_or("".as_ref())))
        .collect();
    found.sort();
    found.dedup();

    found.retain(|path| File::read(path).is_ok_and(|file| is_output(&file, &source)));
    found.retain(|path| !is_output_of_namesake(path, settings));
    found
}

/// An output notes only the name of its settings, which the folder of another environment may have
/// too. This looks beside and above the folder of `settings`, and below the folder of `output`.
fn is_output_of_namesake(output: &Path, settings: &Path) -> bool {
    let name = settings.file_name().unwrap_or_default();
    let folder_of = |file: &Path| Path::new(".").join(file.parent().unwrap_or("".as_ref()));

    [folder_of(settings).join(".."), folder_of(output)]
        .into_iter()
        .flat_map(|parent| entries(&parent).into_iter().chain([parent]))
        .map(|folder| folder.join(name))
        .filter(|namesake| namesake.is_file() && !is_one_file(namesake, settings))
        .filter_map(|namesake| named_output(&namesake))
        .any(|named| is_one_file(&named, output))
}

pub(super) fn named_output(settings: &Path) -> Option<PathBuf> {
    let file = File::read(settings).ok()?;
    let plugin = file.plugin(None).ok()?;
    let (_bootstrap, output) = EnvoySection::paths_despite_errors(&plugin, &file.name)?;

    Some(output)
}

/// The YAML and JSON files in a folder.
pub(super) fn files_for_envoy(folder: &Path) -> Vec<PathBuf> {
    let mut files = entries(folder);
    files.retain(|path| path.is_file() && EnvoySection::may_be_output(path));
    files
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(Path::new(".").join(folder)) else {
        return Vec::new();
    };

    entries
        .flatten()
        .map(|entry| folder.join(entry.file_name()))
        .collect()
}

fn has_notes_of(file: &File, source: &str) -> bool {
    // Most files need not be parsed.
    if !String::from_utf8_lossy(&file.bytes).contains(PROTECT_NOTES) {
        return false;
    }

    let notes = || Notes::read(file, &file.manifest().ok()?).ok()?;
    notes().is_some_and(|notes| notes.source == source)
}

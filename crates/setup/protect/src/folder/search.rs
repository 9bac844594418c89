//! Finds the outputs of a file of settings that doesn't name them: after `envoy.output` has
//! changed, or while the file can't be read.

use std::fs;
use std::path::{Path, PathBuf};

use envoy_yaml::File;
use envoy_yaml::PROTECT_NOTES;
use idempotency_settings::EnvoySection;
use regex_lite::Regex;

use crate::notes::Notes;
use crate::text::PROTECT_HEADING;

/// The file that `protect` has written from `settings`: the one that a line of theirs still names,
/// or else the only one in their folder.
pub fn last_output(settings: &File) -> Option<PathBuf> {
    let path = Path::new(&settings.name);
    let source = path.file_name().unwrap_or_default();
    let is_output = |file: &File| {
        let has_heading =
            || !has_notes(file) && source_in_heading(file).is_some_and(|name| *source == *name);
        has_notes_of(file, path) || has_heading()
    };

    let text = settings.lossy_text();
    let named = output_in_text(&text).map(|name| path.with_file_name(name));
    if let Some(named) = named
        && File::read(&named).is_ok_and(|file| is_output(&file))
    {
        return Some(named);
    }

    let mut found = find(path, &[], is_output);
    if found.len() > 1 && !text.contains("output") {
        // The others are copies, such as a backup.
        found.retain(|path| path.ends_with(EnvoySection::default_output(path)));
    }
    found.pop().filter(|_| found.is_empty())
}

/// The value of `output` in settings that can't be parsed.
fn output_in_text(text: &str) -> Option<&str> {
    let setting = Regex::new(r#"(?m)^[^#\n]*\boutput"?:\s*["']?([^\s"',}]+)"#).ok()?;

    Some(setting.captures(text)?.get(1)?.as_str())
}

/// An output for the embedded store has no notes, but its first line names its settings too.
pub(super) fn source_in_heading(output: &File) -> Option<String> {
    let text = output.lossy_text();
    let sources = text.strip_prefix(&format!("# {PROTECT_HEADING} from "))?;
    let (settings, _bootstrap) = sources.split_once(" and ")?;

    Some(settings.to_owned())
}

/// The files that `protect` or `envoy-snippet --into` has written from `settings`, beside that file
/// or beside `others`.
pub fn all_outputs(settings: &Path, others: &[&Path]) -> Vec<PathBuf> {
    let source = settings.file_name().unwrap_or_default().display();
    let heading = format!("# Generated from {source} and ");

    find(settings, others, |file| {
        file.lossy_text().starts_with(&heading) || has_notes_of(file, settings)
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

fn has_notes(file: &File) -> bool {
    file.lossy_text().contains(PROTECT_NOTES)
}

fn has_notes_of(file: &File, settings: &Path) -> bool {
    // Most files need not be parsed.
    if !has_notes(file) {
        return false;
    }

    let notes = || Notes::read(file, &file.manifest().ok()?).ok()?;
    notes().is_some_and(|notes| notes.may_come_from(settings, file.name.as_ref()))
}

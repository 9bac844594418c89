//! Compares the result with the settings that `run` has noted in the store. They are all that is
//! left to compare with if the last output is missing and no Envoy runs.

use idempotency_run::Note;
use idempotency_settings::{Completed, EnvoySection};

use crate::exit::Failure;
use crate::generated::comparison::Comparison;
use crate::protection::files::Files;

/// Adds each change that would hide noted records, unless the last output has it too.
pub fn compare_with_note(
    comparison: &mut Comparison,
    section: &EnvoySection,
    completed: &Completed,
    files: &Files,
    allow: &[String],
) {
    let note = match read(section, completed) {
        Ok(Some(note)) => note,
        Err(why) if files.last.is_none() => {
            return comparison.note(format!(
                "the settings that `run` may have noted in the store can't be read, so a change since then goes \
                 unnoticed: {why}"
            ));
        }
        Ok(None) | Err(_) => return,
    };

    let last = files.last.as_ref().map(|last| last.json.as_str());
    for finding in note.findings(&files.settings, &completed.json, last) {
        comparison.add_unless_allowed(finding, allow);
    }
}

/// `None` for the embedded store.
fn read(section: &EnvoySection, completed: &Completed) -> Result<Option<Note>, Failure> {
    let store = section.store.store(&section.folder)?;
    let Some(records) = store.records(Note::TIMEOUT)? else {
        return Ok(None);
    };

    Ok(Some(Note::read(&records, &completed.config)?))
}

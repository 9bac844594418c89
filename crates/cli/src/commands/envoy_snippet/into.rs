//! `envoy-snippet --into`: prints a user's bootstrap with the filter, and says what else is different in it.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use idempotency_insert::{Diagnostic, Error, Inserted, Insertion, insert};
use idempotency_manifest::File;
use serde_json::json;

use crate::exit::{Exit, Failure};
use crate::output::Output;

/// Prints the bootstrap at `path` with the filter inserted. Without `--json`, the changes and
/// warnings go to standard error.
pub fn print(path: &Path, insertion: &Insertion<'_>, output: &Output) -> Result<Exit, Failure> {
    let file = File::read(path)?;
    let name = &file.name;
    if is_standard_output(path) {
        return Err(Failure::usage(format!(
            "{name} is also the output: it stays the source, so write to another file"
        )));
    }

    let in_file = |diagnostic: &Diagnostic| format!("{name}: {diagnostic}");
    let Inserted {
        text,
        changes,
        warnings,
    } = insert(&file, insertion).map_err(|error| match error {
        Error::Input(error) => error.into(),
        Error::Choice(message) => Failure::usage(format!("{name}: {message}")),
        Error::Refused(diagnostics) => {
            let lines: Vec<_> = diagnostics.iter().map(in_file).collect();
            Failure::refused(lines.join("\n"))
        }
    })?;

    if output.json {
        output.print_json(&json!({ "yaml": text, "changes": changes, "warnings": warnings }));
        return Ok(Exit::Ok);
    }

    output.print(&text);
    for change in &changes {
        output.print_error(&format!("changed: {}", in_file(change)));
    }
    for warning in &warnings {
        if warning.line.is_some() {
            output.warn(&in_file(warning));
        } else {
            output.warn(&warning.to_string());
        }
    }
    Ok(Exit::Ok)
}

fn is_standard_output(path: &Path) -> bool {
    file_id(path).is_some_and(|id| file_id(Path::new("/dev/stdout")) == Some(id))
}

/// The device and inode of a regular file.
fn file_id(path: &Path) -> Option<(u64, u64)> {
    let metadata = path.metadata().ok()?;
    metadata.is_file().then(|| (metadata.dev(), metadata.ino()))
}

//! `envoy-snippet --into`: prints a user's bootstrap with the filter, and says what else is different in it.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use idempotency_insert::{Diagnostic, Error, Inserted, Insertion, insert};
use idempotency_manifest::File;
use serde_json::json;

use crate::exit::{Exit, Failure};
use crate::output::Output;

pub fn print(path: &Path, insertion: &Insertion<'_>, output: &Output) -> Result<Exit, Failure> {
    let file = File::read(path)?;
    let name = &file.name;
    if is_standard_output(path) {
        return Err(Failure::usage(format!(
            "{name} is also the output: it stays the source, so write to another file"
        )));
    }
    let in_file = |remark: &Diagnostic| format!("{name}: {remark}");
    let Inserted {
        text,
        changes,
        warnings,
    } = insert(&file, insertion).map_err(|error| match error {
        Error::Input(error) => error.into(),
        Error::Choice(message) => Failure::usage(format!("{name}: {message}")),
        Error::Refused(remarks) => {
            Failure::refused(remarks.iter().map(in_file).collect::<Vec<_>>().join("\n"))
        }
    })?;
    if output.json {
        output.print_json(&json!({ "yaml": text, "changes": changes, "warnings": warnings }));
        return Ok(Exit::Ok);
    }
    output.print(&text);
    changes
        .iter()
        .for_each(|change| output.print_error(&format!("changed: {}", in_file(change))));
    output.warn_of(warnings.iter().map(|it| {
        if it.line.is_some() {
            in_file(it)
        } else {
            it.to_string()
        }
    }));
    Ok(Exit::Ok)
}

fn is_standard_output(path: &Path) -> bool {
    let identity = |path: &Path| {
        path.metadata()
            .ok()
            .filter(|it| it.is_file())
            .map(|it| (it.dev(), it.ino()))
    };
    identity(path).is_some_and(|own| identity(Path::new("/dev/stdout")) == Some(own))
}

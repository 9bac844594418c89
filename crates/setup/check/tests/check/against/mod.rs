//! `validate NEW --against OLD`.

mod advice;
mod authentication;
mod files;
mod growth;
mod listeners;
mod moves;
mod rules;
mod settings;
mod spellings;
mod tokens;
mod truth;
mod xds_files;

use serde_json::Value;

use crate::Scratch;
use crate::harness::Check;

/// The findings of the comparison in the output of `--json`, file by file.
fn findings(file: &Value) -> impl Iterator<Item = &Value> {
    file["findings"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|finding| {
            let code = finding["code"].as_str().unwrap();
            code.starts_with("changed-") || ["not-compared", "uncertain-change"].contains(&code)
        })
}

/// The distinct findings of a file, such as `error changed-scope, warning changed-limit`.
fn summary(file: &Value) -> String {
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let mut all: Vec<_> = findings(file)
        .map(|it| text(&it["severity"]) + " " + &text(&it["code"]))
        .collect();
    all.sort();
    all.dedup();
    all.join(", ")
}

/// Compares each old configuration with its new one, as two folders. Returns the report of each new
/// one.
fn compare_each(pairs: &[(Value, Value)]) -> Vec<Value> {
    let (old, new) = (Scratch::new(), Scratch::new());
    for (index, (before, after)) in pairs.iter().enumerate() {
        old.put(&format!("{index:04}.json"), &before.to_string());
        new.put(&format!("{index:04}.json"), &after.to_string());
    }
    let mut files = Check::new([new.path()])
        .against(old.path())
        .run_json()
        .json()["files"]
        .as_array()
        .unwrap()
        .clone();
    files.sort_by_key(|file| file["file"].to_string());
    assert_eq!(files.len(), pairs.len());
    files
}

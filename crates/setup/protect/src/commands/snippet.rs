//! `idempotency envoy-snippet`: compares a generated file with the one that it replaces, and with
//! those of `--against`.

use std::path::{Path, PathBuf};

use envoy_yaml::{File, InputError, Set, Span, is_same_place};
use idempotency_check::{Code, Finding, Generated, Severity};

use super::RunLoader;
use crate::accepted::Accepted;
use crate::decide::{Next, Verdict, Way, decide};
use crate::history::{Earlier, History, Origin};
use crate::text::has_content;

/// What a generated file is compared with.
#[derive(Clone, Copy)]
pub struct Baseline<'a> {
    /// `None` for standard output.
    pub replaced: Option<&'a Path>,
    pub against: &'a [PathBuf],
    pub allow: &'a [String],
}

/// Returns the verdict on the generated `text`, and notes on what was not compared. `doubts` are the
/// caller's own findings about the replaced file.
pub fn compare(
    baseline: Baseline<'_>,
    text: &str,
    mut doubts: Vec<Finding>,
) -> Result<(Verdict, Vec<String>), InputError> {
    let name = baseline.replaced.unwrap_or("-".as_ref()).display();
    let new = File {
        name: name.to_string(),
        bytes: text.as_bytes().to_vec(),
    };
    let read = |old: &[PathBuf], is_replaced| {
        let mut loader = RunLoader::default();
        let mut complete = |file: &File, plugin: &_| loader.complete(file, plugin);
        Generated::read(new.clone(), old, is_replaced, &mut complete)
    };

    let is_replaced = |path: &PathBuf| {
        baseline
            .replaced
            .is_some_and(|old| is_same_place(path, old))
    };
    let is_named = baseline.against.iter().any(is_replaced);
    let replaced = baseline.replaced.filter(|path| has_content(path));

    // A script's first run names a file that it has yet to write.
    let mut against = baseline.against.to_vec();
    let mut notes = Vec::new();
    if is_named && replaced.is_none() {
        against.retain(|path| !is_replaced(path));
        notes.push(format!(
            "{name} is missing or empty, so nothing is compared with it"
        ));
    }

    let mut compared = Vec::from_iter(read(&against, against.iter().all(is_replaced))?);
    if let Some(old) = replaced.filter(|_| !is_named) {
        // Nobody has asked for this comparison, so its failure is only a warning.
        match read(&[old.to_owned()], true) {
            Ok(generated) => compared.extend(generated),
            Err(error) => doubts.push(not_compared(&error)),
        }
    }

    let mut history = History::default();
    for Generated { old, doubts, .. } in &compared {
        let origin = Origin::Named;
        history.files.push(Earlier { tree: old, origin });
        history.doubts.extend_from_slice(doubts);
    }
    history.doubts.extend(doubts);

    let nothing = Set::default();
    let next = compared
        .first()
        .map_or(&nothing, |generated| &generated.new);
    let way = match baseline.against {
        [] => Way::Snippet,
        _ => Way::Against,
    };
    let accepted = Accepted::new(baseline.allow, &[]);
    Ok((
        decide(way, None, Next::Files(next), &history, &accepted),
        notes,
    ))
}

fn not_compared(error: &InputError) -> Finding {
    Finding::new(
        Severity::Warning,
        Code::NotCompared,
        ("", Span::NONE),
        format!(
            "the new file is not compared with the old one, so retries of earlier requests may run again: {error}"
        ),
        "pass the configuration that is running now to --against".to_owned(),
    )
}

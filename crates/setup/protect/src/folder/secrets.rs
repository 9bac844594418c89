//! Keeps the text of a private source out of an output that more users can read.
//!
//! `protect` never narrows an existing output, because Envoy may run as another user. And no name
//! tells which field has a secret, so any new word counts.

use std::collections::HashSet;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use envoy_yaml::{File, Span};
use idempotency_check::{Code, Finding, Severity};

const GROUP_READS: u32 = 0o040;
const OTHERS_READ: u32 = 0o004;

/// The finding that the `next` output shows more users a word of the file `source` than the `last` one.
/// `copied` is the part of that file that outputs have.
pub fn check(source: &str, copied: &str, last: Option<&File>, next: &File) -> Option<Finding> {
    let output = &next.name;
    let of_source = Path::new(source).metadata().ok()?;
    if !of_source.is_file() || !is_wider(&Path::new(output).metadata().ok()?, &of_source) {
        return None;
    }

    let last = last.map(File::lossy_text).unwrap_or_default();
    let next = next.lossy_text();
    let shown = words(&last);
    let private = words(copied);
    words(&next)
        .difference(&shown)
        .find(|word| private.contains(*word))?;

    Some(Finding::new(
        Severity::Error,
        Code::OutputReadable,
        ("", Span::NONE),
        format!(
            "{source} has new text, which may be a secret, and {output} is readable by users who can't read {source}"
        ),
        format!(
            "run `chmod 600 {output}`, and make sure that Envoy can still read that file, as it can under our unit \
             envoy-idempotency-run.service. Or keep each secret in a file of its own, and make {source} as readable as {output}"
        ),
    ))
}

/// Quotes and escapes may differ between a source and its output, and letters and digits don't.
fn words(text: &str) -> HashSet<&str> {
    let words = text.split(|character: char| !character.is_alphanumeric());
    words.filter(|word| !word.is_empty()).collect()
}

/// Whether the modes let a user read `output`, but not `source`.
fn is_wider(output: &Metadata, source: &Metadata) -> bool {
    let is_source_for_group = source.mode() & GROUP_READS != 0 && source.gid() == output.gid();
    let is_wider_for_group = output.mode() & GROUP_READS != 0 && !is_source_for_group;

    source.mode() & OTHERS_READ == 0 && (output.mode() & OTHERS_READ != 0 || is_wider_for_group)
}

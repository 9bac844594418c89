//! Remembers which differences from the user's file a run has printed, so that the next run prints
//! only the new ones. The output's heading has a short digest of each. A JSON output has no
//! heading, so all its differences are printed each time.

use std::collections::HashMap;

use envoy_yaml::File;
use idempotency_add_filter::Diagnostic;

use crate::text::short_digest;

const LABEL: &str = "Reported:";
const DIGEST_DIGITS: usize = 8;

pub fn heading_line(changes: &[Diagnostic]) -> String {
    let mut words = vec![LABEL.to_owned()];
    words.extend(changes.iter().map(digest));
    words.join(" ")
}

/// The changes that the run which wrote `last` has not reported.
pub fn new_changes<'c>(changes: &'c [Diagnostic], last: &File) -> Vec<&'c Diagnostic> {
    let text = last.lossy_text();
    let line = text.lines().nth(1).unwrap_or_default();
    let digests = line
        .strip_prefix("# ")
        .and_then(|line| line.strip_prefix(LABEL));
    let reported = count_each(digests.unwrap_or_default().split_whitespace());
    let current: Vec<String> = changes.iter().map(digest).collect();

    // If one more place has the same change, nothing tells which is the new one.
    let counts = count_each(current.iter().map(String::as_str));
    let is_new = |digest: &str| counts.get(digest) > reported.get(digest);

    changes
        .iter()
        .zip(&current)
        .filter(|(_, digest)| is_new(digest))
        .map(|(change, _)| change)
        .collect()
}

fn count_each<'d>(digests: impl Iterator<Item = &'d str>) -> HashMap<&'d str, usize> {
    let mut counts = HashMap::new();
    for digest in digests {
        *counts.entry(digest).or_default() += 1;
    }
    counts
}

/// Neither the wording nor the line counts, because any edit above it changes that.
fn digest(change: &Diagnostic) -> String {
    let cluster = change.cluster.as_deref().unwrap_or_default();
    short_digest(
        format!("{} {cluster}", change.topic).as_bytes(),
        DIGEST_DIGITS,
    )
}

//! Shows the matches from the ring of open records, and says why a full scan follows.
//!
//! The matches go to standard error and don't affect the result. They omit labels, because standard error
//! is often logged.

use std::collections::BTreeSet;

use idempotency_records::record::Found;
use idempotency_records::ring::{MAX_STEPS, Ring};
use idempotency_records::scan::Selection;
use idempotency_records::seal::reveal_labels;

use super::show;
use super::source::Source;

/// A smaller store is scanned in a moment, and would only show each match twice.
const MIN_KEYS: u64 = 10_000;
const MAX_SHOWN: usize = 20;

/// Prints the newest records of the selection that are a match. A ring that can't be read is
/// ignored: if the store is at fault, the scan reports that.
pub fn show(source: &Source, selection: Selection<'_>, is_match: impl Fn(&Found) -> bool) {
    let Some(mut ring) = Ring::for_store(&source.store, selection.prefix) else {
        return;
    };
    let keys = ring.estimate_keys().unwrap_or_default();
    if keys < MIN_KEYS {
        return;
    }

    show_matches(&mut ring, source, selection, is_match);
    // Nothing in Redis can prove that the ring is complete: a proxy that crashes notes nothing.
    if selection.only_open {
        eprintln!(
            "Scanning about {keys} keys, because Redis has no complete index of blocked payments. \
             Its list of recent failures can miss some, such as a request that was abandoned in a \
             crash and never retried."
        );
    }
}

fn show_matches(
    ring: &mut Ring,
    source: &Source,
    selection: Selection<'_>,
    is_match: impl Fn(&Found) -> bool,
) {
    let label_keys = source.label_keys();
    let mut shown = BTreeSet::new();
    for _ in 0..MAX_STEPS {
        let Ok(hints) = ring.step(&|key| selection.contains(key)) else {
            return;
        };

        for mut found in hints.found {
            reveal_labels(&mut found, &label_keys);
            if !is_match(&found) || !shown.insert(found.name.clone()) {
                continue;
            }

            eprintln!(
                "so far: {}  {}, claimed {} ago",
                found.name,
                found.state.words(),
                show::coarse(found.age)
            );
            if shown.len() == MAX_SHOWN {
                return;
            }
        }

        if !ring.has_backlog() {
            return;
        }
    }
}

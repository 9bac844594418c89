//! Finds the risks of a configuration that only the user can judge.
//!
//! One that the last output had already gets only a warning, because a refusal would keep a working
//! gateway from its next start.

use idempotency_add_filter::discovered_listeners;
use idempotency_check::{Code, Finding, findings_in};

use super::Way;
use crate::accepted::Accepted;
use crate::history::History;
use crate::protected::Protected;

const OF_STORE: [Code; 4] = [
    Code::StoreDurability,
    Code::StoreEviction,
    Code::StorePersistence,
    Code::StoreReplica,
];

pub fn find_new(
    way: Way,
    next: &Protected,
    history: &History<'_>,
    accepted: &Accepted,
) -> Vec<Finding> {
    let last = history.last_output();
    let mut new = Vec::new();

    // Switching the filter off must always work.
    if next.settings.config.active_rules().next().is_some() {
        let mut open = accepted.missing_for(next.findings.clone());
        open.retain(|risk| history.is_new_store || !stops_only_set_up(risk.code, next));
        let (of_store, of_file) = open
            .into_iter()
            .partition(|risk| OF_STORE.contains(&risk.code));

        new.extend(new_in_file(of_file, last));
        new.extend(new_in_store(of_store, next, last));
    }

    // A value that the checks can't read may hide any change, and only `protect` has a reader.
    if way != Way::Protect {
        let unread = next.findings.iter();
        new.extend(
            unread
                .filter(|risk| risk.code == Code::UnreadValue)
                .cloned(),
        );
    }
    new
}

/// Whether a store that is in use gets only a warning of this risk. The built-in bootstrap has no output
/// to remember that a replica is known.
fn stops_only_set_up(risk: Code, next: &Protected) -> bool {
    risk == Code::StoreDurability || (risk == Code::StoreReplica && next.built_in.is_some())
}

fn new_in_file(mut risks: Vec<Finding>, last: Option<&Protected>) -> Vec<Finding> {
    // Checking the last output takes as long as checking the new one, and is rarely needed.
    let Some(last) = last.filter(|_| !risks.is_empty()) else {
        return risks;
    };
    let mut known = findings_in(&last.tree);
    known.extend(discovered_listeners(&last.file));
    // An output can't show whether its list of statuses was chosen, or copied from a manual.
    known.retain(|risk| risk.needs_acceptance && risk.code != Code::SlowRelease);

    // Each known risk stands for one, so that a further listener with the same flaw counts.
    risks.retain(|risk| {
        let is_same = |known: &Finding| known.identity() == risk.identity();
        let index = known.iter().position(is_same);
        index.map(|index| known.swap_remove(index)).is_none()
    });
    risks
}

fn new_in_store(
    mut risks: Vec<Finding>,
    next: &Protected,
    last: Option<&Protected>,
) -> Vec<Finding> {
    if let Some((last, store)) = last.zip(next.store()) {
        let known = last.known_risks_of(store);
        risks.retain(|risk| {
            let lacks = |codes: &Vec<String>| !codes.iter().any(|code| code == risk.code.name());
            known.as_ref().is_some_and(lacks)
        });
    }
    risks
}

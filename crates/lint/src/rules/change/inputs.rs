//! Compares what a listener does to a request before the filter reads its caller, its key and its
//! fingerprint. The same retry can then look like another request.

use std::collections::BTreeMap;

use super::needs::{Dependence, Input};
use super::site::Site;
use super::steps::{self, Step};
use crate::codes::Code;
use crate::report::Report;

/// Names each changed step once, under the most harmful input that may depend on it.
pub fn compare(old: Site<'_>, new: Site<'_>, report: &mut Report) {
    // A list of filters is only a part of a chain.
    if old.manager.is_bare_list() || new.manager.is_bare_list() {
        return;
    }

    let mut old_tables = old.manager.possible_tables(old.manifest);
    let mut new_tables = new.manager.possible_tables(new.manifest);
    // Routes that only one side shows are no change.
    if old_tables.is_empty() || new_tables.is_empty() {
        old_tables.clear();
        new_tables.clear();
    }
    let before = steps::list(old, old.config, &old_tables);
    let after = steps::list(new, old.config, &new_tables);

    let mut worst_by_name: BTreeMap<&str, Option<Dependence>> = BTreeMap::new();
    for step in changed_steps(&before, &after) {
        let worst = worst_by_name.entry(&step.name).or_default();
        *worst = step.dependence.max(*worst);
    }

    let mut names_by_dependence: BTreeMap<Dependence, Vec<&str>> = BTreeMap::new();
    for (name, dependence) in worst_by_name {
        if let Some(dependence) = dependence {
            names_by_dependence
                .entry(dependence)
                .or_default()
                .push(name);
        }
    }

    for (dependence, names) in names_by_dependence.into_iter().rev() {
        warn(new, dependence, &names.join(", "), report);
    }
}

/// The steps that only one side has, and those that matter and have changed their order.
fn changed_steps<'s>(before: &'s [Step], after: &'s [Step]) -> Vec<&'s Step> {
    let mut changed = Vec::new();
    let mut added: Vec<(usize, &Step)> = after.iter().enumerate().collect();
    // The furthest position in `after` of a step so far.
    let mut furthest: Option<(usize, &Step)> = None;

    for old in before {
        let found = added
            .iter()
            .position(|(_, new)| new.settings == old.settings);
        let Some((position, new)) = found.map(|index| added.remove(index)) else {
            changed.push(old);
            continue;
        };
        if old.dependence.or(new.dependence).is_none() {
            continue;
        }

        match furthest {
            Some((later, passed)) if later > position => changed.extend([old, new, passed]),
            Some(_) | None => furthest = Some((position, new)),
        }
    }

    changed.extend(added.into_iter().map(|(_, step)| step));
    changed
}

fn warn(site: Site<'_>, dependence: Dependence, names: &str, report: &mut Report) {
    let (code, input, result) = match dependence.input {
        Input::Scope => (Code::ChangedScope, "scope", "run again"),
        Input::Rule => (Code::ChangedRoute, "rule", "may find no record"),
        Input::Key => (Code::ChangedKey, "key", "run again"),
        Input::Fingerprint => (Code::ChangedFingerprint, "fingerprint", "get 422"),
    };

    let message = if dependence.is_shown {
        format!(
            "the change of {names} may give a request another {input}: then retries of earlier ones {result}"
        )
    } else {
        format!(
            "the files don't show whether a request keeps its {input} after the change of {names}, and so whether retries of \
             earlier ones get their response"
        )
    };

    report.warn(
        code,
        (site.manager.path(), site.manager.span()),
        message,
        "make sure that your clients' requests keep their rule, scope, key and fingerprint, or first let them stop retrying",
    );
}

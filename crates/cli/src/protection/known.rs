//! The findings that the last output had already. `protect` only warns of those, because a refusal
//! would keep a working gateway from its next start.

use idempotency_add_filter::discovered_listeners;
use idempotency_check::{Code, Finding, findings};
use idempotency_settings::EnvoySection;

use super::files::Last;

pub struct Known {
    /// The codes of the store's findings. `None` if the last output uses this store, and has noted
    /// nothing about it.
    pub of_store: Option<Vec<String>>,
}

impl Known {
    pub fn from_last_output(last: Option<&Last>, section: &EnvoySection) -> Self {
        let mut known = Self {
            of_store: Some(Vec::new()),
        };
        let Some(last) = last else {
            return known;
        };

        // Only the comparison can tell the store of a file without notes, and it refuses another.
        let has_same_store = match &last.store {
            Some(store) => store.urls == section.store.urls,
            None => last.config.redis().is_some() && last.config.enforced_rules().next().is_some(),
        };
        if has_same_store {
            known.of_store.clone_from(&last.store_findings);
        }
        known
    }

    /// Returns those findings about the new output and its store that the last output lacked.
    pub fn new_findings(
        &self,
        last: Option<&Last>,
        of_file: &[Finding],
        of_store: &[Finding],
    ) -> Vec<Finding> {
        let mut new = Vec::new();

        // Checking the last output takes as long as checking the new one, and is rarely needed.
        let mut unmatched = match last {
            Some(last) if !of_file.is_empty() => findings_to_accept(last),
            Some(_) | None => Vec::new(),
        };

        // Each known finding stands for one, so that a further listener with the same flaw counts.
        for finding in of_file {
            let wanted = identity(finding);
            match unmatched.iter().position(|known| *known == wanted) {
                Some(index) => drop(unmatched.swap_remove(index)),
                None => new.push(finding.clone()),
            }
        }

        if let Some(codes) = &self.of_store {
            let is_new = |finding: &&Finding| !codes.iter().any(|code| code == finding.code.name());
            new.extend(of_store.iter().filter(is_new).cloned());
        }
        new
    }
}

fn findings_to_accept(last: &Last) -> Vec<(Code, String)> {
    let mut found = findings(last.file.clone()).unwrap_or_default();
    found.extend(discovered_listeners(&last.file));
    // An output can't show whether its list of statuses was chosen, or copied from a manual.
    found.retain(|finding| finding.needs_acceptance && finding.code != Code::SlowRelease);
    found.iter().map(identity).collect()
}

/// The code with the message, since an edit moves lines and paths.
fn identity(finding: &Finding) -> (Code, String) {
    (finding.code, finding.single_message())
}

//! Finds status lists that release the key after the answer of a timeout handler.

use idempotency::config::{Config, Mode, OnFailure, Rule, StatusRules};
use idempotency_manifest::Filter;

use super::rules::RuleWarnings;
use crate::codes::Code;
use crate::report::Report;

/// Rules that have the same lists, as from `defaults`, share one finding.
pub fn check(filter: &Filter, config: &Config, report: &mut Report) {
    let mut reported: Vec<&StatusRules> = Vec::new();

    for (index, rule) in config.rules.iter().enumerate() {
        let released = released_however_late(rule);
        if released.is_empty() || reported.contains(&&rule.statuses) {
            continue;
        }
        reported.push(&rule.statuses);

        let message = format!(
            "the release_statuses of rule {} releases the key after {released:?} however late that \
             comes. If a timeout handler answers so while the work goes on, the retry runs again",
            rule.name
        );
        let advice = format!(
            "remove release_statuses, because the default list releases only a prompt 503 or 408. \
             If you need your own list, write {}, so that each 503 and 408 blocks its key",
            without_timeouts(&rule.statuses).lists_that_release(&[])
        );
        let mut warnings = RuleWarnings {
            filter,
            index,
            report,
        };
        warnings.stop(Code::SlowRelease, ".release_statuses", message, &advice);
    }
}

/// The statuses of timeout handlers that the rule releases only because its own list has them.
fn released_however_late(rule: &Rule) -> Vec<u16> {
    let releases_anyway = [rule.on_failure, rule.on_unknown].contains(&OnFailure::Release);
    if rule.mode != Mode::Enforce || releases_anyway || !rule.statuses.is_release_written {
        return Vec::new();
    }

    let mut released = StatusRules::OF_TIMEOUT_HANDLERS.to_vec();
    released.retain(|status| rule.statuses.release.contains(status));
    released
}

fn without_timeouts(statuses: &StatusRules) -> StatusRules {
    let mut statuses = statuses.clone();
    statuses
        .release
        .retain(|status| !StatusRules::OF_TIMEOUT_HANDLERS.contains(status));
    statuses
}

//! Finds status lists that release the key after the answer of a timeout handler.

use envoy_yaml::Filter;
use idempotency::config::{Config, Mode, OnFailure, Rule, StatusRules};

use super::rules::RuleWarnings;
use super::statuses::is_in_default_list;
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
            "rule {} releases the key even after a slow {}, because its release_statuses has that \
             status. A timeout handler sends it while the work goes on, so the retry runs again",
            rule.name,
            released.join(" or ")
        );
        let advice = advice(&rule.statuses);
        let mut warnings = RuleWarnings {
            filter,
            index,
            report,
        };
        warnings.stop(
            Code::SlowRelease,
            &rule.name,
            ".release_statuses",
            message,
            &advice,
        );
    }
}

/// The statuses of timeout handlers that the rule releases only because its own list has them.
fn released_however_late(rule: &Rule) -> Vec<String> {
    let releases_anyway = [rule.on_failure, rule.on_unknown].contains(&OnFailure::Release);
    if rule.mode != Mode::Enforce || releases_anyway || !rule.statuses.is_release_written {
        return Vec::new();
    }

    StatusRules::OF_TIMEOUT_HANDLERS
        .iter()
        .filter(|status| rule.statuses.release.contains(status))
        .map(u16::to_string)
        .collect()
}

/// Removing a list that adds to the default would replay or block the added statuses.
fn advice(statuses: &StatusRules) -> String {
    if statuses.release.iter().copied().all(is_in_default_list) {
        return "remove release_statuses. By default, a prompt 503 or 408 releases the key, and a \
                slow one blocks it"
            .to_owned();
    }

    let mut shorter = statuses.clone();
    shorter
        .release
        .retain(|status| !StatusRules::OF_TIMEOUT_HANDLERS.contains(status));
    format!(
        "write {}. A status that is in neither list blocks its key, so each 503 and 408 then does",
        shorter.lists_that_release(&[])
    )
}

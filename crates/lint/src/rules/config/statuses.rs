//! Finds status lists that replay an answer which only means "try again".

use idempotency::config::{Config, StatusMeaning, StatusRules};
use idempotency_manifest::Filter;

use super::rules::RuleWarnings;
use crate::codes::Code;
use crate::report::Report;

/// The client errors that the default `release_statuses` has. After each, a client sends the same
/// request again: with other credentials, on another connection, or later.
const TEMPORARY: [u16; 6] = [401, 407, 408, 421, 425, 429];
/// The rest of the default `release_statuses`.
const TEMPORARY_SERVER_ERRORS: [u16; 2] = [501, 503];

/// Warns of a `release_statuses` that leaves a temporary status to the class `4xx`. Rules that have
/// the same lists, as from `defaults`, share one warning.
pub fn check(filter: &Filter, config: &Config, report: &mut Report) {
    let mut reported: Vec<&StatusRules> = Vec::new();

    for (index, rule) in config.rules.iter().enumerate() {
        let pinned = replayed_by_class(&rule.statuses);
        if pinned.is_empty() || reported.contains(&&rule.statuses) {
            continue;
        }
        reported.push(&rule.statuses);

        let message = format!(
            "rule {} replays {pinned:?} until its record expires, although these mean \"try again\": \
             a release_statuses of your own replaces the default list",
            rule.name
        );
        let advice = advice(&rule.statuses, &pinned);

        let mut warnings = RuleWarnings {
            filter,
            index,
            report,
        };
        warnings.add(Code::RuleStatuses, ".release_statuses", message, &advice);
    }
}

/// Spells out the list that releases `pinned` too. A list that has none of the default's client
/// errors was meant to add to the default, so it also gets its server errors back.
fn advice(statuses: &StatusRules, pinned: &[u16]) -> String {
    let mut released = [statuses.release.as_slice(), pinned].concat();
    if pinned == TEMPORARY {
        released.extend(TEMPORARY_SERVER_ERRORS);
    }
    released.sort_unstable();
    released.dedup();

    format!(
        "write release_statuses: {released:?}. If one of these can follow an effect, leave it out, and list single \
         statuses in replay_statuses in place of 4xx"
    )
}

/// Returns the temporary statuses that are replayed although no list names them.
fn replayed_by_class(statuses: &StatusRules) -> Vec<u16> {
    let mut pinned = TEMPORARY.to_vec();
    pinned.retain(|status| {
        statuses.meaning(*status) == StatusMeaning::Replay && !statuses.replay.contains(status)
    });
    pinned
}

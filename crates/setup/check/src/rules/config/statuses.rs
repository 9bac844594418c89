//! Finds status lists that replay an answer which only means "try again".

use envoy_yaml::Filter;
use idempotency::config::{Config, ConfigWarning, StatusMeaning, StatusRules};

use super::rules::RuleWarnings;
use crate::codes::Code;
use crate::report::Report;

/// The client errors that the default `release_statuses` has. After each, a client sends the same
/// request again: with other credentials, on another connection, or later.
const TEMPORARY: [u16; 6] = [401, 407, 408, 421, 425, 429];
/// The only server error that the default `release_statuses` releases without a condition.
const NOT_IMPLEMENTED: u16 = 501;

pub(super) fn is_in_default_list(status: u16) -> bool {
    TEMPORARY.contains(&status)
        || status == NOT_IMPLEMENTED
        || StatusRules::OF_TIMEOUT_HANDLERS.contains(&status)
}

/// A `release_statuses` that leaves a temporary status to the class `4xx`.
struct Mistake {
    rule_index: usize,
    message: String,
    advice: String,
}

pub fn check(filter: &Filter, config: &Config, report: &mut Report) {
    for mistake in find(config) {
        let mut warnings = RuleWarnings {
            filter,
            index: mistake.rule_index,
            report,
        };
        warnings.add(
            Code::RuleStatuses,
            ".release_statuses",
            mistake.message,
            &mistake.advice,
        );
    }
}

pub(super) fn warnings(config: &Config) -> Vec<ConfigWarning> {
    find(config)
        .into_iter()
        .map(|mistake| ConfigWarning {
            path: format!("rules[{}].release_statuses", mistake.rule_index),
            message: format!("{}: {}", mistake.message, mistake.advice),
        })
        .collect()
}

/// Rules that have the same lists, as from `defaults`, share one mistake.
fn find(config: &Config) -> Vec<Mistake> {
    let mut mistakes = Vec::new();
    let mut reported: Vec<&StatusRules> = Vec::new();

    for (rule_index, rule) in config.rules.iter().enumerate() {
        let pinned = replayed_by_class(&rule.statuses);
        if pinned.is_empty() || reported.contains(&&rule.statuses) {
            continue;
        }
        reported.push(&rule.statuses);

        let message = format!(
            "rule {} replays {pinned:?} until its record expires, although these mean \"try again\", \
             because your release_statuses replaces the default list",
            rule.name
        );
        mistakes.push(Mistake {
            rule_index,
            message,
            advice: advice(&rule.statuses, &pinned),
        });
    }

    mistakes
}

/// Spells out the lists that release `pinned` too. A list that has none of the default's client
/// errors was meant to add to the default, so it also gets 501 back.
fn advice(statuses: &StatusRules, pinned: &[u16]) -> String {
    let mut added = pinned.to_vec();
    if pinned == TEMPORARY && !statuses.replay.contains(&NOT_IMPLEMENTED) {
        added.push(NOT_IMPLEMENTED);
    }

    format!(
        "write {}. A status that is in neither list blocks its key. Don't add one that your \
         service can send after a request has taken effect, as a timeout handler does",
        statuses.lists_that_release(&added)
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

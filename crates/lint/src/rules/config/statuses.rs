//! Finds status lists that replay an answer which only means "try again".

use idempotency::config::{Config, ConfigWarning, StatusMeaning, StatusRules};
use idempotency_manifest::Filter;

use super::rules::RuleWarnings;
use crate::codes::Code;
use crate::report::Report;

/// The client errors that the default `release_statuses` has. After each, a client sends the same
/// request again: with other credentials, on another connection, or later.
const TEMPORARY: [u16; 6] = [401, 407, 408, 421, 425, 429];
/// The rest of the default `release_statuses`.
const TEMPORARY_SERVER_ERRORS: [u16; 2] = [501, 503];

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

/// Spells out the list that releases `pinned` too. A list that has none of the default's client
/// errors was meant to add to the default, so it also gets its server errors back.
fn advice(statuses: &StatusRules, pinned: &[u16]) -> String {
    let mut released = [statuses.release.as_slice(), pinned].concat();
    if pinned == TEMPORARY {
        let is_free = |status: &u16| !statuses.replay.contains(status);
        released.extend(TEMPORARY_SERVER_ERRORS.into_iter().filter(is_free));
    }
    released.sort_unstable();
    released.dedup();

    format!(
        "write release_statuses: {released:?}. If your service can answer with one of these \
         statuses after a request has taken effect, leave that status out, and list single \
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

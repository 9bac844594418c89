//! Finds the outcomes after which a new rule releases a key that the old rule has kept.

use idempotency::config::{OnFailure, Rule, StatusMeaning, StatusRules};
use idempotency::response::outcome::is_doubted;
use idempotency::response::verdict::is_sent_elsewhere;

use super::{Change, ChangeKind};

/// A whole class can begin to release, and nobody reads a hundred numbers.
const MAX_NAMED_STATUSES: usize = 12;

pub fn compare(old: &Rule, new: &Rule) -> Vec<Change> {
    let mut changes = policy_changes(old, new);

    let statuses = (200..=599).filter(|&status| {
        begins_to_release((old, meaning(old, status)), (new, meaning(new, status)))
    });
    changes.extend(status_change(old, new, "release_statuses", statuses));
    changes.extend(lost_doubt(old, new));

    if let Some((before, after)) = old.grpc_calls.as_ref().zip(new.grpc_calls.as_ref()) {
        let codes = (0..=16u16).filter(|&code| {
            let code = u32::from(code);
            begins_to_release((old, before.meaning(code)), (new, after.meaning(code)))
        });
        changes.extend(status_change(old, new, "grpc_release_statuses", codes));
    }
    changes
}

/// A written list releases a 503 or 408 however late it comes, which the default list doesn't.
fn lost_doubt(old: &Rule, new: &Rule) -> Option<Change> {
    let is_lost = StatusRules::OF_TIMEOUT_HANDLERS.iter().any(|status| {
        is_doubted(old, *status)
            && new.statuses.is_release_written
            && new.statuses.release.contains(status)
    });

    is_lost.then(|| {
        Change::possible(
            ChangeKind::Policy,
            "release_statuses",
            format!(
                "rule {}: the new release_statuses also releases the key after a slow 503 or 408, \
                 so a retry after the answer of a timeout handler runs again",
                old.name
            ),
            format!(
                "remove release_statuses from rule {}, or leave 503 and 408 out of it \
                 (docs/reference/guarantees.md#treat-503-and-408-as-failures)",
                new.name
            ),
        )
    })
}

fn meaning(rule: &Rule, status: u16) -> StatusMeaning {
    if is_sent_elsewhere(rule, status) {
        return StatusMeaning::Release;
    }
    rule.statuses.meaning(status)
}

/// A status that stays a failure is left to the finding about `on_failure`.
fn begins_to_release(old: (&Rule, StatusMeaning), new: (&Rule, StatusMeaning)) -> bool {
    let releases = |(rule, meaning): (&Rule, StatusMeaning)| match meaning {
        StatusMeaning::Release => true,
        StatusMeaning::Replay => false,
        StatusMeaning::Failure => rule.on_failure == OnFailure::Release,
    };

    old.1 != new.1 && !releases(old) && releases(new)
}

fn status_change(
    old: &Rule,
    new: &Rule,
    setting: &'static str,
    statuses: impl Iterator<Item = u16>,
) -> Option<Change> {
    let mut names: Vec<String> = statuses.map(|status| status.to_string()).collect();
    if names.is_empty() {
        return None;
    }
    if names.len() > MAX_NAMED_STATUSES {
        names.truncate(MAX_NAMED_STATUSES);
        names.push("others".to_owned());
    }

    Some(Change::possible(
        ChangeKind::Policy,
        setting,
        format!(
            "rule {}: these statuses now release the key, so a retry after them runs again: {}",
            old.name,
            names.join(", ")
        ),
        format!(
            "if your service can send such a status after it has done the work, restore the earlier lists \
             of statuses in rule {}",
            new.name
        ),
    ))
}

fn policy_changes(old: &Rule, new: &Rule) -> Vec<Change> {
    let settings = [
        ("on_failure", old.on_failure, new.on_failure, "a failure"),
        (
            "on_unknown",
            old.on_unknown,
            new.on_unknown,
            "an unknown outcome",
        ),
    ];

    let mut changes = Vec::new();
    for (setting, before, after, outcome) in settings {
        if (before, after) != (OnFailure::Retain, OnFailure::Release) {
            continue;
        }

        changes.push(Change::possible(
            ChangeKind::Policy,
            setting,
            format!(
                "rule {}: with the new {setting}: release, a retry after {outcome} runs again \
                 instead of getting 424",
                old.name
            ),
            format!(
                "keep {setting}: retain in rule {}. Releasing a key deletes its record, including \
                 the fingerprint, so a request with that key runs even if it has another body \
                 (docs/guides/partially-applied-handlers.md#simpler-handlers)",
                new.name
            ),
        ));
    }

    changes
}

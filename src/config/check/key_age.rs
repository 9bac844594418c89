//! Checks the settings on which `key.format: uuid7` depends.

use std::time::Duration;

use super::conflicts::most_specific;
use crate::config::reader::problem::Problems;
use crate::config::reader::value::shown;
use crate::config::settings::{KeyFormat, KeySettings, SharedSettings, in_rule};

/// With a shorter TTL, the margin for clocks would take much of the time in which a key may run.
const MIN_TTL: Duration = Duration::from_secs(3600);

/// The shortest time for which any release keeps a failure if `failed_ttl` is not written.
const MIN_DEFAULT_FAILED_TTL: Duration = Duration::from_hours(24);

/// Returns how long the store remembers a key at least, however its request ended and whichever
/// release wrote its record.
pub(super) fn key_memory(rule: &SharedSettings) -> Option<Duration> {
    let failed_ttl = match rule.failed_ttl.given() {
        Some((failed_ttl, _)) => *failed_ttl,
        None => MIN_DEFAULT_FAILED_TTL,
    };

    Some(rule.record_ttl.value()?.min(failed_ttl))
}

/// Checks a rule, after `defaults` are merged in.
pub(super) fn check_key_age(rule: &SharedSettings, problems: &mut Problems) {
    let Some(key) = rule.key.get() else {
        return;
    };

    match key.format.effective() {
        Some((KeyFormat::Uuid7, at)) => refuse_short_ttls(rule, at, problems),
        Some((KeyFormat::Any | KeyFormat::Uuid, at)) => refuse_not_before(key, at, problems),
        None => {}
    }
}

fn refuse_short_ttls(rule: &SharedSettings, format_at: Option<&str>, problems: &mut Problems) {
    for (name, ttl) in [
        ("record_ttl", &rule.record_ttl),
        ("failed_ttl", &rule.failed_ttl),
    ] {
        if let Some((ttl, ttl_at)) = ttl.effective()
            && *ttl < MIN_TTL
            && let Some(at) = most_specific(ttl_at, format_at)
        {
            let ttl = shown(*ttl);
            let min_ttl = shown(MIN_TTL);
            problems.refuse(
                at,
                format!("got the key.format \"uuid7\" with a {name} of \"{ttl}\", expected at least \"{min_ttl}\""),
            );
        }
    }
}

/// Refuses a `not_before` that would have no effect. A rule may have a format of its own, though,
/// and so leave that of `defaults` to the other rules.
fn refuse_not_before(key: &KeySettings, format_at: Option<&str>, problems: &mut Problems) {
    if let Some(at) = key.not_before.given_at()
        && (in_rule(at) || !format_at.is_some_and(in_rule))
    {
        problems.refuse(
            at,
            "given without the key.format \"uuid7\", expected both: no other key tells its time",
        );
    }
}

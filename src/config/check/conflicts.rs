//! Refuses settings of one rule, or of `defaults`, that contradict each other.

use std::time::Duration;

use crate::config::cors::OriginPattern;
use crate::config::reader::field::Field;
use crate::config::reader::json::quoted;
use crate::config::reader::problem::Problems;
use crate::config::reader::value::shown;
use crate::config::scope::{Scope, ScopePart};
use crate::config::settings::{SharedSettings, in_rule};
use crate::config::statuses::ListedStatus;
use crate::http::name_set::NameSet;

/// Refuses settings of a rule, or of `defaults`, that contradict each other.
pub(super) fn check_conflicts(rule: &SharedSettings, problems: &mut Problems) {
    refuse_short_ttl(&rule.record_ttl, "record_ttl", &rule.lock_ttl, problems);
    refuse_short_ttl(&rule.failed_ttl, "failed_ttl", &rule.lock_ttl, problems);
    refuse_replayed_and_released(rule, problems);
    refuse_kept_and_dropped(rule, problems);
    refuse_key_header_in_scope(rule, problems);
    refuse_key_from_beside_header(rule, problems);
    refuse_reused_service_headers(rule, problems);
    refuse_any_origin_with_credentials(rule, problems);
    if let Some(control) = rule.control.get() {
        refuse_short_ttl(
            &control.max_ttl,
            "control.max_ttl",
            &rule.lock_ttl,
            problems,
        );
    }
}

/// Refuses a header of `control` or `not_processed` that another setting also names.
fn refuse_reused_service_headers(rule: &SharedSettings, problems: &mut Problems) {
    let control = rule
        .control
        .get()
        .and_then(|control| control.header.effective());
    let not_processed = rule
        .not_processed
        .get()
        .and_then(|setting| setting.header.effective());
    let replay = rule.replay_header.effective();
    let key = rule.header.effective();

    let pairs = [
        (
            control,
            not_processed,
            "control.header and not_processed.header",
        ),
        (control, replay, "control.header and replay_header"),
        (control, key, "control.header and header"),
        (
            not_processed,
            replay,
            "not_processed.header and replay_header",
        ),
        (not_processed, key, "not_processed.header and header"),
    ];
    for (first, second, settings) in pairs {
        refuse_same_header(first, second, settings, problems);
    }

    if let Some((kept, at)) = rule.keep_response_headers.effective() {
        let settings = "control.header and keep_response_headers";
        for name in kept {
            refuse_same_header(control, Some((name, at)), settings, problems);
        }
    }
}

/// Refuses two settings that name the same header. Each is a result of [`Field::effective`].
fn refuse_same_header(
    first: Option<(&String, Option<&str>)>,
    second: Option<(&String, Option<&str>)>,
    settings: &str,
    problems: &mut Problems,
) {
    if let Some((first, first_at)) = first
        && let Some((second, second_at)) = second
        && first.eq_ignore_ascii_case(second)
        && let Some(at) = most_specific(first_at, second_at)
    {
        let name = quoted(first);
        problems.refuse(
            at,
            format!("got {name} in {settings}, expected it in one of them"),
        );
    }
}

/// Refuses the origin `"*"` together with `credentials`.
fn refuse_any_origin_with_credentials(rule: &SharedSettings, problems: &mut Problems) {
    if let Some(cors) = rule.cors.get()
        && let Some((origins, origins_at)) = cors.origins.effective()
        && let Some((true, credentials_at)) = cors.credentials.effective()
        && origins.contains(&OriginPattern::Any)
        && let Some(at) = most_specific(origins_at, credentials_at)
    {
        problems.refuse(
            at,
            "got the origin \"*\" with credentials, expected a list of your origins: any page could read its visitors' refusals",
        );
    }
}

/// Refuses a TTL below twice the `lock_ttl`. `name` is the TTL's setting.
fn refuse_short_ttl(
    ttl: &Field<Duration>,
    name: &str,
    lock_ttl: &Field<Duration>,
    problems: &mut Problems,
) {
    let Some((ttl, ttl_at)) = ttl.effective() else {
        return;
    };
    let Some((lock_ttl, lock_at)) = lock_ttl.effective() else {
        return;
    };

    let min_ttl = lock_ttl.saturating_mul(2);
    if *ttl >= min_ttl {
        return;
    }

    let ttl = shown(*ttl);
    let lock_ttl = shown(*lock_ttl);
    let min_ttl = shown(min_ttl);

    // The error is reported at the TTL, unless only `lock_ttl` is set, or only it is in the rule.
    let only_lock_is_in_rule = lock_at.is_some_and(in_rule) && !ttl_at.is_some_and(in_rule);
    if let Some(at) = ttl_at
        && !only_lock_is_in_rule
    {
        problems.refuse(
            at,
            format!("got \"{ttl}\", expected at least \"{min_ttl}\", twice the lock_ttl of \"{lock_ttl}\""),
        );
    } else if let Some(at) = lock_at {
        problems.refuse(
            at,
            format!("got \"{lock_ttl}\", expected at most half of the {name} of \"{ttl}\""),
        );
    }
}

/// Refuses a status that is both replayed and released.
fn refuse_replayed_and_released(rule: &SharedSettings, problems: &mut Problems) {
    let Some((replay, replay_at)) = rule.replay_statuses.effective() else {
        return;
    };
    let Some((release, release_at)) = rule.release_statuses.effective() else {
        return;
    };
    let Some(at) = most_specific(replay_at, release_at) else {
        return;
    };

    let origin = if release_at.is_none() {
        "the default release_statuses"
    } else {
        "release_statuses"
    };
    for listed in replay.iter().filter(|listed| release.contains(listed)) {
        if let ListedStatus::Single(status) = listed {
            problems.refuse(
                at,
                format!(
                    "got {status} in replay_statuses and in {origin}, expected it in one of them"
                ),
            );
        }
    }
}

/// Refuses a response header that is both kept and dropped.
fn refuse_kept_and_dropped(rule: &SharedSettings, problems: &mut Problems) {
    let Some((kept, kept_at)) = rule.keep_response_headers.effective() else {
        return;
    };
    let Some((dropped, dropped_at)) = rule.drop_response_headers.effective() else {
        return;
    };
    let Some(at) = most_specific(kept_at, dropped_at) else {
        return;
    };

    let dropped = NameSet::new(dropped.iter().map(String::as_bytes).collect());
    for name in kept.iter().filter(|name| dropped.has(name.as_bytes())) {
        problems.refuse(
            at,
            format!(
                "got {} in keep_response_headers and in drop_response_headers, expected it in one of them",
                quoted(name)
            ),
        );
    }
}

/// Refuses `key.from` together with `header`, if both are in the rule or both in `defaults`.
fn refuse_key_from_beside_header(rule: &SharedSettings, problems: &mut Problems) {
    let Some(header_at) = rule.header.given_at() else {
        return;
    };

    if let Some(key) = rule.key.get()
        && let Some(from_at) = key.from.given_at()
        && in_rule(header_at) == in_rule(from_at)
    {
        problems.refuse(from_at, "given beside header, expected one of them");
    }
}

/// Refuses a scope that includes the key's own header.
fn refuse_key_header_in_scope(rule: &SharedSettings, problems: &mut Problems) {
    let Some((Scope::Parts(parts), scope_at)) = rule.scope.effective() else {
        return;
    };
    let Some((header, header_at)) = rule.header.effective() else {
        return;
    };
    let Some(at) = most_specific(scope_at, header_at) else {
        return;
    };

    if parts
        .iter()
        .any(|part| matches!(part, ScopePart::Header(name) if name == header))
    {
        problems.refuse(
            at,
            format!(
                "got {} as a part of the scope and as the key's own header, expected a header that says who the caller is",
                quoted(header)
            ),
        );
    }
}

/// Picks the path to report: a rule's setting before one in `defaults`, then `first` before
/// `second`. `None` if both are built-in defaults, which have no path and never conflict.
pub(super) fn most_specific<'a>(
    first: Option<&'a str>,
    second: Option<&'a str>,
) -> Option<&'a str> {
    [first, second]
        .into_iter()
        .flatten()
        .find(|path| in_rule(path))
        .or(first)
        .or(second)
}

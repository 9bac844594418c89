//! Compares where two rules read the key. Only its value is in the store key, not its source.

use std::collections::BTreeSet;

use idempotency::config::{KeyFormat, KeyPart, KeySource, KeySyntax, MissingKey, Rule};
use idempotency::request::key_sources::places;

use super::{
    Change, ChangeKind, advice_to_keep, describe_life, downtime_advice, store_key_message,
};

/// The headers with which the filter ignores the sources in the body.
const EVENT_HEADERS: [&str; 2] = ["ce-id", "x-amz-sns-message-id"];

/// Returns a change if a request may get another key under `new`, or none.
pub fn replacement(old: &Rule, new: &Rule) -> Option<Change> {
    let before = sources(old);
    let after = sources(new);
    if before == after {
        return None;
    }

    let (result, advice) = if before.iter().chain(&after).any(silences_others) {
        let advice = format!(
            "{}. Listing both sources in key.from doesn't help, because an `all`, {} each make the \
             filter ignore other sources",
            advice_to_keep(old, "source of the key"),
            EVENT_HEADERS.join(" and ")
        );
        ("run again, or get 400", advice)
    } else if before.iter().all(|source| after.contains(source)) {
        return None;
    } else {
        let result = match new.missing_key {
            MissingKey::Pass => "run again",
            MissingKey::Reject => {
                "get 400, or run again if they have a different key in the new source"
            }
        };
        (result, advice_to_list_both(old))
    };

    let setting = if new.key_from.is_empty() {
        "header"
    } else {
        "key.from"
    };
    let message = store_key_message(old, new, "key", result);
    Some(Change::certain(ChangeKind::Key, setting, message, advice))
}

/// Returns a change if `new` has the sources of `old`, but may find a second key in a retry.
pub fn second_key(old: &Rule, new: &Rule) -> Option<Change> {
    if replacement(old, new).is_some() {
        return None;
    }
    let before = BTreeSet::from_iter(sources(old));
    let after = BTreeSet::from_iter(sources(new));

    let (setting, cause) = if before != after {
        ("key.from", "key.from has a new source")
    } else if after.len() > 1 && admits_more_keys(old, new) {
        ("key", "the new key settings accept more values as a key")
    } else {
        return None;
    };

    let mut parts = before.iter().flat_map(|source| &source.0);
    let of_searched_body = if parts.any(|part| matches!(part, KeyPart::Body(_))) {
        ". Those retries run again if the filter had to search their body for the key, because the \
         filter skips that search when another source has a key"
    } else {
        ""
    };

    Some(Change::possible(
        ChangeKind::Limit,
        setting,
        format!(
            "rule {}: {cause}, so retries of earlier requests that have different keys in two \
             sources get 400 instead of their stored response{of_searched_body}",
            old.name
        ),
        format!(
            "if your clients send such requests, change the clients first. Then wait for {}, and \
             only then change the setting",
            describe_life(old)
        ),
    ))
}

fn advice_to_list_both(old: &Rule) -> String {
    let life = describe_life(old);

    format!(
        "list the old sources ({}) together with the new sources in key.from, which replaces \
         the setting `header`. Once clients have stopped using the old sources, wait for {life}, \
         and then remove those sources. This doesn't work for a request that has different keys \
         in two sources. If your clients send such requests, {}",
        places(old),
        downtime_advice(&life)
    )
}

/// Whether the filter ignores other sources if a request has this one.
fn silences_others(source: &KeySource) -> bool {
    let is_event_header =
        |part: &KeyPart| matches!(part, KeyPart::Header(name) if EVENT_HEADERS.contains(&&**name));

    source.0.len() > 1 || source.0.iter().any(is_event_header)
}

/// Whether a value that `old` has passed over as invalid may be a key for `new`.
fn admits_more_keys(old: &Rule, new: &Rule) -> bool {
    let has_wider_format = matches!(
        (old.key.format, new.key.format),
        (KeyFormat::Uuid | KeyFormat::Uuid7, KeyFormat::Any) | (KeyFormat::Uuid7, KeyFormat::Uuid)
    );

    has_wider_format
        || new.key.max_length > old.key.max_length
        || (old.key.syntax, new.key.syntax) == (KeySyntax::Strict, KeySyntax::Lenient)
}

/// Where a rule reads its key, in order: `key.from`, or else its header.
pub(super) fn sources(rule: &Rule) -> Vec<KeySource> {
    if rule.key_from.is_empty() {
        return vec![KeySource(vec![KeyPart::Header(rule.header.clone())])];
    }

    rule.key_from.clone()
}

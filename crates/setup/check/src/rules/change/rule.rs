//! Compares the rule that made a record with the rule that gets its retry.

use std::collections::BTreeSet;

use envoy_templates::scope_parts;
use idempotency::config::{
    FingerprintSpec, KeyFormat, KeyPart, KeySyntax, MarkKeys, Mode, OnAbandoned, Rule, ScopePart,
    Unprotectable,
};

use super::{
    Change, ChangeKind, advice_to_keep, describe_life, downtime_advice, key, key_age, release,
    store_key_message,
};
use crate::rules::retry::describe_retry;

const UUID_LENGTH: usize = 36;

/// Finds the differences that harm retries between the enforced rule `old` and `new`, the rule that
/// gets its requests after the change. `new` is `None` if no rule does.
pub fn compare(old: &Rule, new: Option<&Rule>) -> Vec<Change> {
    let Some(new) = new.filter(|new| new.mode == Mode::Enforce) else {
        return vec![Change::certain(
            ChangeKind::Coverage,
            if new.is_some() { "mode" } else { "rules" },
            format!(
                "rule {}: it is no longer enforced for some or all of its requests, so their retries can run again",
                old.name
            ),
            format!(
                "keep an enforced rule for these requests. If they no longer need protection, {}",
                downtime_advice(&describe_life(old))
            ),
        )];
    };

    let mut changes = store_key_changes(old, new);
    // With another store key a retry finds no record, so its fingerprint doesn't matter.
    if changes.is_empty() {
        changes.extend(fingerprint_change(old, new));
        changes.extend(mark_change(old, new));
    }
    if changes.is_empty() {
        changes.extend(renamed_marks(old, new));
    }
    changes.extend(limit_changes(old, new));
    changes.extend(key::second_key(old, new));
    changes.extend(grpc_change(old, new));
    changes.extend(mcp_change(old, new));
    changes.extend(key_age::compare(old, new));
    changes.extend(release::compare(old, new));

    if old.execute_timeout().is_some() && new.execute_timeout().is_none() {
        changes.push(Change::possible(
            ChangeKind::Policy,
            "execution",
            format!(
                "rule {}: its requests now run inline, so {}",
                old.name,
                price_of_inline(new)
            ),
            format!("keep execution: detached in rule {}", new.name),
        ));
    }

    if (old.on_abandoned, new.on_abandoned) == (OnAbandoned::Retain, OnAbandoned::Takeover) {
        changes.push(Change::possible(
            ChangeKind::Policy,
            "on_abandoned",
            format!(
                "rule {}: with the new on_abandoned: takeover, the retry of an abandoned request \
                 (usually one that a crash interrupted) runs again instead of getting 424",
                old.name
            ),
            format!(
                "set on_abandoned: retain in rule {}, or resolve the abandoned records before the \
                 change (docs/operate/resolve.md)",
                new.name
            ),
        ));
    }

    changes
}

/// Reports that fewer keys are marked, so that a retry no longer finds the mark of its request.
fn mark_change(old: &Rule, new: &Rule) -> Option<Change> {
    let earlier_value = match (old.mark_keys, new.mark_keys) {
        (MarkKeys::All, MarkKeys::Random | MarkKeys::None) => "all",
        (MarkKeys::Random, MarkKeys::None) => "random",
        _ => return None,
    };

    Some(Change::possible(
        ChangeKind::Policy,
        "mark_keys",
        format!(
            "rule {}: it marks fewer keys, so a retry with a new credential can run again instead of getting 424",
            old.name
        ),
        format!("set mark_keys: {earlier_value} in rule {}", new.name),
    ))
}

/// Reports a new fingerprint where keys are marked. `fingerprint.previous` finds a record, but no
/// mark.
fn renamed_marks(old: &Rule, new: &Rule) -> Option<Change> {
    let is_renamed = old.mark_keys != MarkKeys::None && old.fingerprint != new.fingerprint;

    is_renamed.then(|| {
        Change::possible(
            ChangeKind::Policy,
            "fingerprint",
            format!(
                "rule {}: its requests get another fingerprint, so the retry of an earlier request runs again if it has a new credential",
                old.name
            ),
            "change the fingerprint during planned downtime (docs/operate/upgrade.md#planned-downtime)".to_owned(),
        )
    })
}

/// What happens to a request of this rule that runs inline, and to its retry.
pub(super) fn price_of_inline(rule: &Rule) -> String {
    format!(
        "Envoy cancels a request whose client disconnects, and its retry {}",
        describe_retry(rule)
    )
}

/// Finds the changes that give the same request another store key, or none.
fn store_key_changes(old: &Rule, new: &Rule) -> Vec<Change> {
    let mut changes = Vec::new();

    if old.scope != new.scope {
        let is_reordered =
            scope_parts(old).iter().collect::<BTreeSet<_>>() == scope_parts(new).iter().collect();
        let advice = if is_reordered {
            "list the parts in their old order. The filter needs that order to find the existing \
             records, and the order has no other effect"
                .to_owned()
        } else {
            advice_to_keep(old, "scope")
        };
        changes.push(Change::certain(
            ChangeKind::Scope,
            "scope",
            store_key_message(old, new, &scope_change(old, new), "run again"),
            advice,
        ));
    }

    if old.namespace != new.namespace {
        let message = store_key_message(old, new, "namespace", "run again");
        changes.push(Change::certain(
            ChangeKind::Namespace,
            "namespace",
            message,
            advice_to_keep(old, "namespace"),
        ));
    }

    changes.extend(key::replacement(old, new));

    changes
}

/// Names both scopes, so that the warnings of two changes differ.
fn scope_change(old: &Rule, new: &Rule) -> String {
    let before = describe_scope(old);
    let after = describe_scope(new);

    if before == after {
        "scope".to_owned()
    } else {
        format!("scope ({after} in place of {before})")
    }
}

/// Leaves out the value of a constant, which is a caller.
fn describe_scope(rule: &Rule) -> String {
    let mut parts = Vec::new();
    for part in scope_parts(rule) {
        parts.push(match part {
            ScopePart::Header(name) => name.clone(),
            ScopePart::Authorization => "authorization".to_owned(),
            ScopePart::JwtClaim { claim, .. } => format!("the claim {claim}"),
            ScopePart::PeerCertificate(_) => "the client's certificate".to_owned(),
            ScopePart::Property(path) => path.join("."),
            ScopePart::Constant(_) => "a constant".to_owned(),
            ScopePart::Cookie(name) => format!("the cookie {name}"),
        });
    }

    if parts.is_empty() {
        "shared".to_owned()
    } else {
        parts.join(" + ")
    }
}

/// Returns a change if `new` no longer accepts a fingerprint that records of `old` may have.
fn fingerprint_change(old: &Rule, new: &Rule) -> Option<Change> {
    let is_accepted = |spec: &FingerprintSpec| {
        new.fingerprint == *spec || new.fingerprint_previous.contains(spec)
    };
    if !is_accepted(&old.fingerprint) {
        return Some(Change::certain(
            ChangeKind::Fingerprint,
            "fingerprint",
            format!(
                "rule {}: its requests get another fingerprint (the hash by which the filter \
                 recognizes the same request), so retries of earlier requests get 422",
                old.name
            ),
            format!(
                "list the old fingerprint settings in fingerprint.previous of rule {}, and keep \
                 them there for {}. If you have several Envoys, first add the new settings to \
                 fingerprint.previous on all of them \
                 (docs/operate/upgrade.md#change-the-fingerprint)",
                new.name,
                describe_life(old)
            ),
        ));
    }

    if old.fingerprint_previous.iter().all(is_accepted) {
        return None;
    }

    Some(Change::possible(
        ChangeKind::Fingerprint,
        "fingerprint",
        format!(
            "rule {}: an entry of fingerprint.previous is gone, so retries get 422 if their \
             records were created with that entry's settings",
            old.name
        ),
        format!(
            "keep the entry in rule {} until {} after the filter last used those settings for new \
             records",
            new.name,
            describe_life(old)
        ),
    ))
}

/// Returns a change if `new` no longer protects gRPC calls, or gives them less time to end.
fn grpc_change(old: &Rule, new: &Rule) -> Option<Change> {
    let before = old.grpc_calls.as_ref()?;

    let Some(after) = &new.grpc_calls else {
        let (kind, result) = match new.grpc {
            Unprotectable::Pass => (ChangeKind::Coverage, "run again"),
            Unprotectable::Reject => (
                ChangeKind::Limit,
                "get UNIMPLEMENTED instead of their stored response",
            ),
        };
        return Some(Change::certain(
            kind,
            "grpc",
            format!(
                "rule {}: its gRPC calls are no longer protected, so retries of earlier calls \
                 {result}",
                old.name
            ),
            format!(
                "keep grpc: protect in rule {} until {} after the last call",
                new.name,
                describe_life(old)
            ),
        ));
    };

    if after.end_timeout >= before.end_timeout {
        return None;
    }

    Some(Change::possible(
        ChangeKind::Limit,
        "grpc_end_timeout",
        format!(
            "rule {}: grpc_end_timeout is shorter, so retries of earlier calls get UNIMPLEMENTED \
             instead of their stored response if they stay open for longer than the new timeout",
            old.name
        ),
        format!(
            "change the clients first, so that they meet the new limit. Then wait for {}, and only \
             then change the setting",
            describe_life(old)
        ),
    ))
}

fn mcp_change(old: &Rule, new: &Rule) -> Option<Change> {
    if !old.mcp || new.mcp {
        return None;
    }

    Some(Change::possible(
        ChangeKind::Limit,
        "mcp",
        format!(
            "rule {}: without mcp, a retry with a new JSON-RPC id gets no response under that id",
            old.name
        ),
        format!(
            "keep mcp: true in rule {} until {} after the last call",
            new.name,
            describe_life(old)
        ),
    ))
}

/// Finds the limits that `new` tightens. They refuse a retry before its record is looked up.
fn limit_changes(old: &Rule, new: &Rule) -> Vec<Change> {
    let is_uuid = old.key.format != KeyFormat::Any;
    let longest_key = if is_uuid {
        old.key.max_length.min(UUID_LENGTH)
    } else {
        old.key.max_length
    };

    let is_stricter = (old.key.syntax, new.key.syntax) == (KeySyntax::Lenient, KeySyntax::Strict);

    let mut changes = Vec::new();
    if is_stricter && !key_headers(old).is_empty() {
        changes.push(narrower_limit(
            old,
            "key.syntax",
            "a key without quotes get 400",
        ));
    }
    if !is_uuid && new.key.format == KeyFormat::Uuid {
        changes.push(narrower_limit(
            old,
            "key.format",
            "a key that is not a UUID get 400",
        ));
    }
    if old.key.format != KeyFormat::Uuid7 && new.key.format == KeyFormat::Uuid7 {
        changes.push(narrower_limit(
            old,
            "key.format",
            "a key that is not a UUID of version 7 get 400",
        ));
    }
    if new.key.max_length < longest_key {
        changes.push(narrower_limit(
            old,
            "key.max_length",
            "a longer key get 400",
        ));
    }
    if new.max_scope_length < old.max_scope_length && scope_parts(new).iter().any(has_length_limit)
    {
        changes.push(narrower_limit(
            old,
            "max_scope_length",
            "a longer scope get 400",
        ));
    }
    if new.max_request_body_bytes < old.max_request_body_bytes {
        changes.push(narrower_limit(
            old,
            "max_request_body_bytes",
            "a longer body get 413",
        ));
    }

    changes
}

/// Whether `max_scope_length` applies to this part of a scope.
fn has_length_limit(part: &ScopePart) -> bool {
    !matches!(
        part,
        ScopePart::Authorization | ScopePart::Cookie(_) | ScopePart::Constant(_)
    )
}

/// The change for a tightened `setting`. `result` continues the sentence "retries of earlier
/// requests with".
fn narrower_limit(old: &Rule, setting: &'static str, result: &str) -> Change {
    Change::possible(
        ChangeKind::Limit,
        setting,
        format!(
            "rule {}: with the new {setting}, retries of earlier requests with {result} instead of \
             their stored response",
            old.name
        ),
        format!(
            "change the clients first, so that they meet the new limit. Then wait for {}, and only \
             then change the setting",
            describe_life(old)
        ),
    )
}

/// The headers from which a rule reads its key, or a part of it.
pub fn key_headers(rule: &Rule) -> Vec<&str> {
    if rule.key_from.is_empty() {
        return vec![&rule.header];
    }

    let mut headers = Vec::new();
    for part in rule.key_from.iter().flat_map(|source| &source.0) {
        if let KeyPart::Header(name) = part {
            headers.push(name.as_str());
        }
    }
    headers
}
